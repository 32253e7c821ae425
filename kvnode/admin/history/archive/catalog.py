"""What a listing of an archive's objects shows to be restorable. This module does no I/O."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from dataclasses import dataclass
from itertools import groupby, pairwise

from kvnode.admin.formatting import moment
from kvnode.admin.history.archive.names import Base, Conflict, Listed, Part, Run, SkipMarker
from kvnode.admin.history.archive.run_list import RunList

OBJECT_BYTES = 8 * 1024 * 1024
"""The size of a checkpoint's parts, and the size at which a run ends."""


@dataclass(frozen=True, slots=True)
class Span:
    """A range of seqs that can all be restored."""

    first_seq: int
    first_ms: int
    last_seq: int
    last_ms: int

    def __str__(self) -> str:
        return f"{moment(self.first_ms)} to {moment(self.last_ms)} (seq {self.first_seq} to {self.last_seq})"


@dataclass(frozen=True, slots=True)
class MissingRange:
    """Entries that the archive lacks. Unless `was_skipped` is set, an object is missing or corrupt."""

    first_seq: int
    last_seq: int
    was_skipped: bool

    def __str__(self) -> str:
        seqs = f"seq {self.first_seq} to {self.last_seq}"
        if self.was_skipped:
            return f"the cluster compacted {seqs} before they were archived"
        return f"the objects with {seqs} are missing or corrupt"


class Catalog:
    """The listed objects of one cluster's folder. `corrupt` has the reason for each unusable object.

    - `runs` has all runs, `usable_runs` the intact ones, and `parts` the numbers that each checkpoint has so far.
    - `log` has the usable runs that no other one contains. Both their first and their last seqs ascend.
    - `bases` has the usable checkpoints, oldest first.
    - `first_seq` is where the log starts, and `last_seq` is the highest archived seq, even if it cannot be restored.

    An archiver lists only a window of the log. That starts at `from_seq`, and `has_more` says whether runs follow it.
    """

    def __init__(
        self, objects: Iterable[Listed], corrupt: Mapping[str, str], from_seq: int = 0, has_more: bool = False
    ) -> None:
        self.from_seq, self.has_more = from_seq, has_more
        self.skip_markers: list[SkipMarker] = []
        self.conflicts: list[Conflict] = []
        self.parts: dict[Base, list[int]] = {}
        self._sizes: Counter[Base] = Counter()
        self.runs = runs = RunList.of(_longest_first(self._sort_out(objects)))
        self._index(runs.select(at for at, run in enumerate(runs) if run.name not in corrupt) if corrupt else runs)
        complete = sorted(base for base, numbers in self.parts.items() if len(numbers) == base.parts)
        self.bases = [base for base in complete if not any(name in corrupt for name in base.names())]
        self.first_seq = min([run.first_seq for run in runs[:1]] + [base.seq + 1 for base in complete], default=1)
        self.last_seq = max([max((seq for _, seq in runs.seqs()), default=0), *(base.seq for base in complete)])

    def _sort_out(self, objects: Iterable[Listed]) -> Iterator[Run]:
        """Yield the runs, and keep the other objects."""
        for listed in objects:
            if isinstance(listed, Run):
                yield listed
            elif isinstance(listed, Part):
                self.parts.setdefault(listed.base, []).append(listed.number)
                self._sizes[listed.base] += listed.size
            elif isinstance(listed, SkipMarker):
                self.skip_markers.append(listed)
            else:
                self.conflicts.append(listed)

    def _index(self, usable_runs: RunList) -> None:
        self.usable_runs = usable_runs
        self.log = usable_runs.select(_uncontained(usable_runs))
        pairs = enumerate(pairwise(self.log.seqs()), 1)
        self._after_holes = [index for index, ((_, last_seq), (first_seq, _)) in pairs if first_seq > last_seq + 1]

    def narrowed(self, runs: RunList, bases: list[Base], last_seq: int) -> Catalog:
        """Return a catalog with only these usable objects, whose newest state is at `last_seq`."""
        other = copy(self)
        other.runs, other.bases, other.skip_markers, other.conflicts = runs, bases, [], []
        other.parts = {base: self.parts[base] for base in bases}
        other.first_seq, other.last_seq = runs[0].first_seq if runs else last_seq + 1, last_seq
        other._index(runs)
        return other

    # Sizes

    def object_count(self) -> int:
        return len(self.runs) + len(self.skip_markers) + len(self.conflicts) + sum(map(len, self.parts.values()))

    def size(self) -> int:
        return self.runs.size() + sum(map(self.size_of, self.parts))

    def size_of(self, base: Base) -> int:
        return self._sizes[base]

    def log_bytes_until(self, seq: int) -> int:
        """Return the size of the log from the newest checkpoint to `seq`. The part before a window is estimated."""
        if not (runs := self.runs_of_newest_state()):
            return 0
        unlisted_seqs = max(0, min(seq, runs[0].first_seq - 1) - self.bases[-1].seq)
        return runs.starting_by(seq).size() + unlisted_seqs * runs.size() // (runs[-1].last_seq + 1 - runs[0].first_seq)

    # Objects

    def last_object(self) -> Run | Base | None:
        """Return the usable object with the highest seq."""
        if self.bases and (not self.log or self.bases[-1].seq > self.log[-1].last_seq):
            return self.bases[-1]
        return self.log[-1] if self.log else None

    def indexes_with(self, seq: int) -> list[int]:
        """Return the indexes of all `usable_runs` that contain `seq`."""
        runs = self.usable_runs
        if (first := self.log.count_ending_by(seq - 1)) == len(self.log):
            return []
        start = runs.count_starting_by(self.log[first].first_seq - 1)
        candidates = enumerate(runs[start : runs.count_starting_by(seq)].seqs(), start)
        return [index for index, (_, last_seq) in candidates if last_seq >= seq]

    def runs_after(self, seq: int) -> RunList:
        """Return the runs that continue the log after `seq`, up to the first missing range."""
        start = self.log.count_ending_by(seq)
        if start >= self.log.count_starting_by(seq + 1):
            return self.log[:0]
        hole = bisect_right(self._after_holes, start)
        return self.log[start : self._after_holes[hole] if hole < len(self._after_holes) else None]

    def listed_after(self, seq: int) -> int:
        """Return `seq`, or the seq before a window's first run if that is later."""
        return max(seq, self.log[0].first_seq - 1) if self.from_seq and self.log else seq

    def runs_of_newest_state(self) -> RunList:
        """Return the listed runs that continue the newest checkpoint."""
        return self.runs_after(self.listed_after(self.bases[-1].seq))

    # What can be restored

    def end_of_log_after(self, seq: int) -> int:
        return runs[-1].last_seq if (runs := self.runs_after(seq)) else seq

    def base_for(self, seq: int) -> Base | None:
        """Return the checkpoint from which `seq` is restored, or None if it cannot be restored."""
        base = max((base for base in self.bases if base.seq <= seq), default=None)
        return base if base and self.end_of_log_after(base.seq) >= seq else None

    def spans(self) -> list[Span]:
        spans: list[Span] = []
        for base in self.bases:
            if spans and base.seq <= spans[-1].last_seq:
                continue
            if runs := self.runs_after(base.seq):
                first = (base.seq, base.time_ms) if base.seq else (1, runs[0].earliest_ms)
                spans.append(Span(*first, min(runs[-1].last_seq, self.last_seq), runs[-1].latest_ms))
            elif base.seq:
                spans.append(Span(base.seq, base.time_ms, base.seq, base.time_ms))
        return spans

    def holes(self) -> list[MissingRange]:
        """Return the missing ranges between runs."""
        log = self.log
        return [self.missing_range(log[at - 1].last_seq + 1, log[at].first_seq - 1) for at in self._after_holes]

    def missing_ranges(self) -> list[MissingRange]:
        """Return the missing ranges in the log after the oldest checkpoint."""
        ranges, seq = [], self.listed_after(self.bases[0].seq) if self.bases else self.last_seq
        while (seq := self.end_of_log_after(seq)) < self.last_seq:
            later = self.log[self.log.count_ending_by(seq) :]
            ranges.append(self.missing_range(seq + 1, later[0].first_seq - 1 if later else self.last_seq))
            seq = ranges[-1].last_seq
        return ranges

    def missing_range(self, first_seq: int, last_seq: int) -> MissingRange:
        explained_seq = first_seq - 1
        for marker in sorted(self.skip_markers, key=lambda marker: marker.first_seq):
            if marker.first_seq <= explained_seq + 1:
                explained_seq = max(explained_seq, marker.last_seq)
        return MissingRange(first_seq, last_seq, was_skipped=explained_seq >= last_seq)


def _longest_first(runs: Iterable[Run]) -> Iterator[Run]:
    """Order the runs that have the same first seq.

    A listing sorts runs only by their first seqs, because the other numbers are not padded."""
    for _, group in groupby(runs, key=lambda run: run.first_seq):
        yield from sorted(group, key=lambda run: (-run.last_seq, run.checksum))


def _uncontained(runs: RunList) -> Iterator[int]:
    reached_seq = 0
    for index, (_, last_seq) in enumerate(runs.seqs()):
        if last_seq > reached_seq:
            reached_seq = last_seq
            yield index
