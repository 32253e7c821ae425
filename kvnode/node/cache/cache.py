"""The declaration of cache keys that is in a node's log, and what the node reports about those keys."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvnode.node.cache.rules import CacheRules
from kvnode.node.cache.sizes import cache_memory
from kvnode.node.turn import Turn
from kvnode.store.keyspace import KeySpace
from kvnode.store.setting_names import config_in

ESTIMATE_MS: Final = 1_000.0
CHANGE_DIVISOR: Final = 20
"""A sample of the cache's memory is reused for this long, unless the size of the data changes by this fraction."""


class Cache:
    def __init__(self, keyspace: KeySpace, turn: Turn) -> None:
        self._keyspace = keyspace
        self._turn = turn
        self._settings: dict[bytes, bytes] = {}  # The keyspace replaces this object with each change and each rollback.
        self._rules = CacheRules({})
        self._cache_bytes = self._sampled_bytes = 0  # the cache and all data, as of the last sample
        self._estimate_due_ms = 0.0

    @property
    def rules(self) -> CacheRules:
        """The same object is returned until the declaration changes.

        Safety: The rules come from the log up to the last entry in the keyspace, and never from the node's `Config`. No
        eviction can therefore follow the entry that exempts its key, even before that has committed."""
        if self._keyspace.settings is not self._settings:
            self._settings = self._keyspace.settings
            rules = CacheRules(config_in(self._settings))
            if rules.values != self._rules.values:
                self._rules, self._estimate_due_ms = rules, 0.0
        return self._rules

    def has(self, number: int, key: bytes) -> bool:
        """Return whether a key is a cache key, or would be one if it existed."""
        rules = self.rules
        has_ttl = rules.needs_ttls and self._keyspace.database(number).expiries.time_of(key) > 0
        return rules.covers(number, key, has_ttl)

    def memory(self) -> int:
        """Estimate the memory of the cache keys."""
        if not self.rules.is_declared:
            return 0
        has_changed = abs(self._keyspace.memory - self._sampled_bytes) > self._sampled_bytes // CHANGE_DIVISOR
        if has_changed or self._turn.now_ms >= self._estimate_due_ms:
            self._estimate_due_ms = self._turn.now_ms + ESTIMATE_MS
            self._cache_bytes, self._sampled_bytes = cache_memory(self._keyspace, self.rules), self._keyspace.memory
        return self._cache_bytes * self._keyspace.memory // max(1, self._sampled_bytes)

    def count_among(self, names: Iterable[tuple[int, bytes]]) -> int:
        return len([key for number, key in set(names) if self.has(number, key)]) if self.rules.is_declared else 0
