"""Finds the connections that a changed key concerns, by their session ids. As in Redis, databases are ignored."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

KEY_BYTES: Final = 224
ITEM_BYTES: Final = 96
"""The memory of a tracked key, and of each connection's interest in it. Both count the key's length in addition."""
INDEXED_BYTES_MAX: Final = 64
"""Longer prefixes are cut in the index, which bounds the lookups for one key."""


class ReadSet:
    """The tracked keys of one connection. Once it `is_retired`, they only wait to be removed."""

    def __init__(self, session_id: int) -> None:
        self.session_id = session_id
        self.keys: dict[bytes, None] = {}
        self.is_retired = False


class KeyTable:
    """Maps each tracked key to the connections that have read it.

    `readers` starts with the key that has not been read for longest. `items` counts pairs of a key and a reader."""

    def __init__(self) -> None:
        self.readers: OrderedDict[bytes, list[ReadSet]] = OrderedDict()
        self.items = self.memory = 0
        self.retired: list[ReadSet] = []

    def add(self, reads: ReadSet, key: bytes) -> None:
        if key in self.readers:
            self.readers.move_to_end(key)
        else:
            self.readers[key] = []
            self.memory += KEY_BYTES + len(key)
        if key not in reads.keys:
            reads.keys[key] = None
            self.readers[key].append(reads)
            self.items += 1
            self.memory += ITEM_BYTES + len(key)

    def take(self, key: bytes) -> list[int]:
        """Remove a key that is in the table, and return the connections that must be told."""
        readers = self.readers.pop(key)
        self.items -= len(readers)
        self.memory -= KEY_BYTES + len(key) + len(readers) * (ITEM_BYTES + len(key))
        for reads in readers:
            del reads.keys[key]
        return [reads.session_id for reads in readers if not reads.is_retired]

    def retire(self, reads: ReadSet) -> None:
        reads.is_retired = True
        if reads.keys:
            self.retired.append(reads)

    def free_some(self, work: int) -> int:
        """Remove the keys of retired sets until `work` is spent, and return what is left of it."""
        while self.retired and work > 0:
            reads = self.retired[-1]
            if not reads.keys:
                self.retired.pop()
                continue
            key = reads.keys.popitem()[0]
            readers = self.readers[key]
            readers.remove(reads)
            self.items -= 1
            self.memory -= ITEM_BYTES + len(key)
            if not readers:
                self.take(key)
            work -= 1 + (len(readers) >> 6)
        return work


class PrefixTable:
    """The prefixes that connections track in BCAST mode.

    `followers` maps each prefix to the number of connections that follow it."""

    def __init__(self) -> None:
        self.followers: dict[bytes, int] = {}
        self.by_length: dict[int, dict[bytes, dict[int, None]]] = {}

    def add(self, session_id: int, prefixes: list[bytes]) -> None:
        for prefix in prefixes:
            self.followers[prefix] = self.followers.get(prefix, 0) + 1
            start = prefix[:INDEXED_BYTES_MAX]
            self.by_length.setdefault(len(start), {}).setdefault(start, {})[session_id] = None

    def remove(self, session_id: int, prefixes: list[bytes]) -> None:
        """`prefixes` must be all of the connection's."""
        for prefix in prefixes:
            self.followers[prefix] -= 1
            if not self.followers[prefix]:
                del self.followers[prefix]
        for start in {prefix[:INDEXED_BYTES_MAX] for prefix in prefixes}:
            starts = self.by_length[len(start)]
            del starts[start][session_id]
            if not starts[start]:
                del starts[start]
            if not starts:
                del self.by_length[len(start)]

    def candidates(self, key: bytes) -> list[int]:
        """Return the connections that may follow a prefix of the key."""
        found: list[int] = []
        for length, starts in self.by_length.items():
            ids = starts.get(key[:length])
            if ids is not None:
                found.extend(ids)
        return found
