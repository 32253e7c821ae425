"""Reads the log of a running or stopped node without locking it. Continues past corruption and uses bounded memory.

    for item in Reader(list_log("data/A")):
        ...

Each item is a valid record (`Found`), a corrupt or missing range between records (`Fault`), or a notice that a
concurrent truncation removed records that were already yielded (`Replaced`).

Records are read in order as long as each one continues the previous one. If one does not, a concurrent truncation or
repair may have changed the file. The reader therefore lists the directory again, and reports a `Fault` only if it fails
at the same position twice. It then uses repair/runs.py to find the next readable record, as recovery does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvnode.log.backup_format import HEAD_BYTES_MAX, Backup, trailer
from kvnode.log.damage import entries
from kvnode.log.files import REAL, Files
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record, decode, why_not_next
from kvnode.log.repair.runs import Problem, Run, SegmentRuns, read_runs
from kvnode.log.segment import read_header, refuse_newer, why_header_is_wrong, written_size
from kvnode.log.viewing.large_record import read_large_record
from kvnode.log.viewing.listing import Listing, list_log, read_mark
from kvnode.log.window import Window

PLACES_MAX = 4096
"""How many record positions the reader remembers. If a truncation removes all of them, the reader starts over."""


class Found(NamedTuple):
    """A valid record and its location."""

    record: Record
    path: Path
    offset: int


@dataclass(frozen=True, slots=True)
class Fault:
    """A corrupt or missing range: the `size` bytes at `offset` in `path` are not records of this log.

    A `size` of 0 means that expected data is missing. `first_seq` to `last_seq` are the unreadable entries. Both are
    None if no entries are affected, and only `last_seq` is None if their number is unknown.

    `is_torn` marks an interrupted or in-flight write above the durable marker, which is not corruption.
    """

    path: Path
    offset: int
    size: int
    reason: str
    first_seq: int | None = None
    last_seq: int | None = None
    is_torn: bool = False

    def __str__(self) -> str:
        """Describe the fault in one sentence, without a final period."""
        what = f"{self.path} at offset {self.offset}: {self.reason}"
        if self.first_seq is not None:
            what += f"; {entries(self.first_seq, self.last_seq)} cannot be read"
        return what


class Replaced(NamedTuple):
    """The entries after `after_seq` that were already yielded have been truncated. The next items replace them."""

    after_seq: int


Item = Found | Fault | Replaced


class _Place(NamedTuple):
    """The location of a record, and its last seq, term and checksum."""

    path: Path
    offset: int
    size: int
    end: RecordEnd


class Reader:
    """An iterator over a log's records and faults. Iterate once, then call `read_on` to get newer records.

    It yields only the records and faults that overlap `from_seq` to `to_seq`, inclusive. None means no bound. Segments
    that end before `from_seq` are not read. `end` identifies the last record that the reader has passed.

    If `streams` is set, the large records of a segment are not held in memory (large_record.py).
    """

    def __init__(
        self,
        log: Listing,
        from_seq: int | None = None,
        to_seq: int | None = None,
        *,
        files: Files = REAL,
        streams: bool = False,
    ) -> None:
        self.log = log
        self.end = RecordEnd()
        self._files = files
        self._streams = streams
        self._from_seq = from_seq or 1
        self._to_seq = SEQ_MAX if to_seq is None else to_seq
        self._progress: Callable[[int], None] | None = None
        self._mark = log.mark
        # The most recently read records, used to find out how far back a truncation went.
        self._places: deque[_Place] = deque(maxlen=PLACES_MAX)
        self._last_failed_position: object = None
        self._runs: SegmentRuns | None = None
        """The scan of the last corrupt segment. It is cached because one segment may have many corrupt ranges."""
        self._begin()

    @property
    def bytes_to_read(self) -> int:
        """The total size of the current segment and all later ones."""
        return sum(segment.size for segment in self.log.segments[self._position :])

    def __iter__(self) -> Iterator[Item]:
        return self.read()

    def read(self, progress: Callable[[int], None] | None = None) -> Iterator[Item]:
        """Iterate over the log, calling `progress` with the number of bytes of each read.

        The total can exceed `bytes_to_read` if the log grows in the meantime.
        """
        self._progress = progress
        return self._read_backup(self.log.backup) if self.log.backup else self._read(self._to_seq)

    def read_on(self, mark: RecordEnd) -> Iterator[Item]:
        """Yield the items that became durable since the last read. `mark` is a freshly read durable marker."""
        self._mark = mark
        if mark.seq <= self.end.seq and mark != self.end:
            yield from self._refresh_listing(mark.seq)
        yield from self._read(mark.seq)

    def _begin(self) -> None:
        """Move to the segment that holds `from_seq`.

        The preceding term and checksum are known in advance only for the first segment of a log without checkpoints.
        """
        self._position = self.log.position_of(self._from_seq)
        self._offset: int | None = None
        """The next offset to read in the current segment, or None if its header has not been read yet."""
        first_seq = self.log.segments[self._position].first_seq
        self._is_chained = self.log.is_whole and self._position == 0
        """Whether the term and checksum in `end` are known, and not only its seq."""
        self.end = RecordEnd() if self._is_chained else RecordEnd(first_seq - 1)

    def _read(self, to_seq: int) -> Iterator[Item]:
        while self.end.seq < to_seq:
            is_all = yield from self._read_good(to_seq)
            if is_all:
                return
            doubt = self.end, self.log.segments[self._position].path, self._offset
            if doubt == self._last_failed_position:
                yield from self._skip_fault()
            else:
                self._last_failed_position = doubt
                yield from self._refresh_listing(to_seq)

    def _read_backup(self, backup: Backup) -> Iterator[Item]:
        """Read the records between a backup's checkpoint and its trailer, skipping over corrupt ranges."""
        self.end = backup.state.end
        files, path, offset = self._files, self.log.path, backup.start + backup.state.size
        fd = files.open_read(path)
        try:
            window = Window(files, fd, files.size(fd), self._progress)
            while backup.has_log and self.end.seq < self._to_seq:
                end, left = self.end, window.size - offset
                if left <= HEAD_BYTES_MAX and files.pread(fd, left, offset) == trailer(end):
                    return
                try:
                    record = window.record_at(offset)
                    reason = why_not_next(record, end.seq, end.term, end.checksum)
                except BadRecord as bad:
                    reason = bad.reason if left else "the file is truncated"
                if reason is not None:
                    following = window.find(offset, end.seq + 1, SEQ_MAX)
                    if following is None:
                        yield Fault(path, offset, left, reason, end.seq + 1)
                        return
                    start, record = following
                    missing = (end.seq + 1, record.first_seq - 1) if record.first_seq > end.seq + 1 else (None, None)
                    if record.first_seq > self._from_seq or missing[0] is None:
                        yield Fault(path, offset, start - offset, reason, *missing)
                    offset = start
                self.end = RecordEnd(record.last_seq, record.term, record.checksum)
                if record.last_seq >= self._from_seq and record.first_seq <= self._to_seq:
                    yield Found(record, path, offset)
                offset += record.size
        finally:
            files.close(fd)

    def _read_good(self, to_seq: int) -> Generator[Found, None, bool]:
        """Yield records while each continues the previous one. Return True at the end, or False at a problem."""
        while (yield from self._read_segment(to_seq)):
            if self.end.seq >= to_seq:
                return True
            if self._position + 1 == len(self.log.segments):
                return self._mark is None or self._mark.seq <= self.end.seq
            self._position += 1
            self._offset = None
        return False

    def _read_segment(self, to_seq: int) -> Generator[Found, None, bool]:
        path = self.log.segments[self._position].path
        try:
            fd = self._files.open_read(path)
        except FileNotFoundError:
            return False
        try:
            if self._offset is None:
                self._offset = self._enter(fd)
            offset = self._offset
            read_large = partial(read_large_record, self._files, fd, self._progress) if self._streams else None
            window = Window(self._files, fd, written_size(self._files, fd), self._progress, read_large=read_large)
            while offset < window.size and self.end.seq < to_seq:
                record = window.record_at(offset)
                if why_not_next(record, self.end.seq, self.end.term, self.end.checksum):
                    return False
                self.end = RecordEnd(record.last_seq, record.term, record.checksum)
                self._places.append(_Place(path, offset, record.size, self.end))
                offset = self._offset = offset + record.size
                if record.last_seq >= self._from_seq:
                    yield Found(record, path, offset - record.size)
            return offset <= window.size
        except (BadRecord, OSError):
            return False
        finally:
            self._files.close(fd)

    def _enter(self, fd: int) -> int:
        """Return the offset after the segment header. Raises BadRecord unless the segment continues this log."""
        segment = self.log.segments[self._position]
        header, start = read_header(self._files, fd)
        refuse_newer(segment.path, header)
        before = RecordEnd(header.first_seq - 1, header.prev_term, header.prev_checksum)
        is_next = before == self.end if self._is_chained else before.seq == self.end.seq
        if not is_next or why_header_is_wrong(header, *self.log.whose, segment.first_seq):
            raise BadRecord("the segment does not continue this log")
        self.end, self._is_chained = before, True
        return start

    def _refresh_listing(self, to_seq: int) -> Iterator[Replaced]:
        """List the directory again. If the log was truncated, go back to the last record that is still present."""
        is_cut = False
        while self._places and not self._is_still_present(self._places[-1], to_seq):
            self._places.pop()
            is_cut = True
        seen, self.log = self.log, list_log(self.log.path, self._files)
        self._mark = self.log.mark
        if is_cut or [segment.path for segment in seen.segments] != [segment.path for segment in self.log.segments]:
            self._go_back()
        if is_cut:
            yield Replaced(max(self.end.seq, self._from_seq - 1))

    def _go_back(self) -> None:
        if not self._places:
            self._begin()
            return
        last = self._places[-1]
        self._position, self._offset = self.log.position_of(last.end.seq), last.offset + last.size
        self.end, self._is_chained = last.end, True

    def _is_still_present(self, place: _Place, to_seq: int) -> bool:
        """Whether a record that was read earlier is still at the same location and does not end after `to_seq`."""
        if place.end.seq > to_seq:
            return False
        try:
            fd = self._files.open_read(place.path)
            try:
                return decode(self._files.pread(fd, place.size, place.offset)).checksum == place.end.checksum
            finally:
                self._files.close(fd)
        except (OSError, BadRecord):
            return False

    def _skip_fault(self) -> Iterator[Fault]:
        """Skip the fault at the current position, and yield it if it affects the requested range."""
        segment, *following = self.log.segments[self._position : self._position + 2]
        high_seq = following[0].first_seq - 1 if following else SEQ_MAX
        found = self._runs
        if found is None or found.path != segment.path or self._offset not in found.problems:
            found = self._runs = read_runs(self._files, segment.path, segment.first_seq, high_seq, self.log.whose)
        offset = self._offset or 0
        later = (_after(self.end, run) for run in found.runs if run.begin >= offset)
        run = next(filter(None, later), None)
        is_foreign = self._offset is None and found.header is None and found.header_end > 0
        problem = self._problem(found, run)
        is_torn = problem.may_be_torn and self._may_be_torn(problem, run, is_last=not following)
        if run is not None:
            end, size = RecordEnd(run.first_seq - 1, run.first_term, run.prev_checksum), run.begin - offset
        elif is_foreign:  # The next segment or the marker will show which entries are missing.
            end, size = self.end, found.end
        else:
            end, size = RecordEnd(high_seq, self.end.term) if following else self._mark or self.end, found.end - offset
        first_seq, last_seq = (self.end.seq + 1, end.seq) if end.seq > self.end.seq else (None, None)
        is_known = run is not None or following or is_torn or is_foreign or problem.check == "chain"
        if last_seq is None and not is_known:
            first_seq = self.end.seq + 1  # The number of missing entries is unknown.
        if (last_seq or (SEQ_MAX if first_seq else self.end.seq + 1)) >= self._from_seq:
            yield Fault(segment.path, offset, size, problem.reason, first_seq, last_seq, is_torn)
        if end.seq > self.end.seq or run is not None:
            self.end, self._is_chained = end, run is not None
        self._offset = found.end if run is None else run.start

    def _problem(self, found: SegmentRuns, run: Run | None) -> Problem:
        """Return the problem at the current read position."""
        problem = found.problems.get(self._offset or 0)
        if problem is not None:
            return problem
        if self._offset is not None:
            reason = f"the log ends here, but it was durable up to seq {self._mark.seq if self._mark else 0}"
        elif run is not found.runs[0]:
            reason = "the segment overlaps the previous segment"
        elif run.first_seq > self.end.seq + 1:
            reason = "the records before this segment are missing"
        else:
            reason = "the segment does not chain to the previous segment"
        return Problem("segments", reason)

    def _may_be_torn(self, problem: Problem, run: Run | None, *, is_last: bool) -> bool:
        """Whether the problem may be a torn write, by the rules of repair/layout.py.

        Without a marker it is unknown which records were durable, so only the very end of the log can count as torn.
        """
        if self._mark is None:
            return run is None and is_last
        was_whole = not is_last if run is None else run.commit_seq > self.end.seq and not problem.is_unwritten
        return self.end.seq >= self._mark.seq and not was_whole


def _after(end: RecordEnd, run: Run) -> Run | None:
    """Return the part of `run` after `end`, or None. The run may start with records that were already read."""
    if run.first_seq > end.seq:
        return run
    is_same = run.last_seq > end.seq and run.checksum_at(end.seq) == end.checksum
    return run.suffix_after(end.seq, end.term) if is_same else None


def find_last_seq(log: Listing, files: Files = REAL) -> int:
    """Return a log's last durable seq from its marker, or by reading the last segment if there is no marker."""
    if log.mark is not None:
        return log.mark.seq
    reader = Reader(log, log.segments[-1].first_seq, files=files)
    deque(reader, maxlen=0)
    return reader.end.seq


def follow(reader: Reader, wait: Callable[[], None], to_seq: int | None = None) -> Iterator[Item]:
    """Yield a log's items as they become durable, up to `to_seq`, or forever if that is None.

    `wait` is called each time the reader has caught up. Raises LogError if the directory is deleted.

    The marker is written after its records are fsynced and is lowered before a truncation. Polling it is therefore
    enough, and a poll that finds nothing new costs one read of a small file.
    """
    while to_seq is None or reader.end.seq < to_seq:
        mark = read_mark(reader.log.path)
        if mark is None:
            list_log(reader.log.path)  # Raises if the log is gone. Otherwise the marker is mid-write or missing.
        else:
            yield from reader.read_on(mark)
        wait()
