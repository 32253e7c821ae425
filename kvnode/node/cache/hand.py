"""Lists the keys that may be cache keys, without going through the others.

The keyspace changes between two steps, so no step keeps a reference to a database. A flush can then free it in slices.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from kvnode.node.cache.rules import CacheRules
from kvnode.store.key_index import end_of
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import Table

RANGE_STEP: Final = 100  # keys


def lap(keyspace: KeySpace, rules: CacheRules, whole: set[int]) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the number of a database with a list of its keys, which may be empty or outdated.

    A lap has every cache key that exists from its start to its end, except those that the sorted index lacks.
    It does not use the index of the databases in `whole` (sizes.py)."""
    for number in sorted(keyspace.databases):
        is_whole = number in whole
        if is_whole or number in rules.volatile_databases:
            for keys in _by_partition(keyspace, number, is_whole):
                yield number, keys
        for prefix in [] if is_whole else rules.prefixes:
            for keys in _with_prefix(keyspace, number, prefix):
                yield number, keys


def _table(keyspace: KeySpace, number: int, is_whole: bool) -> Table:
    db = keyspace.database(number)
    return db if is_whole else db.expiries


def _by_partition(keyspace: KeySpace, number: int, is_whole: bool) -> Iterator[list[bytes]]:
    position = partitions = 0
    while True:
        if (count := len(_table(keyspace, number, is_whole).dicts)) != partitions:
            position, partitions = 0, count  # The table has redistributed its keys.
        if position == partitions:
            return
        yield list(_table(keyspace, number, is_whole).dicts[position])
        position += 1


def _with_prefix(keyspace: KeySpace, number: int, prefix: bytes) -> Iterator[list[bytes]]:
    start, end = prefix, end_of(prefix)
    while True:
        keys = list(islice(keyspace.database(number).index.irange(start, end, (True, False)), RANGE_STEP))
        yield keys
        if len(keys) < RANGE_STEP:
            return
        start = keys[-1] + b"\0"
