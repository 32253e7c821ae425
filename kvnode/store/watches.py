"""Tracks on the leader whether watched keys change between WATCH and EXEC.

A watch that was evicted or registered with another leader counts as changed, so its client retries.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

KEYS_MAX: Final = 100_000
"""Limit on watched keys. The oldest watches are evicted first, which also removes those that clients have abandoned."""
BYTES_MAX: Final = 128 * 1024 * 1024
KEY_BYTES: Final = 400
"""The limit on the memory of all watches, and what a key takes of it besides its length."""

Place = tuple[int, bytes]
"""The number of a database and a key in it."""


class Watch:
    """The keys that one connection watches, and a count of their changes."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.keys: list[Place] = []
        self.changes = 0


class Watches:
    """All watches by name. `of` maps a key to the watches that have not yet seen it change."""

    def __init__(self) -> None:
        self.of: dict[Place, set[Watch]] = {}
        self._by_name: OrderedDict[bytes, Watch] = OrderedDict()
        self._count = self.memory = 0

    def add(self, name: bytes, keys: Iterable[Place], *, is_first: bool) -> None:
        """Add keys to a watch. `is_first` starts a new one; otherwise, a missing watch counts as changed."""
        watch = self._by_name.get(name)
        if is_first or watch is None:
            self.take(name)
            watch = self._by_name[name] = Watch(name)
            watch.changes = int(not is_first)
        for key in keys:
            watch.keys.append(key)
            self.of.setdefault(key, set()).add(watch)
            self._count += 1
            self.memory += KEY_BYTES + len(key[1])
            if len(watch.keys) > KEYS_MAX:  # This watch can never fit, so the others need not make room for it.
                self.take(name)
                break
        while self._count > KEYS_MAX or self.memory > BYTES_MAX:
            self.take(next(iter(self._by_name)))

    def keys_of(self, name: bytes) -> list[Place]:
        watch = self._by_name.get(name)
        return [] if watch is None else watch.keys

    def take(self, name: bytes) -> bool:
        """Remove a watch. Return True if it was known and none of its keys has changed."""
        watch = self._by_name.pop(name, None)
        if watch is None:
            return False
        for key in watch.keys:
            self.memory -= KEY_BYTES + len(key[1])
            watching = self.of.get(key)
            if watching is not None:
                watching.discard(watch)
                if not watching:
                    del self.of[key]
        self._count -= len(watch.keys)
        return not watch.changes

    def changed_in(self, number: int, key: bytes) -> None:
        for watch in self.of.pop((number, key), ()):
            watch.changes += 1

    def undo_change(self, place: Place, watching: set[Watch]) -> None:
        """Safety: The watches must still know of their other changes, and notice the next change of this key."""
        for watch in watching:
            watch.changes -= 1
            if self._by_name.get(watch.name) is watch:
                self.of.setdefault(place, set()).add(watch)

    def clear(self) -> None:
        """Drop all watches, which makes their transactions abort."""
        self.of.clear()
        self._by_name.clear()
        self._count = self.memory = 0
