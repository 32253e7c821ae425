"""Decides which keys are cache keys. Nodes and tools share these rules."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvnode.access.patterns import STEPS_MAX, PatternSet, literal_prefix
from kvnode.config.cache_settings import PARSERS
from kvnode.config.parsing import key_patterns
from kvnode.store.database import DATABASES
from kvnode.store.events import RECEIPTS

TEMPORARY: Final = b":kvclient-partial-"
"""Every temporary key of an import or a recovery contains this."""


def _parsed(settings: Mapping[str, object]) -> dict[str, str]:
    """Safety: A value that only a later release understands may be an exemption, so then nothing is cache."""
    try:
        return {name: parse(str(settings[name])) for name, parse in PARSERS.items() if name in settings}
    except ValueError:
        return {}


class CacheRules:
    """A declaration of cache keys.

    Unless it is exempt, a key is covered if it is in one of `databases`, matches a pattern, or has a TTL while
    `is_volatile` is set. A key that matches a pattern starts with exactly one of `prefixes`."""

    def __init__(self, settings: Mapping[str, object]) -> None:
        """`settings` are the cluster settings, or the fields of INFO."""
        self.values = values = _parsed(settings)
        policy, patterns = values.get("maxmemory_policy", ""), key_patterns(values.get("cache_keys", ""))
        self.databases = {int(word) for word in values.get("cache_databases", "").split()}
        if policy.startswith("allkeys"):
            self.databases = set(range(DATABASES))
        self.is_volatile = policy.startswith("volatile")
        self.prefixes: list[bytes] = []
        for prefix in sorted([literal_prefix(pattern) for pattern in patterns]):
            if not self.prefixes or not prefix.startswith(self.prefixes[-1]):
                self.prefixes.append(prefix)
        self.is_declared = bool(self.databases or self.prefixes or self.is_volatile)
        self._patterns = PatternSet(patterns)
        exempt = key_patterns(values.get("cache_exempt_keys", ""))
        self._exempt = PatternSet(exempt) if exempt else None

    def covers(self, number: int, key: bytes, has_ttl: bool) -> bool:
        if not (number in self.databases or (self.is_volatile and has_ttl) or self._patterns.matches(key)):
            return False
        # Safety: Receipts hold jobs, and temporary keys hold the progress of an import or a recovery.
        if key == RECEIPTS or key.find(TEMPORARY) >= 0:
            return False
        # Safety: A PatternSet gives up on a costly match, so such a key counts as exempt.
        return self._exempt is None or not (self._exempt.steps(key) > STEPS_MAX or self._exempt.matches(key))
