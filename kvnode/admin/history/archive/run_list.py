"""A compact list of runs. Two weeks of a busy cluster have over a million, which Python's objects would not fit."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import overload

from kvnode.admin.history.archive.names import Run

_SIZE_MAX = 2**32 - 1


class RunList(Sequence[Run]):
    """Runs in the order of their first seqs. Each takes 40 bytes, which slices and selections share."""

    def __init__(self, columns: list[array[int]], rows: Sequence[int]) -> None:
        self._columns = columns  # one for each field of Run
        self._rows = rows

    @classmethod
    def of(cls, runs: Iterable[Run]) -> RunList:
        columns = first_seqs, last_seqs, earliest, latest, checksums, sizes = [array(code) for code in "QQQQII"]
        for run in runs:
            first_seqs.append(run.first_seq)
            last_seqs.append(run.last_seq)
            earliest.append(run.earliest_ms)
            latest.append(run.latest_ms)
            checksums.append(run.checksum)
            sizes.append(min(run.size, _SIZE_MAX))
        return cls(columns, range(len(sizes)))

    def select(self, indexes: Iterable[int]) -> RunList:
        return RunList(self._columns, memoryview(array("I", map(self._rows.__getitem__, indexes))))

    def __len__(self) -> int:
        return len(self._rows)

    @overload
    def __getitem__(self, index: int) -> Run: ...
    @overload
    def __getitem__(self, index: slice) -> RunList: ...
    def __getitem__(self, index: int | slice) -> Run | RunList:
        if isinstance(index, slice):
            return RunList(self._columns, self._rows[index])
        row = self._rows[index]
        return Run(*[column[row] for column in self._columns])

    def __iter__(self) -> Iterator[Run]:
        return map(Run, *map(self._column, self._columns))

    def _column(self, column: array[int]) -> Iterator[int]:
        return map(column.__getitem__, self._rows)

    def seqs(self) -> Iterator[tuple[int, int]]:
        """Yield the first and last seq of each run, which is much faster than making the runs."""
        return zip(self._column(self._columns[0]), self._column(self._columns[1]), strict=True)

    def size(self) -> int:
        return sum(self._column(self._columns[-1]))

    def count_starting_by(self, seq: int) -> int:
        return bisect_right(self._rows, seq, key=self._columns[0].__getitem__)

    def count_ending_by(self, seq: int) -> int:
        """Count the runs that end at `seq` or earlier. The last seqs must ascend too."""
        return bisect_right(self._rows, seq, key=self._columns[1].__getitem__)

    def starting_by(self, seq: int) -> RunList:
        return self[: self.count_starting_by(seq)]
