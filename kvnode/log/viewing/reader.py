"""Reading a log from outside: read-only, without the lock, live or stopped, past damage, in bounded memory.

    for item in Reader(look_at("data/A")):
        Found       a good record, and where it stands
        Fault       something that is not as it should be, in its place between the records
        Replaced    the log was cut while it was read: entries that were given before were replaced

Records are read one after the other as long as each continues the one before it. Where none does, a cut or a mended
segment may have changed what is just being read: so the directory is looked at afresh, and only what looks the same
then is a Fault. What can be read after it is for healing/runs.py to say, as at a start.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from kvnode.log.backup_format import HEAD_BYTES_MAX, Backup, trailer
from kvnode.log.damage import entries
from kvnode.log.files import REAL, Files
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, Record, decode, why_not_next
from kvnode.log.repair.runs import Problem, Run, SegmentRuns, read_runs
from kvnode.log.segment import read_header, refuse_newer, why_header_is_wrong, written_size
from kvnode.log.viewing.listing import Listing, look_at, read_mark
from kvnode.log.window import Window

PLACES_MAX = 4096
"""So many records a cut may go back before all is given anew."""


class Found(NamedTuple):
    """A good record."""

    record: Record
    path: Path
    offset: int


@dataclass(frozen=True, slots=True)
class Fault:
    """Something that is not as it should be: `size` bytes at `offset` of a file are no record of this log.

    Size 0: nothing stands there that should. `first_seq` to `last_seq` are the entries that are missing for it, both
    None for none, last_seq None where it is not known how many. `is_torn`: the end of a write that a crash interrupted
    or that goes on just now, above what is known to be durable; that is no damage.
    """

    path: Path
    offset: int
    size: int
    reason: str
    first_seq: int | None = None
    last_seq: int | None = None
    is_torn: bool = False

    def __str__(self) -> str:
        """One sentence without its full stop."""
        what = f"{self.path} at offset {self.offset}: {self.reason}"
        if self.first_seq is not None:
            what += f"; {entries(self.first_seq, self.last_seq)} can not be read"
        return what


class Replaced(NamedTuple):
    """The entries after `after_seq` that were given before no longer count; those given next do."""

    after_seq: int


Item = Found | Fault | Replaced


class _Place(NamedTuple):
    """Where a record stands, and what it ends with."""

    path: Path
    offset: int
    size: int
    end: RecordEnd


class Reader:
    """See the module. Iterate over it once; `read_on` then gives what has come since.

    Only records with an entry of from_seq … to_seq are given (both included, None: from or to the end), and faults
    that concern such entries. Segments that end before from_seq are not read. `end` is the last record passed.
    """

    def __init__(
        self, log: Listing, from_seq: int | None = None, to_seq: int | None = None, *, files: Files = REAL
    ) -> None:
        self.log = log
        self.end = RecordEnd()
        self._files = files
        self._from_seq = from_seq or 1
        self._to_seq = SEQ_MAX if to_seq is None else to_seq
        self._progress: Callable[[int], None] | None = None
        self._mark = log.mark
        # The last records that were read, to find out how far a cut went back.
        self._places: deque[_Place] = deque(maxlen=PLACES_MAX)
        self._doubted: object = None
        self._runs: SegmentRuns | None = None
        """Of the segment that was last found damaged: it may be so at many places."""
        self._begin()

    @property
    def bytes_to_read(self) -> int:
        """How large what lies ahead is."""
        return sum(segment.size for segment in self.log.segments[self._position :])

    def __iter__(self) -> Iterator[Item]:
        return self.read()

    def read(self, progress: Callable[[int], None] | None = None) -> Iterator[Item]:
        """Iterate, and tell `progress` of each number of bytes read, of `bytes_to_read` and what comes meanwhile."""
        self._progress = progress
        return self._read_backup(self.log.backup) if self.log.backup else self._read(self._to_seq)

    def read_on(self, mark: RecordEnd) -> Iterator[Item]:
        """What has become durable since the last call or iteration: the records up to `mark`, read just now."""
        self._mark = mark
        if mark.seq <= self.end.seq and mark != self.end:
            yield from self._look_again(mark.seq)
        yield from self._read(mark.seq)

    def _begin(self) -> None:
        """With the segment that has from_seq. What stands before it is known of the first of a whole log alone."""
        self._position = self.log.position_of(self._from_seq)
        self._offset: int | None = None
        """Where to read on in that segment; None: its header comes first."""
        first_seq = self.log.segments[self._position].first_seq
        self._is_chained = self.log.is_whole and self._position == 0
        """Whether `end` is known in full, rather than by its seq."""
        self.end = RecordEnd() if self._is_chained else RecordEnd(first_seq - 1)

    def _read(self, to_seq: int) -> Iterator[Item]:
        while self.end.seq < to_seq:
            is_all = yield from self._read_good(to_seq)
            if is_all:
                return
            doubt = self.end, self.log.segments[self._position].path, self._offset
            if doubt == self._doubted:
                yield from self._pass_by()
            else:
                self._doubted = doubt
                yield from self._look_again(to_seq)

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
        """The records that continue what was read. True when that is all there is, False when something is wrong."""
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
            window = Window(self._files, fd, written_size(self._files, fd), self._progress)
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
        """Where the header ends. Raises BadRecord unless it is this log's and continues what was read before."""
        segment = self.log.segments[self._position]
        header, start = read_header(self._files, fd)
        refuse_newer(segment.path, header)
        before = RecordEnd(header.first_seq - 1, header.prev_term, header.prev_checksum)
        is_next = before == self.end if self._is_chained else before.seq == self.end.seq
        if not is_next or why_header_is_wrong(header, *self.log.whose, segment.first_seq):
            raise BadRecord("it belongs elsewhere")
        self.end, self._is_chained = before, True
        return start

    def _look_again(self, to_seq: int) -> Iterator[Replaced]:
        """See what is there now. Where the log was cut, go back to the last record that still stands."""
        is_cut = False
        while self._places and not self._stands(self._places[-1], to_seq):
            self._places.pop()
            is_cut = True
        seen, self.log = self.log, look_at(self.log.path, self._files)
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

    def _stands(self, place: _Place, to_seq: int) -> bool:
        """Whether the record is still where it was read, and was not cut off since."""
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

    def _pass_by(self) -> Iterator[Fault]:
        """Say what is wrong here, if it concerns an entry that is wanted, and go on after it."""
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
        elif is_foreign:  # what is missing for it, the next segment or the mark will tell
            end, size = self.end, found.end
        else:
            end, size = RecordEnd(high_seq, self.end.term) if following else self._mark or self.end, found.end - offset
        first_seq, last_seq = (self.end.seq + 1, end.seq) if end.seq > self.end.seq else (None, None)
        is_known = run is not None or following or is_torn or is_foreign or problem.check == "chain"
        if last_seq is None and not is_known:
            first_seq = self.end.seq + 1  # and nobody knows how many
        if (last_seq or (SEQ_MAX if first_seq else self.end.seq + 1)) >= self._from_seq:
            yield Fault(segment.path, offset, size, problem.reason, first_seq, last_seq, is_torn)
        if end.seq > self.end.seq or run is not None:
            self.end, self._is_chained = end, run is not None
        self._offset = found.end if run is None else run.start

    def _problem(self, found: SegmentRuns, run: Run | None) -> Problem:
        """What is wrong at the place where reading goes on."""
        problem = found.problems.get(self._offset or 0)
        if problem is not None:
            return problem
        if self._offset is not None:
            reason = f"the log ends here, though it was durable up to seq {self._mark.seq if self._mark else 0}"
        elif run is not found.runs[0]:
            reason = "the segment before it holds the same entries"
        elif run.first_seq > self.end.seq + 1:
            reason = "the records before this segment are gone"
        else:
            reason = "the segment does not continue the one before it"
        return Problem("segments", reason)

    def _may_be_torn(self, problem: Problem, run: Run | None, *, is_last: bool) -> bool:
        """As repair/layout.py has it. Without the mark it is not known what was durable: then only the end of all may
        be torn."""
        if self._mark is None:
            return run is None and is_last
        was_whole = not is_last if run is None else run.commit_seq > self.end.seq and not problem.is_unwritten
        return self.end.seq >= self._mark.seq and not was_whole


def _after(end: RecordEnd, run: Run) -> Run | None:
    """What of a run comes after a log that ends so: it may begin with records that were read already."""
    if run.first_seq > end.seq:
        return run
    is_same = run.last_seq > end.seq and run.checksum_at(end.seq) == end.checksum
    return run.without_front(end.seq, end.term) if is_same else None


def find_last_seq(log: Listing, files: Files = REAL) -> int:
    """The last durable seq of a log: by its mark, or where there is none by its last segment."""
    if log.mark is not None:
        return log.mark.seq
    reader = Reader(log, log.segments[-1].first_seq, files=files)
    deque(reader, maxlen=0)
    return reader.end.seq


def follow(reader: Reader, wait: Callable[[], None], to_seq: int | None = None) -> Iterator[Item]:
    """The items of a log up to `to_seq`, without end where that is None, as they become durable; `wait` is called when
    all has been given. Raises LogError when the directory has gone.

    The mark is written after the fsync of the records that it speaks of, and lowered before a cut. So a look that finds
    nothing new costs one read of a small file.
    """
    while to_seq is None or reader.end.seq < to_seq:
        mark = read_mark(reader.log.path)
        if mark is None:
            look_at(reader.log.path)  # it may be half written just now, or missing until the next start
        else:
            yield from reader.read_on(mark)
        wait()
