"""The sequence behind lists. It is divided into chunks, so a change moves few items wherever it is."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from kvnode.store.native import mypyc_attr
from kvnode.store.table import FREE_BYTES_SHIFT, FREE_SLICE, SPREAD_MIN, Collection, Garbage

SEQUENCE_BYTES: Final = 900
ITEM_BYTES: Final = 50
"""The memory that a sequence, and each of its items, takes in addition to the items' bytes."""
CHUNK_MAX = 2_048
"""The most items in a chunk. It is not Final, so that tests can lower it."""

_items_of: Final[Any] = attrgetter("items")


@mypyc_attr(acyclic=True)
class ListValue(Collection):
    """A sequence of bytes: a `Deque`, or a packed list (types/lists.py). Change it through `Contents.splice`."""

    __slots__ = ()

    def footprint(self) -> int:
        return SEQUENCE_BYTES + ITEM_BYTES * self.count + self.size

    def copy(self) -> ListValue:
        raise NotImplementedError

    def item(self, position: int) -> bytes:
        return self.read(position, position + 1)[0]

    def iterate(self, is_backward: bool = False) -> Iterator[bytes]:
        """Return an iterator over the items, which is valid until the next change."""
        items = self.read(0, self.count)
        return reversed(items) if is_backward else iter(items)

    def read(self, start: int, stop: int) -> list[bytes]:
        """Return the items at positions [start, stop). Raises IndexError unless they exist."""
        raise NotImplementedError

    def slices(self, start: int, stop: int, length: int) -> Iterator[list[bytes]]:
        """Yield `read` in slices. The first step makes a copy, so the sequence may change afterwards."""
        source = self.copy() if stop - start > length else self
        for at in range(start, stop, length):
            yield source.read(at, min(at + length, stop))

    def splice(self, at: int, count: int, added: Any) -> list[bytes]:
        """Replace `count` items from position `at` with the sequence `added`. Return the removed items."""
        raise NotImplementedError


class _Chunk:
    """Consecutive items. Copies of a sequence share their chunks, and only the sequence with this `owner` changes one.

    If `garbage` is set, the items are freed incrementally once no sequence has the chunk."""

    def __init__(self, owner: object, items: list[bytes]) -> None:
        self.owner = owner
        self.items = items
        self.garbage: Garbage | None = None

    def __del__(self) -> None:
        if self.garbage is not None:
            self.garbage.append(self.items)


class Deque(ListValue):
    """The large form of a list. Only an empty sequence has an empty chunk.

    The cursor is the chunk that was used last. A position is found by skipping chunks from there or from an end."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__()
        self.garbage = garbage
        self._owner = object()
        self._chunks = [_Chunk(self._owner, [])]
        self._cursor = 0
        self._cursor_start = 0  # the position of that chunk's first item

    def __del__(self) -> None:
        if self.count > SPREAD_MIN or self.size >> FREE_BYTES_SHIFT > FREE_SLICE:
            for chunk in self._chunks:
                chunk.garbage = self.garbage

    def copy(self) -> Deque:
        """Safety: both sequences give up the shared chunks, so each copies a chunk before it changes it."""
        copy = Deque(self.garbage)
        copy._chunks, copy.count, copy.size = self._chunks.copy(), self.count, self.size
        self._owner = object()
        return copy

    def _seek(self, position: int) -> int:
        """Move the cursor to a position, which may be the end of the sequence. Return its offset in the chunk."""
        chunks, number, start = self._chunks, self._cursor, self._cursor_start
        last = len(chunks) - 1
        if position < start - position:
            number = start = 0
        elif self.count - position < position - start:
            number, start = last, self.count - len(chunks[last].items)
        while position < start:
            number -= 1
            start -= len(chunks[number].items)
        while number < last and position >= (end := start + len(chunks[number].items)):
            number += 1
            start = end
        self._cursor, self._cursor_start = number, start
        return position - start

    def item(self, position: int) -> bytes:
        offset = self._seek(position)
        return self._chunks[self._cursor].items[offset]

    def iterate(self, is_backward: bool = False) -> Iterator[bytes]:
        if is_backward:
            return chain.from_iterable(map(reversed, map(_items_of, reversed(self._chunks))))
        return chain.from_iterable(map(_items_of, self._chunks))

    def read(self, start: int, stop: int) -> list[bytes]:
        offset, count = self._seek(start), stop - start
        number = self._cursor
        found = self._chunks[number].items[offset : offset + count]
        while len(found) < count:
            number += 1
            found += self._chunks[number].items[: count - len(found)]
        return found

    def splice(self, at: int, count: int, added: Any) -> list[bytes]:
        if at < 0 or count < 0 or at + count > self.count:
            raise IndexError("the range is outside the list")
        offset, added_count = at if len(self._chunks) == 1 else self._seek(at), len(added)
        chunk = self._chunks[self._cursor]
        if chunk.owner is not self._owner:
            chunk = self._chunks[self._cursor] = _Chunk(self._owner, chunk.items.copy())
        items = chunk.items
        removed: list[bytes] = []
        if count == 0 and added_count == 1:  # Pushes and pops are faster without slices.
            items.insert(offset, added[0])
        elif count == 1 and added_count == 0:
            removed.append(items.pop(offset))
        else:
            while len(items) < offset + count:
                items += self._chunks.pop(self._cursor + 1).items
            removed = items[offset : offset + count]
            items[offset : offset + count] = added
        if len(items) > CHUNK_MAX or (len(items) <= CHUNK_MAX >> 3 and len(self._chunks) > 1):
            self._rebalance()
        self.count += added_count - count
        item: bytes
        for item in added:
            self.size += len(item)
        for item in removed:
            self.size -= len(item)
        return removed

    def _rebalance(self) -> None:
        """Divide the chunk at the cursor if it is too long, and otherwise join it with a neighbor."""
        chunks = self._chunks
        items, replaced = chunks[self._cursor].items, 1
        if len(items) <= CHUNK_MAX:
            if self._cursor:
                self._cursor -= 1
                self._cursor_start -= len(chunks[self._cursor].items)
            items, replaced = chunks[self._cursor].items + chunks[self._cursor + 1].items, 2
        count = len(items)
        pieces = count // CHUNK_MAX + 1
        chunks[self._cursor : self._cursor + replaced] = [
            _Chunk(self._owner, items[count * i // pieces : count * (i + 1) // pieces]) for i in range(pieces)
        ]
