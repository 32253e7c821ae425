"""Adds keys to a database's sorted index in bulk.

`SortedList` cannot append, and needs two searches to add a key only if it is missing. This module therefore uses its
fields: `_lists` has the keys, `_maxes` the last key of each list, and `_index` caches the lists' positions.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

APPEND_MIN: Final = 100
"""Fewer keys do not get a list of their own."""

_search: Final[Any] = bisect_left


def add_sorted(index: Any, keys: list[bytes]) -> None:
    """Add those of `keys` that are missing. They must be sorted and distinct."""
    lists: list[list[bytes]] = index._lists
    maxes: list[bytes] = index._maxes
    if APPEND_MIN <= len(keys) <= 2 * index._load and (not maxes or maxes[-1] < keys[0]):  # as from a checkpoint
        lists.append(list(keys))
        maxes.append(keys[-1])
        index._len += len(keys)
        index._index.clear()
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
