"""The sequence behind lists. Both ends change in constant time."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any, Final

from kvnode.store.table import FREE_BYTES_SHIFT, FREE_SLICE, SPREAD_MIN, Collection, Garbage

SEQUENCE_BYTES: Final = 900
ITEM_BYTES: Final = 50
"""The memory that a sequence, and each of its items, takes in addition to the items' bytes."""
INDEXED_MAX: Final = 64
"""Up to this many items are read by index, which skips 64 items per step. For more, iterating is faster."""


class Deque(Collection):
    """A sequence of bytes. Change it through `Contents.splice`.

    A change in the middle rotates the deque and leaves it so, which makes a series of nearby changes cheap."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self._items: deque[bytes] = deque()
        self._front = 0  # the position of the item that is first in `_items`

    def __del__(self) -> None:
        if self.count > SPREAD_MIN or self.size >> FREE_BYTES_SHIFT > FREE_SLICE:
            self.garbage.append(self._items)

    @property
    def items(self) -> deque[bytes]:
        """The items in order. They are for reading only, and valid until the next change."""
        if self._front:
            self._rotate_to(0)
        return self._items

    def _rotate_to(self, position: int) -> None:
        self._items.rotate(self._front - position)  # This goes the shorter way round.
        self._front = position

    def footprint(self) -> int:
        return SEQUENCE_BYTES + ITEM_BYTES * self.count + self.size

    def copy(self) -> Deque:
        copy = Deque(self.garbage)
        copy._items, copy.count, copy.size = self.items.copy(), self.count, self.size
        return copy

    def read(self, start: int, stop: int) -> list[bytes]:
        """Return the items at positions [start, stop), which must exist. They are reached from the nearer end."""
        items = self.items
        if stop - start <= INDEXED_MAX:
            return [items[i] for i in range(start, stop)]
        if start <= self.count - stop:
            return list(islice(items, start, stop))
        found = list(islice(reversed(items), self.count - stop, self.count - start))
        found.reverse()
        return found

    def splice(self, at: int, count: int, added: Any) -> list[bytes]:
        """Replace `count` items from position `at` with the sequence `added`. Return the removed items."""
        if at < 0 or count < 0 or at + count > self.count:
            raise IndexError("the range is outside the list")
        added_count = len(added)
        if at + count == self.count:
            items = self.items
            removed = [items.pop() for _ in range(count)]
            if count > 1:
                removed.reverse()
            if added_count:
                items.extend(added)
        else:
            if at != self._front:
                self._rotate_to(at)
            items = self._items
            removed = [items.popleft() for _ in range(count)]
            if added_count:
                items.extendleft(added if added_count == 1 else reversed(added))
        self.count += added_count - count
        item: bytes
        for item in added:
            self.size += len(item)
        for item in removed:
            self.size -= len(item)
        return removed
