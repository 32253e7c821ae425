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

    Unless it is exempt, a key is covered if it is in one of `databases`, or has a TTL in one of `volatile_databases`,
    or matches a pattern. With `patterns_need_ttl`, that last one must have a TTL too. A key that matches a pattern
    starts with exactly one of `prefixes`. `orders` has the endings of the policies in effect, such as "ttl"."""

    def __init__(self, settings: Mapping[str, object]) -> None:
        """`settings` are the cluster settings, or the fields of INFO."""
        self.values = values = _parsed(settings)
        patterns = key_patterns(values.get("cache_keys", ""))
        self._named = {int(word) for word in values.get("cache_databases", "").split()}
        self._policy = values.get("maxmemory_policy", "noeviction")
        self._cache_policy = values.get("cache_policy", "allkeys-lru")
        self.patterns_need_ttl = self._cache_policy.startswith("volatile")
        policies = [self.policy_of(number) for number in range(DATABASES)]
        self.databases = {number for number, each in enumerate(policies) if each.startswith("allkeys")}
        self.volatile_databases = {number for number, each in enumerate(policies) if each.startswith("volatile")}
        self.orders = {each.partition("-")[2] for each in [*policies, *[self._cache_policy] * bool(patterns)]}
        self.needs_ttls = bool(self.volatile_databases) or self.patterns_need_ttl
        self.prefixes: list[bytes] = []
        for prefix in sorted([literal_prefix(pattern) for pattern in patterns]):
            if not self.prefixes or not prefix.startswith(self.prefixes[-1]):
                self.prefixes.append(prefix)
        self.is_declared = bool(self.databases or self.prefixes or self.volatile_databases)
        self._patterns = PatternSet(patterns)
        exempt = key_patterns(values.get("cache_exempt_keys", ""))
        self._exempt = PatternSet(exempt) if exempt else None

    def policy_of(self, number: int) -> str:
        """Return the policy of a database, apart from patterns. Of two policies, one that covers all keys applies."""
        is_own = number in self._named and not self._policy.startswith("allkeys")
        return self._cache_policy if is_own else self._policy

    def covers_all(self, number: int) -> bool:
        """Return whether every key that an application can write to a database is a cache key."""
        return number in self.databases and self._exempt is None

    def covers(self, number: int, key: bytes, has_ttl: bool) -> bool:
        # Safety: Under a volatile policy, applications keep a key by giving it no TTL.
        is_by_database = number in self.databases or (has_ttl and number in self.volatile_databases)
        if not (is_by_database or ((has_ttl or not self.patterns_need_ttl) and self._patterns.matches(key))):
            return False
        # Safety: Receipts hold jobs, and temporary keys hold the progress of an import or a recovery.
        if key == RECEIPTS or key.find(TEMPORARY) >= 0:
            return False
        # Safety: A PatternSet gives up on a costly match, so such a key counts as exempt.
        return self._exempt is None or not (self._exempt.steps(key) > STEPS_MAX or self._exempt.matches(key))
