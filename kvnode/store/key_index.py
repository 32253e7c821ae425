"""Finds the range of a prefix in a database's sorted index, and adds or removes its keys in bulk.

`SortedList` cannot append, and needs two searches to add a key only if it is missing. This module therefore uses its
fields: `_lists` has the keys, `_maxes` the last key of each list, and `_index` caches the lists' positions.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

_search: Final[Any] = bisect_left


def end_of(prefix: bytes) -> bytes | None:
    """Return the lowest key above all that have this prefix, or None if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def take_all(index: Any) -> list[list[bytes]]:
    """Empty the index, and return its keys without copying them."""
    lists: list[list[bytes]] = index._lists.copy()
    index.clear()
    return lists


def add_sorted(index: Any, keys: list[bytes]) -> None:
    """Add those of `keys` that are missing. They must be sorted and distinct, and there must be one at least."""
    lists: list[list[bytes]] = index._lists
    maxes: list[bytes] = index._maxes
    if maxes and maxes[-1] < keys[0]:  # as from a checkpoint
        lists[-1].extend(keys)
        maxes[-1] = keys[-1]
        index._len += len(keys)
        index._index.clear()
        while len(lists[-1]) > 2 * index._load:
            index._expand(len(lists) - 1)
        return
    for key in keys:
        number: int = _search(maxes, key)
        if number == len(maxes):
            index.add(key)
            continue
        at: int = _search(lists[number], key)
        if lists[number][at] != key:
            lists[number].insert(at, key)
            index._len += 1
            index._expand(number)
