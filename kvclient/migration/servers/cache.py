"""Tells which keys a cluster may evict.

kvclient cannot import kvnode, so tests/unit/node/cache/test_rules.py compares these rules with those of a node.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvclient.redelivery import compile_patterns


class DeclaredCache:
    def __init__(self, info: Mapping[str, object]) -> None:
        """`info` is a node's INFO. A release before 0.6.0 has no cache."""
        databases, keys, exempt = (
            str(info.get(name, "")).split() for name in ("cache_databases", "cache_keys", "cache_exempt_keys")
        )
        self._scope = str(info.get("maxmemory_policy", "")).partition("-")[0]
        self._needs_ttl = str(info.get("cache_policy", "")).startswith("volatile")
        self._databases = set(map(int, databases))
        self._keys = compile_patterns(keys) if keys else None
        self._exempt = compile_patterns(exempt) if exempt else None
        self.is_declared = bool(databases or keys) or self._scope in ("allkeys", "volatile")

    def covers(self, db: int, key: bytes, *, has_ttl: bool) -> bool:
        if self._exempt and self._exempt.fullmatch(key):
            return False
        is_by_policy = self._scope == "allkeys" or (self._scope == "volatile" and has_ttl)
        is_named = db in self._databases or bool(self._keys and self._keys.fullmatch(key))
        return is_by_policy or (is_named and (has_ttl or not self._needs_ttl))
