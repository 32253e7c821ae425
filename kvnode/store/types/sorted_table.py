"""A table that keeps its names in order. Appending, removing the first name and copying are all cheap."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Any, Final

from kvnode.store.table import Garbage, Table

CHUNK_MAX = 512
"""The most rows in a chunk, and elements in a page. It is not Final, so that tests can lower it."""
FREED_AT_ONCE_MAX: Final = 16

SORTED_TABLE_BYTES: Final = 650
ROW_BYTES: Final = 105
"""The memory that a sorted table, and each of its rows, takes in addition to the names and values."""


class Chunk:
    """Consecutive rows. Copies of a table share their chunks, and only the table with this `owner` changes one."""

    def __init__(self, garbage: Garbage, owner: object, names: list[bytes], values: list[bytes]) -> None:
        self.garbage = garbage
        self.owner = owner
        self.names = names
        self.values = values
        self.count = 0
        self.size = 0

    def __del__(self) -> None:
        if len(self.names) > FREED_AT_ONCE_MAX:
            self.garbage += (self.names, self.values)


class SortedTable(Table):
    """Maps names to bytes. It does not use `dicts`, so it cannot be scanned or sampled. Ranges exclude their end.

    Each element is one row. A subclass may pack several elements into a row."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self._owner = object()
        self._chunks = [Chunk(garbage, self._owner, [], [])]
        self._starts = [b""]  # Each chunk holds the names from its start up to the next start.

    def footprint(self) -> int:
        return SORTED_TABLE_BYTES + ROW_BYTES * self.count + self.size

    def _count_of(self, value: bytes) -> int:
        """Return the number of elements in a row."""
        return 1

    def _size_of(self, name: bytes, value: bytes) -> int:
        """Return the bytes of the elements in a row."""
        return len(name) + len(value)

    def copy(self) -> SortedTable:
        copy = SortedTable(self.garbage)
        self._share_with(copy)
        return copy

    def _share_with(self, copy: SortedTable) -> None:
        """Safety: both tables give up the shared chunks, so each copies a chunk before it changes it."""
        copy._chunks, copy._starts = self._chunks.copy(), self._starts.copy()
        copy.count, copy.size = self.count, self.size
        self._owner = object()

    def first(self) -> bytes:
        """Return the lowest name. The table must not be empty."""
        return self._chunks[0].names[0]

    def last(self) -> bytes:
        """Return the highest name. The table must not be empty."""
        return self._chunks[-1].names[-1]

    def _locate(self, name: bytes) -> tuple[int, int]:
        """Return the number of the chunk that `name` belongs in, and its position there."""
        number = len(self._starts) - 1
        names = self._chunks[number].names
        if not names or name > names[-1]:
            return number, len(names)
        if number:
            number = bisect_right(self._starts, name) - 1
        return number, bisect_left(self._chunks[number].names, name)

    def get(self, name: bytes) -> Any:
        number, at = self._locate(name)
        chunk = self._chunks[number]
        return chunk.values[at] if at < len(chunk.names) and chunk.names[at] == name else None

    def put(self, name: bytes, value: Any) -> Any:
        number, at = self._locate(name)
        chunk = self._own(number)
        if at == len(chunk.names) or chunk.names[at] != name:
            if value is not None:
                chunk.names.insert(at, name)
                chunk.values.insert(at, value)
                self._grew(chunk, self._count_of(value), self._size_of(name, value))
                if len(chunk.names) > CHUNK_MAX:
                    self._split(number)
            return None
        old = chunk.values[at]
        if value is None:
            self._pop(number, at)
        else:
            self._replace(number, at, value)
        return old

    def _replace(self, number: int, at: int, value: bytes) -> None:
        chunk = self._own(number)
        name, old = chunk.names[at], chunk.values[at]
        chunk.values[at] = value
        count = self._count_of(value) - self._count_of(old)
        self._grew(chunk, count, self._size_of(name, value) - self._size_of(name, old))

    def _pop(self, number: int, at: int) -> None:
        chunk = self._own(number)
        name, old = chunk.names.pop(at), chunk.values.pop(at)
        self._grew(chunk, -self._count_of(old), -self._size_of(name, old))
        if not self._merge(number):
            self._merge(number - 1)

    def cut(self, start: Any, count: int) -> list[Any]:
        removed: list[Any] = []
        while len(removed) < count:
            number, at = self._locate(start)
            if at == len(self._chunks[number].names):
                number, at = number + 1, 0
            chunk, end = self._own(number), at + count - len(removed)
            names, values = chunk.names[at:end], chunk.values[at:end]
            del chunk.names[at:end]
            del chunk.values[at:end]
            self._grew(chunk, -len(names), -sum(map(len, names)) - sum(map(len, values)))
            removed += zip(values, names, strict=True)
            if not self._merge(number):
                self._merge(number - 1)
        return removed

    def _grew(self, chunk: Chunk, count: int, size: int) -> None:
        self.count += count
        self.size += size
        chunk.count += count
        chunk.size += size

    def _own(self, number: int) -> Chunk:
        chunk = self._chunks[number]
        if chunk.owner is self._owner:
            return chunk
        own = self._chunks[number] = Chunk(self.garbage, self._owner, chunk.names.copy(), chunk.values.copy())
        own.count, own.size = chunk.count, chunk.size
        return own

    def _split(self, number: int) -> None:
        chunk = self._chunks[number]
        half = len(chunk.names) // 2
        following = Chunk(self.garbage, self._owner, chunk.names[half:], chunk.values[half:])
        for at, value in enumerate(following.values):
            following.count += self._count_of(value)
            following.size += self._size_of(following.names[at], value)
        self._chunks.insert(number + 1, following)
        self._starts.insert(number + 1, following.names[0])
        chunk.count -= following.count
        chunk.size -= following.size
        chunk.names, chunk.values = chunk.names[:half], chunk.values[:half]

    def _merge(self, number: int) -> bool:
        """Join a chunk with the next one if either is empty or both are small. Return whether they were joined."""
        if number < 0 or number + 1 == len(self._chunks):
            return False
        left, right = len(self._chunks[number].names), len(self._chunks[number + 1].names)
        if left and right and left + right > CHUNK_MAX // 2:
            return False
        chunk, following = self._own(number), self._own(number + 1)
        chunk.names, following.names = chunk.names + following.names, []
        chunk.values, following.values = chunk.values + following.values, []
        chunk.count += following.count
        chunk.size += following.size
        self._chunks.pop(number + 1)
        self._starts.pop(number + 1)
        return True

    def count_between(self, start: bytes, end: bytes) -> int:
        if start >= end:
            return 0
        first, begin = self._locate(start)
        last, count = self._locate(end)
        for number in range(first, last):
            count += len(self._chunks[number].names)
        return count - begin

    def page_between(self, start: bytes, end: bytes, count: int, reverse: bool = False) -> list[bytes]:
        """Return alternating names and values of the first `count` elements of a range, or of the last in reverse."""
        items: list[bytes] = []
        number, at = self._locate(end if reverse else start)
        step = -1 if reverse else 1
        if reverse:
            at -= 1
        chunk = self._chunks[number]
        while len(items) < 2 * count:
            if not 0 <= at < len(chunk.names):
                number += step
                if not 0 <= number < len(self._chunks):
                    break
                chunk = self._chunks[number]
                at = len(chunk.names) - 1 if reverse else 0
            name = chunk.names[at]
            if name < start if reverse else name >= end:
                break
            items.append(name)
            items.append(chunk.values[at])
            at += step
        return items

    def pages(self, start: bytes, end: bytes, count: int, reverse: bool = False) -> Iterator[list[bytes]]:
        """Yield the result of `page_between` in parts that are not empty. The table may change between them."""
        while count > 0:
            items = self.page_between(start, end, min(count, CHUNK_MAX), reverse)
            if items:
                yield items
            if len(items) < 2 * CHUNK_MAX:
                return
            count -= CHUNK_MAX
            if reverse:
                end = items[-2]
            else:
                start = after(items[-2])


def after(name: bytes) -> bytes:
    """Return the lowest name above `name`."""
    return name + b"\0"
