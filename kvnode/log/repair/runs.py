"""Reads a possibly corrupt segment file as runs: sequences of adjacent valid records whose checksums chain.

An intact file is a single run that starts with the segment header. After corrupt bytes, a new run starts at the next
valid record whose seqs belong to this segment. A valid record that does not chain to its predecessor also starts a new
run. layout.py decides which runs form the log once all segments have been read.

Normal recovery uses the same code. Records are passed to a callback as they are read, up to the first problem.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain
from operator import sub
from pathlib import Path

from kvnode.invariant import InvariantError
from kvnode.log.errors import ForeignLogError
from kvnode.log.files import Files
from kvnode.log.mark import RecordEnd
from kvnode.log.record import HEADER_BYTES, BadRecord, Record, SegmentHeader, decode_header, why_not_next
from kvnode.log.segment import HEADER_BYTES_MAX, Segment, refuse_newer, why_header_is_wrong, written_size
from kvnode.log.window import Window
from kvnode.record_head import RecordHead


class Link(Enum):
    """How a run relates to the log before it.

    CONTINUES: it starts at the next seq and its checksum chains. FOLLOWS: it starts at a later seq, leaving a gap.
    CONTRADICTS: its term or checksum conflicts with the log. OVERLAPS: it starts at a seq that the log already has.
    """

    CONTINUES = "continues"
    FOLLOWS = "follows"
    CONTRADICTS = "contradicts"
    OVERLAPS = "overlaps"


@dataclass(frozen=True, slots=True)
class Problem:
    """The reason why no valid record starts at some offset.

    `check` names the check of `kvnode verify` that fails. `kind` completes the phrase "the log ends ...". `may_be_torn`
    means that a write interrupted by a crash can look like this. `is_unwritten` means that valid records follow but a
    sector before them is still zeroed, so this may be a torn write nevertheless.
    """

    check: str
    reason: str
    kind: str = "with a misplaced record"
    may_be_torn: bool = False
    is_unwritten: bool = False


class Run(Segment):
    """Adjacent valid records in one file, each chained to the previous one, optionally preceded by the segment header.

    `begin` is the offset of the run, including the header if it has one. `first_term` is the term of the first record.
    A header with no records is also a run, and its `first_term` is the previous term stored in the header.
    """

    __slots__ = (
        "begin",
        "checksums",
        "commit_seq",
        "first_term",
        "has_header",
        "last_checksum",
        "last_term",
        "prev_checksum",
        "terms",
        "time_ms",
    )

    def __init__(
        self, path: Path, first_seq: int, begin: int, start: int, prev_checksum: int, term: int, *, has_header: bool
    ) -> None:
        super().__init__(path, first_seq, start)
        self.begin = begin
        self.has_header = has_header
        self.prev_checksum = self.last_checksum = prev_checksum
        self.first_term = self.last_term = term
        self.commit_seq = self.time_ms = 0
        self.checksums = array("I")
        self.terms: list[tuple[int, int]] = []
        """(first seq, term) for each sequence of records with the same term."""

    def add(self, record: Record, end: int) -> None:
        self.add_head(record, end)
        self.commit_seq = max(self.commit_seq, record.commit_seq)
        self.time_ms = record.time_ms

    def add_head(self, head: RecordHead, end: int) -> None:
        if not self.terms or head.term != self.last_term:
            self.terms.append((head.first_seq, head.term))
            self.first_term = self.terms[0][1]
        self.last_seqs.append(head.last_seq)
        self.ends.append(end)
        self.checksums.append(head.checksum)
        self.last_checksum, self.last_term = head.checksum, head.term

    def suffix_after(self, seq: int, term: int) -> Run:
        """Return the part of this run after `seq`, which must be the end of one of its records and have term `term`."""
        position = bisect_left(self.last_seqs, seq)
        end = self.ends[position]
        rest = Run(self.path, seq + 1, end, end, self.checksums[position], term, has_header=False)
        rest.last_seqs = self.last_seqs[position + 1 :]
        rest.ends = self.ends[position + 1 :]
        rest.checksums = self.checksums[position + 1 :]
        rest.last_checksum, rest.last_term, rest.commit_seq = self.last_checksum, self.last_term, self.commit_seq
        rows = zip(self.terms, [*self.terms[1:], (self.last_seq + 1, 0)], strict=True)
        rest.terms = [(max(row[0], seq + 1), row[1]) for row, following in rows if following[0] > seq + 1]
        return rest

    def sizes(self) -> Iterator[int]:
        """Return the size of each record in bytes."""
        return map(sub, self.ends, chain((self.start,), self.ends))

    def as_segment(self) -> Segment:
        """Return a plain Segment, which has only the fields that an open log needs."""
        segment = Segment(self.path, self.first_seq, self.start)
        segment.last_seqs, segment.ends = self.last_seqs, self.ends
        return segment

    @property
    def mark(self) -> RecordEnd:
        """The end of the run's last record."""
        return RecordEnd(self.last_seq, self.last_term, self.last_checksum)

    def checksum_at(self, seq: int) -> int | None:
        """Return the checksum of the record that ends at `seq`, or None if there is none."""
        position = bisect_left(self.last_seqs, seq)
        is_there = position < len(self.last_seqs) and self.last_seqs[position] == seq
        return self.checksums[position] if is_there else None

    def link(self, end: RecordEnd) -> Link:
        """Return how this run relates to a log that ends at `end`."""
        if self.first_seq <= end.seq:
            return Link.OVERLAPS
        is_next = self.first_seq == end.seq + 1
        if self.first_term < end.term or (is_next and self.prev_checksum != end.checksum):
            return Link.CONTRADICTS
        return Link.CONTINUES if is_next else Link.FOLLOWS


class SegmentRuns:
    """The result of reading one segment file: its runs in file order, and the problems between them by offset.

    `first_seq` comes from the file name. `header` is None if the header is corrupt or belongs to another log, and
    `header_end` is 0 if it is corrupt. `end` is the size of the file without trailing zeros.
    """

    __slots__ = ("end", "first_seq", "header", "header_end", "path", "problems", "runs")

    def __init__(self, path: Path, first_seq: int) -> None:
        self.path = path
        self.first_seq = first_seq
        self.end = 0
        self.header: SegmentHeader | None = None
        self.header_end = 0
        self.runs: list[Run] = []
        self.problems: dict[int, Problem] = {}

    def end_after(self, before: RecordEnd) -> RecordEnd | None:
        """Return the end of this segment if it is fully intact and continues from `before`, otherwise None."""
        return self.runs[0].mark if self.continues(before) and not self.problems else None

    def continues(self, before: RecordEnd) -> bool:
        header = self.header
        return header is not None and (header.first_seq - 1, header.prev_term, header.prev_checksum) == (
            before.seq,
            before.term,
            before.checksum,
        )


def read_runs(
    files: Files,
    path: Path,
    first_seq: int,
    high_seq: int,
    whose: tuple[str, str],
    progress: Callable[[int], None] | None = None,
    before: RecordEnd | None = None,
    on_record: Callable[[Record], None] | None = None,
) -> SegmentRuns:
    """Read one segment file without loading all of it into memory. `whose` is (cluster id, node id).

    After corrupt bytes, only records up to `high_seq`, the last seq before the next segment, are accepted. If the
    segment continues from `before`, `on_record` is called for each record up to the first problem.

    Raises OSError, or ForeignLogError for a newer file format.
    """
    found = SegmentRuns(path, first_seq)
    fd = files.open_read(path)
    try:
        window = Window(files, fd, written_size(files, fd), progress)
        if _read_header(found, window, whose):
            is_next = before is not None and found.continues(before)
            _read_records(found, window, high_seq, on_record if is_next else None)
        found.end = window.size
    finally:
        files.close(fd)
    return found


def _read_header(found: SegmentRuns, window: Window, whose: tuple[str, str]) -> bool:
    """Read the segment header. Return False if the file belongs to another log and its records must be ignored."""
    try:
        try:
            header, end = decode_header(window.head(HEADER_BYTES_MAX))
        except BadRecord:
            window.refuse_unreadable(0, max(window.announced(0), HEADER_BYTES))
            raise
    except BadRecord as bad:
        # A segment is renamed into place after its header is fsynced, so a bad header is never a torn write.
        found.problems[0] = Problem("segments", f"the segment header is corrupt: {bad.reason}")
        return True
    refuse_newer(found.path, header)
    found.header_end = end
    reason = why_header_is_wrong(header, *whose, found.first_seq)
    if reason is not None:
        found.problems[0] = Problem("segments", reason)
        return False
    found.header = header
    found.runs.append(Run(found.path, found.first_seq, 0, end, header.prev_checksum, header.prev_term, has_header=True))
    return True


def _read_records(
    found: SegmentRuns, window: Window, high_seq: int, on_record: Callable[[Record], None] | None
) -> None:
    run = found.runs[0] if found.runs else None
    offset = found.header_end
    last_seq, last_term, last_checksum = -1, 0, 0
    if run is not None:
        last_seq, last_term, last_checksum = run.last_seq, run.last_term, run.last_checksum
    low_seq = found.first_seq
    is_header_bad = run is None
    while offset < window.size:
        try:
            if is_header_bad:
                raise BadRecord("")
            record = window.record_at(offset)
        except BadRecord as bad:
            on_record = None
            kind = _kind(bad, window.announced(offset))
            place = window.find_after(offset, low_seq, high_seq)
            is_unwritten = place is not None and bad.may_be_torn and window.has_unwritten_sector(offset, place[0])
            found.problems.setdefault(offset, Problem("records", bad.reason, kind, bad.may_be_torn, is_unwritten))
            if place is None:
                return
            offset, record = place
            run, is_header_bad = None, False
        if (
            run is None
            or record.first_seq != last_seq + 1
            or record.prev_checksum != last_checksum
            or record.term < last_term
        ):
            on_record = None
            if run is not None:
                reason = why_not_next(record, last_seq, last_term, last_checksum) or ""
                found.problems.setdefault(offset, Problem("chain", reason))
            if low_seq <= record.first_seq and record.last_seq <= high_seq:
                run = _begin_run(found, record, offset)
            else:
                run = None  # The record belongs to another segment, so treat it as corrupt.
        offset += record.size
        if run is not None:
            run.add(record, offset)
            last_seq, last_term, last_checksum = record.last_seq, record.term, record.checksum
            if on_record is not None:
                _deliver(record, found.path, on_record)


def _deliver(record: Record, path: Path, on_record: Callable[[Record], None]) -> None:
    try:
        on_record(record)
    except InvariantError as error:  # The callback rejected a record, so the cause is in this file.
        raise ForeignLogError(
            f"{path} contains data that this version of kvnode does not support, in {record}: {error}. Nothing was "
            "changed. Use the version that wrote the file, or a later one."
        ) from error


def _kind(bad: BadRecord, announced: int) -> str:
    if bad.is_short:
        return "with an incomplete record"
    return "with a record whose checksum is wrong" if announced else "with garbage"


def _begin_run(found: SegmentRuns, record: Record, offset: int) -> Run:
    run = Run(found.path, record.first_seq, offset, offset, record.prev_checksum, record.term, has_header=False)
    found.runs.append(run)
    return run


def read_records(files: Files, runs: Sequence[Run], after_seq: int = 0) -> Iterator[Record]:
    """Yield the records of `runs` that end after a seq. Raises BadRecord or OSError."""
    for run in runs:
        skipped = bisect_right(run.last_seqs, after_seq)
        fd = files.open_read(run.path)
        try:
            window, offset, checksum = Window(files, fd, run.end), run.start, run.prev_checksum
            if skipped:
                offset, checksum = run.ends[skipped - 1], run.checksums[skipped - 1]
            while offset < run.end:
                record = window.record_at(offset)
                yield record
                offset, checksum = offset + record.size, record.checksum
            if checksum != run.last_checksum:
                raise BadRecord(f"{run.path} changed while it was being read")
        finally:
            files.close(fd)
