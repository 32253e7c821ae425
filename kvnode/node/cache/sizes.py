"""Estimates the share and the memory of the cache keys from a sample, so that no write has to keep a count."""

from __future__ import annotations

from itertools import islice
from typing import Final

from kvnode.node.cache.rules import CacheRules
from kvnode.store.database import Database, key_overhead
from kvnode.store.key_index import end_of
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import Table, memory_of

SAMPLE_KEYS: Final = 500
"""The size of the sample in each database, which its prefixes share."""


def key_memory(db: Database, key: bytes) -> int:
    """Return what a key counts toward `maxmemory`, apart from the index of field TTLs. A missing one counts 0."""
    value = db.get(key)
    if value is None:
        return 0
    return memory_of(value) + key_overhead(key, db.expiries.time_of(key) > 0)


def places_of(db: Database, prefix: bytes) -> tuple[int, int]:
    """Return where the keys with a prefix start and stop in the sorted index."""
    end = end_of(prefix)
    return db.index.bisect_left(prefix), len(db.index) if end is None else db.index.bisect_left(end)


def whole_databases(keyspace: KeySpace, rules: CacheRules) -> set[int]:
    """Return the databases in whose tables the cache keys are easy to find. The others may need their sorted index.

    Those are the ones that are declared as a whole, and those in which the patterns cover at least half of the keys."""
    databases = keyspace.databases.items() if rules.prefixes else ()
    return rules.databases | {number for number, db in databases if _share(number, db, rules, _sample(db)) >= 1 / 2}


def _covered(number: int, db: Database, rules: CacheRules, keys: list[bytes]) -> list[bytes]:
    return [key for key in keys if rules.covers(number, key, db.expiries.time_of(key) > 0)]


def _share(number: int, db: Database, rules: CacheRules, sample: list[bytes]) -> float:
    return len(_covered(number, db, rules, sample)) / max(1, len(sample))


def cache_memory(keyspace: KeySpace, rules: CacheRules) -> int:
    return sum([min(db.memory, _in_database(number, db, rules)) for number, db in keyspace.databases.items()])


def _in_database(number: int, db: Database, rules: CacheRules) -> int:
    if rules.covers_all(number):
        return db.memory
    sample = _sample(db)
    # The share is well below that of `whole_databases`, so that this does not rely on an index that nobody keeps.
    if number in rules.databases or (rules.prefixes and _share(number, db, rules, sample) >= 1 / 4):
        # A sample misses one huge key, such as an exempt queue. That key must count as other data, not as cache.
        return _scaled(db, _covered(number, db, rules, sample), sample, db.count)
    total, is_volatile = 0, number in rules.volatile_databases
    if is_volatile:
        sample = _sample(db.expiries)
        total += _scaled(db, [key for key in sample if rules.covers(number, key, True)], sample, db.expiries.count)
    for prefix in rules.prefixes if db.count else []:
        first, stop = places_of(db, prefix)
        stride = 1 + (stop - first) * len(rules.prefixes) // SAMPLE_KEYS
        sample = [db.index[at] for at in range(first, stop, stride)]
        uncounted = [key for key in sample if not (is_volatile and db.expiries.time_of(key))]
        total += _scaled(db, _covered(number, db, rules, uncounted), sample, stop - first)
    return total


def _sample(table: Table) -> list[bytes]:
    """Each dict of a table holds a random share of its keys, in the order of their age."""
    sample: list[bytes] = []
    for dict_ in table.dicts:
        sample += islice(dict_, 0, None, max(1, len(dict_) // SAMPLE_KEYS))
        if len(sample) >= SAMPLE_KEYS:
            break
    return sample


def _scaled(db: Database, chosen: list[bytes], sample: list[bytes], count: int) -> int:
    """Extrapolate the memory of some keys in a sample to the `count` keys that the sample stands for."""
    return sum([key_memory(db, key) for key in chosen]) * count // len(sample) if chosen else 0
