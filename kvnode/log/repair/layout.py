"""Selects the runs (runs.py) that form the log and finds the gaps between them. This module does no I/O.

Runs are considered in file order. A run belongs to the log if it continues the previous run or starts at a later seq.
Two conflicting runs are resolved as follows:

  * The later run wins if the next segment or run continues it, and the earlier run is dropped entirely. A lost write
    leaves stale records that chain to their predecessors, but never to records that were written later.
  * Otherwise the earlier run wins. If both are in one segment and cover the same seqs, the longer one wins, because a
    block that was copied from elsewhere does not chain to the records around it.

Any invalid bytes between the selected runs are a gap, even if no entry is missing. The exception is the first invalid
range past the durable marker that a crash could have caused. It is treated as a torn write and ends the log.

Safety: The durable marker is synced only periodically, so the node may have acknowledged records past it, and
truncating those could lose committed entries. A range is therefore not a torn write if a later record shows that it was
committed. There is one exception: a follower that is catching up writes many records at once, and that write can be
torn too. This case is recognized by unwritten sectors near the end of the log.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kvnode.log.damage import FAILURE, Gap
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.repair.runs import Link, Problem, Run, SegmentRuns

Place = tuple[Path, int, Problem]
"""The location of a problem: (file, offset, problem)."""

WRITE_BYTES_MAX: Final = 1024 * 1024
"""The largest write that is expected. A larger torn write is repaired from peers instead of being truncated."""

_SAME_SEQS = Problem("chain", "the records at this offset are duplicated or misplaced")
_NO_WAY_ON = Problem("chain", "the records at this offset do not chain to the records after them")
_NO_WAY_BACK = Problem("chain", "the record does not chain to the previous record")


@dataclass(frozen=True, slots=True)
class Break:
    """A gap and the runs on either side of it. `left` is None if the gap is at the start of the log."""

    gap: Gap
    left: Run | None
    right: Run


@dataclass(slots=True)
class LogLayout:
    """The runs that form the log after `base`, in order, and the gaps between them.

    `tail` is the problem that follows the last valid record, or None if the log ends cleanly. `is_torn` means that the
    tail can be explained by a crash and that no durable record is missing.
    """

    base: RecordEnd
    kept: list[Run] = field(default_factory=list)
    breaks: list[Break] = field(default_factory=list)
    tail: Place | None = None
    is_torn: bool = False

    @property
    def end(self) -> RecordEnd:
        return self.kept[-1].mark if self.kept else self.base

    @property
    def commit_seq(self) -> int:
        return min(max((run.commit_seq for run in self.kept), default=0), self.end.seq)


def resolve(segments: Sequence[SegmentRuns], mark: RecordEnd | None, base: RecordEnd = BEGINNING) -> LogLayout:
    """Select the runs that form the log and find the gaps. If `mark` is None, nothing counts as a torn write."""
    chosen, reasons = _choose([run for segment in segments for run in segment.runs], base)
    breaks = _Breaks(segments, reasons, base)
    # A record's commit index never points past the record itself.
    commit_seq = max((run.commit_seq for run in chosen), default=0)
    layout = LogLayout(base)
    last: Run | None = None
    for number, run in enumerate(chosen):
        if (
            not run.last_seqs
            and number + 1 < len(chosen)
            and run.link(last.mark if last else base) is not Link.CONTINUES
        ):
            continue  # A bare header can mark the end of a gap, but is not needed if another run follows.
        place = breaks.after(last)
        if (
            place is not None
            and _may_be_torn(place, layout.end, mark)
            and not _was_fully_written(place, chosen[-1], is_committed=commit_seq > layout.end.seq)
        ):
            layout.tail, layout.is_torn = place, True
            return layout
        if place is not None:
            path, offset, problem = place
            first_seq, last_seq = layout.end.seq + 1, run.first_seq - 1
            what = problem.check, FAILURE, path, offset, first_seq, last_seq, problem.reason
            gap = Gap(*what, before=layout.end, next_prev_checksum=run.prev_checksum, next_term=run.first_term)
            layout.breaks.append(Break(gap, last, run))
        layout.kept.append(run)
        last = run
    layout.tail = breaks.after(last)
    layout.is_torn = layout.tail is not None and _may_be_torn(layout.tail, layout.end, mark)
    return layout


def _may_be_torn(place: Place, end: RecordEnd, mark: RecordEnd | None) -> bool:
    return place[2].may_be_torn and mark is not None and end.seq >= mark.seq


def _was_fully_written(place: Place, last: Run, *, is_committed: bool) -> bool:
    """Whether the data at `place` was once completely written, which rules out a torn write.

    `last` is the last run of the log, and `is_committed` means that a later record shows the data as committed. Only
    the last segment can be torn, because a segment is durably sealed before the next one is created.
    """
    path, offset, problem = place
    if last.path != path:
        return True
    return is_committed and not (problem.is_unwritten and last.end - offset <= WRITE_BYTES_MAX)


def _choose(runs: Sequence[Run], base: RecordEnd) -> tuple[list[Run], dict[tuple[Path, int], Problem]]:
    """Return the runs that form the log, and the reason for rejecting each other run, keyed by (file, offset)."""
    kept: list[Run] = []
    reasons: dict[tuple[Path, int], Problem] = {}

    def drop(run: Run, problem: Problem) -> None:
        reasons.setdefault((run.path, run.begin), problem)

    for number, found in enumerate(runs):
        run: Run | None = found
        following = runs[number + 1] if number + 1 < len(runs) else None
        is_continued = following is not None and following.link(found.mark) is Link.CONTINUES
        while run is not None and (link := run.link(kept[-1].mark if kept else base)) in (
            Link.CONTRADICTS,
            Link.OVERLAPS,
        ):
            if not kept:
                run = None  # The run conflicts with the base of the log.
            elif link is Link.CONTRADICTS and is_continued:
                drop(kept.pop(), _NO_WAY_ON)
            elif link is Link.CONTRADICTS:
                drop(run, _NO_WAY_BACK)
                run = None
            else:
                last = kept[-1]
                rivals = kept[bisect_left(kept, run.first_seq, key=lambda other: other.last_seq) :]
                is_longer = run.path == rivals[0].path and len(run.ends) > sum(len(other.ends) for other in rivals)
                is_same = run.path == last.path and run.checksum_at(last.last_seq) == last.last_checksum
                if is_same and not (is_longer and run.first_seq <= rivals[0].first_seq):
                    # This run repeats records that are already kept. Keep only the part after the duplicates.
                    drop(run, _SAME_SEQS)
                    run = run.suffix_after(last.last_seq, last.last_term) if run.last_seq > last.last_seq else None
                elif is_longer or is_continued:
                    del kept[-len(rivals) :]
                    for rival in rivals:
                        drop(rival, _SAME_SEQS)
                else:
                    drop(run, _SAME_SEQS)
                    run = None
        if run is not None:
            kept.append(run)
    return kept, reasons


class _Breaks:
    """Finds the places where the selected runs do not form a contiguous, valid log."""

    def __init__(
        self, segments: Sequence[SegmentRuns], reasons: dict[tuple[Path, int], Problem], base: RecordEnd
    ) -> None:
        self.base = base
        self.segments = segments
        self.reasons = reasons
        self.positions = {segment.path: position for position, segment in enumerate(segments)}

    def after(self, last: Run | None) -> Place | None:
        """Return the first problem after the run `last`, or from the start of the log if `last` is None.

        Return None if the log ends cleanly there or continues with a valid header in the next segment.
        """
        position = -1 if last is None else self.positions[last.path]
        if last is not None and last.end < self.segments[position].end:
            return last.path, last.end, self._problem(self.segments[position], last.end)
        if position + 1 == len(self.segments):
            return None
        following = self.segments[position + 1]
        end = self.base if last is None else last.mark
        problem = None
        if following.first_seq > end.seq + 1:
            problem = Problem("segments", "the previous segment is missing")
        elif following.first_seq < end.seq + 1:
            problem = Problem("segments", "the segment overlaps the previous segment")
        elif following.header is None:
            problem = following.problems[0]
        elif following.runs[0].link(end) is not Link.CONTINUES or following.header.prev_term != end.term:
            problem = Problem("chain", "the segment does not chain to the previous segment")
        else:
            problem = self.reasons.get((following.path, 0))
        return None if problem is None else (following.path, 0, problem)

    def _problem(self, segment: SegmentRuns, offset: int) -> Problem:
        return segment.problems.get(offset) or self.reasons[segment.path, offset]
