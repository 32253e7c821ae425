"""An in-memory index of the log's records. Raft uses only this index and never reads the entries.

Three parallel arrays hold each record's last seq, checksum and cumulative size. Terms are run-length encoded. The index
takes 20 bytes per record, or 20 MB for a million records.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from kvnode.invariant import InvariantError
from kvnode.record_head import RecordHead

NEWEST_ROWS: Final = 8
"""How many of the newest records are scanned before a binary search. Most lookups hit one of them."""


class LogIndex:
    """The seq, term, checksum and size of each record in a log.

    The base is the (seq, term, checksum) just before the first record. It is (0, 0, 0) if the log starts at seq 1."""

    def __init__(
        self,
        last_seqs: Sequence[int] = (),
        checksums: Sequence[int] = (),
        sizes: Sequence[int] = (),
        terms: Sequence[tuple[int, int]] = (),
        base: tuple[int, int, int] = (0, 0, 0),
    ) -> None:
        """`terms` lists runs as (first seq, term) in ascending order. The other sequences have one item per record."""
        self.base_seq, _, self._base_checksum = base
        self._ends = array("Q", last_seqs)
        self._checksums = array("I", checksums)
        self._bytes = array("q")  # cumulative, relative to the start of the log when it was loaded
        self._base_bytes = total = 0
        for size in sizes:
            total += size
            self._bytes.append(total)
        self._run_starts = [self.base_seq, *(first for first, _ in terms)]
        self._run_terms = [base[1], *(term for _, term in terms)]
        self._note_last()

    def __repr__(self) -> str:
        return f"last={self.last_seq}@{self.last_term}"

    def _note_last(self) -> None:
        self.last_seq: int = self._ends[-1] if self._ends else self.base_seq
        self.last_checksum: int = self._checksums[-1] if self._ends else self._base_checksum
        self.last_term: int = self._run_terms[-1]
        self._last_bytes: int = self._bytes[-1] if self._ends else self._base_bytes
        self._last_run_start: int = self._run_starts[-1]

    # Writing

    def append(self, record: RecordHead) -> None:
        term = record.term
        if record.first_seq != self.last_seq + 1 or term < self.last_term or record.prev_checksum != self.last_checksum:
            raise InvariantError(f"{record!r} does not continue the log ({self!r})")
        if term != self.last_term:
            self._run_starts.append(record.first_seq)
            self._run_terms.append(term)
            self._last_run_start = record.first_seq
        self.last_seq, self.last_term, self.last_checksum = record.last_seq, term, record.checksum
        self._last_bytes += record.size
        self._ends.append(self.last_seq)
        self._checksums.append(self.last_checksum)
        self._bytes.append(self._last_bytes)

    def truncate_suffix(self, after_seq: int) -> None:
        """Remove all records after `after_seq`, which must be the end of a record."""
        keep = self._row(after_seq) + 1
        del self._ends[keep:], self._checksums[keep:], self._bytes[keep:]
        while self._run_starts[-1] > after_seq:
            self._run_starts.pop()
            self._run_terms.pop()
        self._note_last()

    def truncate_prefix(self, to_seq: int) -> None:
        """Remove all records through `to_seq`, which must be the end of a record and becomes the new base."""
        term, checksum, size = self.term_at(to_seq), self.checksum_at(to_seq), self.bytes_until(to_seq)
        gone = self._row(to_seq) + 1
        del self._ends[:gone], self._checksums[:gone], self._bytes[:gone]
        later = bisect_right(self._run_starts, to_seq)
        self._run_starts[:later], self._run_terms[:later] = [to_seq], [term]
        self.base_seq, self._base_checksum, self._base_bytes = to_seq, checksum, size
        self._note_last()

    def prepend(
        self,
        last_seqs: Sequence[int],
        checksums: Sequence[int],
        sizes: Sequence[int],
        terms: Sequence[tuple[int, int]],
        base: tuple[int, int, int],
    ) -> None:
        """Insert older records that end at the current base. The arguments are the same as for `__init__`."""
        size = self._base_bytes = self._base_bytes - sum(sizes)
        ends = array("q")
        for each in sizes:
            size += each
            ends.append(size)
        self._ends = array("Q", last_seqs) + self._ends
        self._checksums = array("I", checksums) + self._checksums
        self._bytes = ends + self._bytes
        self._run_starts[:1] = [base[0], *(first for first, _ in terms)]
        self._run_terms[:1] = [base[1], *(term for _, term in terms)]
        self.base_seq, _, self._base_checksum = base
        self._note_last()

    # Reading

    @property
    def bytes(self) -> int:
        """The total size of all records."""
        return self._last_bytes - self._base_bytes

    def _row(self, end_seq: int) -> int:
        """Return the row of the record that ends at `end_seq`, or -1 for the base. Raise if there is no such record."""
        if end_seq == self.base_seq:
            return -1
        row = self._find(end_seq)
        if row < 0:
            raise InvariantError(f"no record ends at seq {end_seq}")
        return row

    def _find(self, end_seq: int) -> int:
        """Return the row of the record that ends at `end_seq`, or -1 if there is none."""
        if end_seq == self.last_seq:
            return len(self._ends) - 1
        ends = self._ends
        rows = len(ends)
        for row in range(rows - 2, max(rows - NEWEST_ROWS, 0) - 1, -1):
            end: int = ends[row]
            if end <= end_seq:
                return row if end == end_seq else -1
        row = bisect_left(ends, end_seq)
        return row if row < rows and ends[row] == end_seq else -1

    def ends_at(self, seq: int) -> bool:
        """Whether a record ends at `seq` (the base counts as one)."""
        return seq == self.last_seq or seq == self.base_seq or self._find(seq) >= 0

    def has(self, seq: int, term: int) -> bool:
        """Whether a record of `term` ends at `seq`."""
        return self.ends_at(seq) and self.term_at(seq) == term

    def term_at(self, seq: int) -> int:
        """Return the term of the entry at `seq`, which must be in the log or be the base."""
        if self._last_run_start <= seq <= self.last_seq:
            return self.last_term
        if not self.base_seq <= seq <= self.last_seq:
            raise InvariantError(f"seq {seq} is not in the log, which ends at {self.last_seq}")
        return self._run_terms[bisect_right(self._run_starts, seq) - 1]

    def checksum_at(self, end_seq: int) -> int:
        if end_seq == self.last_seq:
            return self.last_checksum
        row = self._row(end_seq)
        return self._checksums[row] if row >= 0 else self._base_checksum

    def bytes_until(self, end_seq: int) -> int:
        """Return the cumulative size through the record that ends at `end_seq`.

        The origin is arbitrary, so only differences are meaningful. Seqs before the base are treated as the base."""
        if end_seq == self.last_seq:
            return self._last_bytes
        if end_seq <= self.base_seq:
            return self._base_bytes
        return self._bytes[self._row(end_seq)]

    def end_at_or_before(self, seq: int, term_max: int) -> int:
        """Return the last record end at or before `seq` with a term of at most `term_max`, or else the base."""
        run = bisect_right(self._run_terms, term_max)
        if run < len(self._run_starts):
            seq = min(seq, self._run_starts[run] - 1)
        row = bisect_right(self._ends, seq) - 1
        return self._ends[row] if row >= 0 else self.base_seq

    def ends_back_from(self, seq: int, count_max: int) -> list[int]:
        """Return up to `count_max` record ends, going backward from the first one at or after `seq` (or the log's end).

        The first half are consecutive, and the rest are exponentially spaced. An empty log yields an empty list."""
        last = min(bisect_left(self._ends, seq), len(self._ends) - 1)
        near = count_max // 2
        steps = [*range(near), *(near << k for k in range(count_max - near))]
        return [self._ends[last - step] for step in steps if step <= last]

    def end_of_chunk(self, after_seq: int, bytes_max: int) -> int:
        """Return the last seq of the longest chunk after `after_seq` that fits in `bytes_max` (at least one record)."""
        row = self._row(after_seq) + 1
        start = self._bytes[row - 1] if row else self._base_bytes
        if self._last_bytes - start <= bytes_max:
            return self.last_seq
        end = bisect_right(self._bytes, start + bytes_max, row) - 1
        return self._ends[max(end, row)]

    def count_after(self, seq: int) -> int:
        """Return the number of records that end after `seq`."""
        return len(self._ends) - bisect_right(self._ends, seq)

    def records_after(self, after_seq: int, bytes_max: int) -> list[tuple[int, int]]:
        """Return (last seq, checksum) for each record in a chunk (see `end_of_chunk`), or [] at the end of the log."""
        first = self._row(after_seq) + 1
        if first == len(self._ends):
            return []
        end = self._row(self.end_of_chunk(after_seq, bytes_max)) + 1
        return list(zip(self._ends[first:end], self._checksums[first:end], strict=True))
