"""The entries of a stream: a sorted table whose rows are blocks of entries (stream_blocks.py)."""

from __future__ import annotations

from typing import Any, Final

from kvnode.store.types.sorted_table import ROW_BYTES, SORTED_TABLE_BYTES, SortedTable
from kvnode.store.types.stream_blocks import (
    BLOCK_BYTES_MAX,
    COUNT_MAX,
    ID_BYTES,
    LENGTH_BYTES,
    count_below,
    count_in,
    fields_at,
    fit_together,
    id_at,
    joined,
    size_in,
    unpack_into,
    without,
)

OVERHEAD_DIVISOR: Final = 6
"""The row of a typical block takes this fraction of its entries' bytes."""


class Entries(SortedTable):
    """Maps ids to packed fields. The public methods, `count` and `size` deal in entries, and never show the blocks.

    Members may divide the same entries into different blocks, after a rollback or a restart."""

    def footprint(self) -> int:
        overhead = min(ROW_BYTES * self.count, LENGTH_BYTES * self.count + self.size // OVERHEAD_DIVISOR)
        return SORTED_TABLE_BYTES + overhead + self.size

    def unpacked_bytes(self) -> int:
        return ROW_BYTES * self.count + min(self.size, BLOCK_BYTES_MAX * self.count // 2)

    def _count_of(self, value: bytes) -> int:
        return count_in(value)

    def _size_of(self, name: bytes, value: bytes) -> int:
        return size_in(value)

    def copy(self) -> Entries:
        copy = Entries(self.garbage)
        self._share_with(copy)
        return copy

    # Reads

    def first(self) -> bytes:
        chunk = self._chunks[0]
        return id_at(chunk.names[0], chunk.values[0], 0)

    def _block_of(self, id_: bytes) -> tuple[int, int]:
        """Return the chunk and the row of the first block that reaches `id_`, or of the last. There must be one."""
        number, at = self._locate(id_)
        if at < len(self._chunks[number].names):
            return number, at
        return (number + 1, 0) if number + 1 < len(self._chunks) else (number, at - 1)

    def _neighbor(self, number: int, at: int, step: int) -> tuple[int, int]:
        """Return the chunk and the row of the next or previous block. The row is -1 if there is none."""
        if 0 <= at + step < len(self._chunks[number].names):
            return number, at + step
        if not 0 <= number + step < len(self._chunks):
            return number, -1
        return number + step, 0 if step > 0 else len(self._chunks[number - 1].names) - 1

    def _row(self, number: int, at: int) -> tuple[bytes, bytes]:
        chunk = self._chunks[number]
        return chunk.names[at], chunk.values[at]

    def get(self, name: bytes) -> Any:
        if not self.count or name > self.last():
            return None
        number, at = self._block_of(name)
        last, block = self._row(number, at)
        position = count_below(last, block, name)
        return fields_at(block, position) if id_at(last, block, position) == name else None

    def count_between(self, start: bytes, end: bytes) -> int:
        if start >= end or not self.count:
            return 0
        end_number, end_at = self._block_of(end)
        last, block = self._row(end_number, end_at)
        count = count_below(last, block, end)
        number, at = self._block_of(start)
        last, block = self._row(number, at)
        count -= count_below(last, block, start)
        while number < end_number or at < end_at:
            if at == 0 and number < end_number:
                count += self._chunks[number].count
                number += 1
            else:
                count += count_in(self._chunks[number].values[at])
                number, at = self._neighbor(number, at, 1)
        return count

    def page_between(self, start: bytes, end: bytes, count: int, reverse: bool = False) -> list[bytes]:
        items: list[bytes] = []
        if start >= end or not self.count:
            return items
        count = min(count, self.count)
        number, at = self._block_of(end if reverse else start)
        while at >= 0 and count > 0:
            last, block = self._row(number, at)
            low = 0 if items and not reverse else count_below(last, block, start)
            high = count_in(block) if items and reverse else count_below(last, block, end)
            taken = min(count, high - low)
            first = high - taken if reverse else low
            unpack_into(items, last, block, first, first + taken, reverse)
            if low > 0 if reverse else high < count_in(block):
                break
            count -= taken
            number, at = self._neighbor(number, at, -1 if reverse else 1)
        return items

    # Changes

    def put(self, name: bytes, value: Any) -> Any:
        if value is None:
            return self._delete(name)
        fields: bytes = value
        if len(name) != ID_BYTES or fields[0] <= COUNT_MAX:
            raise ValueError("invalid stream entry")
        if not self.count or name > self.last():
            self._append(name, fields)
            return None
        old = self._delete(name)
        self._insert(name, fields)
        return old

    def _append(self, id_: bytes, fields: bytes) -> None:
        if self.count:
            number = len(self._chunks) - 1
            at = len(self._chunks[number].names) - 1
            last, block = self._row(number, at)
            if fit_together(block, fields):
                chunk = self._own(number)
                chunk.names[at], chunk.values[at] = id_, joined(last, block, id_, fields)
                self._grew(chunk, 1, ID_BYTES + len(fields))
                return
        super().put(id_, fields)

    def _insert(self, id_: bytes, fields: bytes) -> None:
        """Only undo inserts an entry before others. The block around it is divided, and the parts are joined again."""
        names = [id_]
        if self.count:
            number, at = self._block_of(id_)
            last, block = self._row(number, at)
            position = count_below(last, block, id_)
            if 0 < position < count_in(block):
                names += (id_at(last, block, position - 1), last)
                self._replace(number, at, without(block, 0, position))
                super().put(names[1], without(block, position, count_in(block)))
        super().put(id_, fields)
        for name in names:
            number, at = self._block_of(name)
            self._join(number, at)

    def _delete(self, id_: bytes) -> bytes | None:
        if not self.count or id_ > self.last():
            return None
        number, at = self._block_of(id_)
        last, block = self._row(number, at)
        position = count_below(last, block, id_)
        if id_at(last, block, position) != id_:
            return None
        self._remove(number, at, position, position + 1)
        return fields_at(block, position)

    def cut(self, start: Any, count: int) -> list[Any]:
        """Only the first entries can be cut, so `start` must be empty."""
        if start or count > self.count:
            raise IndexError("the range is not at the front of the stream")
        items: list[bytes] = []
        while count > 0:
            last, block = self._row(0, 0)
            taken = min(count, count_in(block))
            unpack_into(items, last, block, 0, taken, False)
            self._remove(0, 0, 0, taken)
            count -= taken
        return [(items[i + 1], items[i]) for i in range(0, len(items), 2)]

    def without_first(self, count: int) -> Entries:
        """Return a copy that lacks the first `count` entries. Whole chunks and blocks take constant time each."""
        copy = self.copy()
        skipped = 0
        while skipped + 1 < len(self._chunks) and self._chunks[skipped].count <= count:
            chunk = self._chunks[skipped]
            count -= chunk.count
            copy.count -= chunk.count
            copy.size -= chunk.size
            skipped += 1
        copy._chunks, copy._starts = self._chunks[skipped:], [b"", *self._starts[skipped + 1 :]]
        while count > 0:
            taken = min(count, count_in(copy._chunks[0].values[0]))
            copy._remove(0, 0, 0, taken)
            count -= taken
        return copy

    def _remove(self, number: int, at: int, start: int, stop: int) -> None:
        """Remove the entries at positions [start, stop) of a block.

        The first block is not joined with the next, because trimming is about to empty it."""
        last, block = self._row(number, at)
        is_first = number == 0 and at == 0
        if stop < count_in(block):
            self._replace(number, at, without(block, start, stop))
        else:
            self._pop(number, at)
            if start:
                last = id_at(last, block, start - 1)
                super().put(last, without(block, start, stop))
            if not is_first:
                number, at = self._block_of(last)
        if not is_first:
            self._join(number, at)

    def _join(self, number: int, at: int) -> None:
        """Join a block with its neighbors while they fit. Blocks thus stay at least half full on average."""
        last, block = self._row(number, at)
        for step in -1, 1:
            other_number, other_at = self._neighbor(number, at, step)
            if other_at < 0:
                continue
            other_last, other = self._row(other_number, other_at)
            if not fit_together(block, other):
                continue
            if step < 0:
                block = joined(other_last, other, last, block)
                self._replace(number, at, block)
                self._pop(other_number, other_at)
                number, at = self._block_of(last)
            else:
                self._replace(other_number, other_at, joined(last, block, other_last, other))
                self._pop(number, at)
