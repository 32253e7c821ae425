"""What can be read of one segment file, damaged or not: runs of records that follow each other and chain.

A good file is one run that begins with its header. After bad bytes the next record that verifies and has a seq of this
segment begins a new run, and so does a record that verifies but does not continue the one before it. Which runs belong
to the log is decided where all of them are known: layout.py.

This is how a log is read at start, too: as long as nothing is wrong, its records are handed on as they come.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator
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
    """How a run stands to what comes before it: it goes on there, it has later seqs, it cannot be true together with
    it, or it has seqs that are there already."""

    CONTINUES = "continues"
    FOLLOWS = "follows"
    CONTRADICTS = "contradicts"
    OVERLAPS = "overlaps"


@dataclass(frozen=True, slots=True)
class Problem:
    """Why no good record begins at a place. `check` names the check of `verify` that fails. `kind`: what a log that
    ends there ends with.

    `may_be_torn`: a write that a crash interrupted can look like this; `is_unwritten`: also with good records after it,
    for a sector between holds what was there before.
    """

    check: str
    reason: str
    kind: str = "with a record that belongs elsewhere"
    may_be_torn: bool = False
    is_unwritten: bool = False


class Run(Segment):
    """Good records side by side, each continuing the one before; with the segment's header where that stands before.

    `begin` is where the first of them begins, the header included. `first_term` is the term of the first record. A
    header alone is a run too, one of no records: its `first_term` is what it says of the record before it.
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
        """(first seq, term) of each row of records of one term."""

    def add(self, record: Record, end: int) -> None:
        self.add_head(record, end)
        if record.commit_seq > self.commit_seq:
            self.commit_seq = record.commit_seq
        self.time_ms = record.time_ms

    def add_head(self, head: RecordHead, end: int) -> None:
        if not self.terms or head.term != self.last_term:
            self.terms.append((head.first_seq, head.term))
            self.first_term = self.terms[0][1]
        self.last_seqs.append(head.last_seq)
        self.ends.append(end)
        self.checksums.append(head.checksum)
        self.last_checksum, self.last_term = head.checksum, head.term

    def without_front(self, seq: int, term: int) -> Run:
        """The records after `seq`, which ends one of this run, of that term."""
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
        """Of the records, in bytes."""
        return map(sub, self.ends, chain((self.start,), self.ends))

    def as_segment(self) -> Segment:
        """What an open log has to know of it."""
        segment = Segment(self.path, self.first_seq, self.start)
        segment.last_seqs, segment.ends = self.last_seqs, self.ends
        return segment

    @property
    def mark(self) -> RecordEnd:
        """Its end."""
        return RecordEnd(self.last_seq, self.last_term, self.last_checksum)

    def checksum_at(self, seq: int) -> int | None:
        """The checksum of the record that ends at `seq`."""
        position = bisect_left(self.last_seqs, seq)
        is_there = position < len(self.last_seqs) and self.last_seqs[position] == seq
        return self.checksums[position] if is_there else None

    def link(self, end: RecordEnd) -> Link:
        """How this run stands to a log that ends so."""
        if self.first_seq <= end.seq:
            return Link.OVERLAPS
        is_next = self.first_seq == end.seq + 1
        if self.first_term < end.term or (is_next and self.prev_checksum != end.checksum):
            return Link.CONTRADICTS
        return Link.CONTINUES if is_next else Link.FOLLOWS


class SegmentRuns:
    """One segment file: its runs in the order of the file, and why there is nothing good at the places between.

    `first_seq`: by its name. `header`: None when it cannot be read or is not this log's; `header_end`: 0 when it cannot
    be read. `end`: the file's size, zeros at its end apart.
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
        """The end of a log that ended at `before` and goes on here, if all of this segment is good."""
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
    """Read the segment file named by `first_seq`, in bounded memory; `whose`: (cluster id, node id).

    Behind bad bytes only records of entries up to `high_seq`, which come before the next segment's name, are looked
    for. `on_record` is given those that continue a log that ends at `before`, up to the first bad place. Raises
    OSError, and ForeignLogError for a later format.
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
    """False when the file is not a part of this log: what else is in it is not looked at."""
    try:
        try:
            header, end = decode_header(window.head(HEADER_BYTES_MAX))
        except BadRecord:
            window.refuse_unreadable(0, max(window.announced(0), HEADER_BYTES))
            raise
    except BadRecord as bad:
        # A segment gets its name after its header was fsynced: no crash leaves a bad one.
        found.problems[0] = Problem("segments", f"the segment's header can not be read: {bad.reason}")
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
            is_unwritten = place is not None and bad.may_be_torn and window.has_old_sector(offset, place[0])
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
                run = None  # a record of somewhere else: as bad as if it did not verify
        offset += record.size
        if run is not None:
            run.add(record, offset)
            last_seq, last_term, last_checksum = record.last_seq, record.term, record.checksum
            if on_record is not None:
                _hand_on(record, found.path, on_record)


def _hand_on(record: Record, path: Path, on_record: Callable[[Record], None]) -> None:
    try:
        on_record(record)
    except InvariantError as error:  # of who takes the records: what is wrong with them came from this file
        raise ForeignLogError(
            f"{path} holds what this program can not take, in {record}: {error}. Nothing was changed. Use the version "
            "of kvnode that wrote it, or a later one."
        ) from error


def _kind(bad: BadRecord, announced: int) -> str:
    if bad.is_short:
        return "within a record"
    return "with a record with a wrong checksum" if announced else "with garbage"


def _begin_run(found: SegmentRuns, record: Record, offset: int) -> Run:
    run = Run(found.path, record.first_seq, offset, offset, record.prev_checksum, record.term, has_header=False)
    found.runs.append(run)
    return run
