"""The sequence behind lists. Both ends change in constant time."""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from kvnode.store.table import FREE_BYTES_SHIFT, FREE_SLICE, SPREAD_MIN, Collection, Garbage

SEQUENCE_BYTES: Final = 900
ITEM_BYTES: Final = 50
"""The memory that a sequence, and each of its items, takes in addition to the items' bytes."""


class Deque(Collection):
    """`items` is for reading only. Change it through `Contents.splice`."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.items: deque[bytes] = deque()

    def __del__(self) -> None:
        if self.count > SPREAD_MIN or self.size >> FREE_BYTES_SHIFT > FREE_SLICE:
            self.garbage.append(self.items)

    def footprint(self) -> int:
        return SEQUENCE_BYTES + ITEM_BYTES * self.count + self.size

    def copy(self) -> Deque:
        copy = Deque(self.garbage)
        copy.items, copy.count, copy.size = self.items.copy(), self.count, self.size
        return copy

    def splice(self, at: int, count: int, added: Any) -> list[bytes]:
        """Replace `count` items from position `at` with the sequence `added`. Return the removed items."""
        items = self.items
        if at < 0 or count < 0 or at + count > self.count:
            raise IndexError("the range is outside the list")
        if at + count == self.count:
            removed = [items.pop() for _ in range(count)]
            removed.reverse()
            items.extend(added)
        else:
            if at:
                items.rotate(-at)
            removed = [items.popleft() for _ in range(count)]
            items.extendleft(reversed(added))
            if at:
                items.rotate(at)
        self.count += len(added) - count
        for item in added:
            self.size += len(item)
        for item in removed:
            self.size -= len(item)
        return removed
