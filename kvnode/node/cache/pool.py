"""Finds the best keys to evict in a sample of the whole cache.

The hand sees only its neighbors, which may all be popular: they share a database, a prefix or an age.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from random import Random
from typing import Final

from kvnode.node.cache.rules import CacheRules
from kvnode.node.cache.sizes import places_of
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import Table
from kvnode.store.use_counts import UseCounts

SAMPLE_KEYS: Final = 1_000
SAMPLE_VISITS_MAX: Final = 4 * SAMPLE_KEYS
NEAREST_DIVISOR: Final = 5
"""Under `volatile-ttl`, this fraction of each sample is evicted."""
NEVER_MS: Final = 2**63
VISIT_BYTES_SHIFT: Final = 8
"""Each 256 bytes of a key's name count as another visit, because patterns take longer to match."""


class Pool:
    """A key's rank follows its uses, or with `is_by_expiry` its expiry time. `visits` counts the work of sampling."""

    def __init__(self, keyspace: KeySpace, rules: CacheRules) -> None:
        self.is_by_expiry = "ttl" in rules.orders
        self.visits = 0
        self._keyspace, self._rules = keyspace, rules
        self._random = Random(0)
        self._best: list[tuple[int, int, bytes]] = []  # ranks, databases and keys, with the lowest rank last

    def take(self, number: int, key: bytes, uses: UseCounts, whole: set[int]) -> tuple[int, bytes]:
        """Return the database and the name of a cache key to evict. The given one is the hand's, which is one too."""
        while self._best:
            rank, its_number, its_key = self._best.pop()
            # Safety: Since the sample, the key may have been deleted, or have lost the TTL that made it a cache key.
            if 0 <= self._rank(its_number, its_key, uses) <= rank:
                return its_number, its_key
        ranked = [(self._rank(number, key, uses), number, key)]
        for its_number, its_key in self._sample(whole):
            self.visits += 1 + (len(its_key) >> VISIT_BYTES_SHIFT)
            if (rank := self._rank(its_number, its_key, uses)) >= 0:
                ranked.append((rank, its_number, its_key))
            if self.visits > SAMPLE_VISITS_MAX:
                break
        ranked.sort()
        if self.is_by_expiry:
            self._best = ranked[len(ranked) // NEAREST_DIVISOR : 0 : -1]
        else:
            self._best = [each for each in ranked[1:] if each[0] == ranked[0][0]]
        return ranked[0][1], ranked[0][2]

    def _rank(self, number: int, key: bytes, uses: UseCounts) -> int:
        """Return -1 if the key is not a cache key."""
        db = self._keyspace.database(number)
        expires_ms = db.expiries.time_of(key) if self._rules.needs_ttls else 0
        if not (expires_ms or db.get(key) is not None) or not self._rules.covers(number, key, expires_ms > 0):
            return -1
        return expires_ms or NEVER_MS if self.is_by_expiry else uses.rank_of(key)

    def _sample(self, whole: set[int]) -> Iterator[tuple[int, bytes]]:
        """Yield an equal share of each place that a lap goes through, with at least one key of each."""
        rules = self._rules
        tables: list[tuple[int, Table]] = []
        ranges: list[tuple[int, range]] = []
        for number, db in sorted(self._keyspace.databases.items()):
            if number in whole:
                tables.append((number, db))
                continue
            if number in rules.volatile_databases:
                tables.append((number, db.expiries))
            ranges += [(number, range(*places_of(db, prefix))) for prefix in rules.prefixes if db.count]
        total = sum([table.count for _, table in tables]) + sum([len(places) for _, places in ranges])
        stride = 1 + total // SAMPLE_KEYS
        for number, table in tables:
            for key in self._from_table(table, 1 + table.count // stride):
                yield number, key
        for number, places in ranges:
            index = self._keyspace.database(number).index
            for at in places[self._random.randrange(min(stride, len(places) or 1)) :: stride]:
                yield number, index[at]

    def _from_table(self, table: Table, count: int) -> list[bytes]:
        """Each dict of a table holds a random share of its keys, in the order of their age."""
        keys: list[bytes] = []
        start = self._random.randrange(len(table.dicts))
        for dict_ in table.dicts[start:] + table.dicts[:start]:
            stride = max(1, len(dict_) // count)
            keys += islice(dict_, self._random.randrange(stride), None, stride)
            if len(keys) >= count:
                break
        return keys
