"""The write-ahead log of one node, open for writing. recovery.open_log makes it.

All calls block, and all but `read` and `scrub` come from one thread, the writer. On return the thing is durable: the
process may be killed and the machine lose power.

    append       records go to the end of the last segment: one write, one fdatasync for all of them; then the mark is
                 written. Small records go where zeros have been written before: an fsync that need not tell the file
                 system of a new size or of new blocks takes half as long. A full segment is sealed first: what is left
                 of the zeros cut off and fsynced, mark fsynced, new segment made under a temporary name, fsynced,
                 renamed, directory fsynced
    seal, compactthe next segment is begun; segments at the front are removed, as stored.py says
    cut          what goes is copied, the mark is lowered and fsynced, then the end is cut off as discard.py says
    save_…       the new file is written under a temporary name, fsynced, renamed, directory fsynced
    set_aside    the right to vote is taken away, as save_identity does it; then a cut
    heal         each segment concerned is written anew, as draft.py says

Where there is no room (NoSpaceError), what the call had begun is taken back: the same call can be made again, or any
other. Every other failed write, and every failed fsync, is final (DiskError): each later call raises the same. What
the failed call left in the file is above the mark, and the next start looks at it with fresh eyes.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from kvnode.invariant import InvariantError, invariant
from kvnode.log import hard_state as hard_states
from kvnode.log import identity as identities
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs
from kvnode.log.directory import segment_paths
from kvnode.log.discard import Cut, copy_end, move_segments
from kvnode.log.errors import NoSpaceError
from kvnode.log.files import Files, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity, encode_identity
from kvnode.log.mark import BEGINNING, RecordEnd, encode_mark
from kvnode.log.operations import Operations
from kvnode.log.record import (
    HEADER_BYTES,
    PAYLOAD_BYTES_MAX,
    Record,
    encode_header,
    why_not_next,
)
from kvnode.log.repair.draft import write_anew
from kvnode.log.repair.scrub import place_header, place_records
from kvnode.log.reserve import Reserve
from kvnode.log.segment import Segment, header_after, segment_name
from kvnode.log.stored import StoredLog
from kvnode.log.timed_files import Counters, WatchedFiles

LAID_OUT_RECORDS_MIN: Final = 16
"""So many writes like the present one must find room in the zeros that it has to wait for."""


@dataclass(frozen=True, slots=True)
class LogOptions:
    """`segment_bytes`: a segment that would grow beyond it is sealed. `record_bytes_max`: none larger is written.

    `reserve_bytes`: the size of the reserve, 0 for none. `fsync_warn_ms`: an fsync that takes longer is slow.
    `lay_out_bytes`: how many zeros are written ahead of the records at a time, 0 for none.
    """

    segment_bytes: int = 64 * 1024 * 1024
    record_bytes_max: int = HEADER_BYTES + PAYLOAD_BYTES_MAX
    reserve_bytes: int = 1024 * 1024
    fsync_warn_ms: int = 1_000
    lay_out_bytes: int = 1024 * 1024


class WriteAheadLog(StoredLog):
    """See the module. `last_seq`, `last_term`, `last_checksum` describe the last durable record."""

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        hard_state: HardState,
        mark: RecordEnd,
        segments: list[Segment],
        *,
        base: RecordEnd = BEGINNING,
        files: Files,
        options: LogOptions,
        lock_fd: int,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """`mark`: the log's end, and the content of the mark file. `segments`: at least one, the first after `base`."""
        self.counters = Counters()
        files = WatchedFiles(files, self.counters, options.fsync_warn_ms, clock)
        super().__init__(directory, identity, files, segments, base)
        self.hard_state = hard_state
        self._options = options
        self._lock_fd = lock_fd
        self._reserve = Reserve(files, directory, options.reserve_bytes)
        self._mark = mark
        self._mark_is_written = True
        self._mark_is_synced = True
        self.operations = Operations(directory)
        self._fd = files.open_write(segments[-1].path)
        # What follows the last record in its file, up to here, is zeros, and has been on the disk.
        self._laid_out_to = files.size(self._fd)
        self._mark_fd = files.open_write(directory / "mark")

    def __repr__(self) -> str:
        state = "closed" if self.operations.is_closed else "failed" if self.operations.failure else "open"
        return f"log of {self.identity.node_id} {state} last={self.last_seq}@{self.last_term} {self._segments[-1]!r}"

    @property
    def last_seq(self) -> int:
        return self._mark.seq

    @property
    def last_term(self) -> int:
        return self._mark.term

    @property
    def last_checksum(self) -> int:
        return self._mark.checksum

    def append(self, records: Sequence[Record]) -> None:
        """Make records durable that continue the log: all with one write and one fdatasync."""
        if not records:
            return
        with self.operations("append to the log"):
            self._check_append(records)
            data = records[0].raw if len(records) == 1 else b"".join([record.raw for record in records])
            if self._segments[-1].last_seqs and self._segments[-1].end + len(data) > self._options.segment_bytes:
                self._roll()
            segment = self._segments[-1]
            start = segment.end
            end = start + len(data)
            try:
                self.files.pwrite(self._fd, data, start)
            except NoSpaceError:
                self._trim(start)
                raise
            if end > self._laid_out_to:
                self._lay_out(end, len(data))
            self.files.fdatasync(self._fd)
            self._publish(segment, records)
            last = records[-1]
            mark = RecordEnd(last.last_seq, last.term, last.checksum)
            try:
                self._write_mark(mark)
            except NoSpaceError:
                self._owe_mark(mark)  # the records are durable all the same
        self.counters.appends += 1
        self.counters.records += len(records)
        self.counters.bytes_written += len(data)

    def cut(self, after_seq: int, reason: str = "the records were replaced by a later term's") -> Cut | None:
        """Durably remove every record after `after_seq`, which ends one or is the base; None if there is none."""
        with self.operations("cut the log"):
            invariant(after_seq <= self.last_seq, f"can not cut after seq {after_seq}, the log ends at {self.last_seq}")
            if after_seq == self.last_seq:
                return None
            kept = self._segment_to_follow(after_seq)
            offset = kept.offset_after(after_seq)
            size = kept.end - offset
            end, end_of_kept = self._mark, self._read_mark_at(after_seq)
            header = header_after(end_of_kept, self.identity)
            copies = [copy_end(self.files, kept.path, offset, kept.end, header)] if size else []
            try:
                self._write_mark(end_of_kept)
                self._sync_mark()
                with self._forgetting(kept, after_seq) as removed:
                    moved, moved_size = move_segments(self.files, [segment.path for segment in removed])
            except NoSpaceError:
                self._owe_mark(end)
                for copy in copies:
                    self.files.unlink(copy)
                raise
            self._reopen(kept)
            self._trim(offset)
        return Cut(kept.path, offset, size + moved_size, after_seq + 1, reason, (*copies, *moved))

    def set_aside(self, after_seq: int, reason: str) -> Cut | None:
        """Durably take the right to vote away, then cut, also what checkpoints hold of it. `reason`: one sentence; that
        of an earlier time stays.

        Where there is no room for the cut, the right is gone already when NoSpaceError is raised.
        """
        self.save_identity(replace(self.identity, may_vote=False, set_aside=self.identity.set_aside or reason))
        with self.operations("remove checkpoints"):
            for seq in reversed(checkpoint_seqs(self.files, self.directory)):
                if seq > after_seq:
                    self.files.unlink(checkpoint_path(self.directory, seq))
                    self.files.fsync_dir(self.directory / CHECKPOINTS)
        return self.cut(after_seq, reason) if after_seq >= self.base.seq else self._begin_anew(reason)

    def _begin_anew(self, reason: str) -> Cut:
        """The logs part before this one begins: nothing of it stays. What a crash leaves is healed as damage."""
        with self.operations("begin the log anew"):
            paths = [path for _, path in segment_paths(self.files, self.directory)]
            first = self._segments[0]
            self._write_mark(BEGINNING)
            self._sync_mark()
            moved, size = move_segments(self.files, paths)
            header = encode_header(header_after(BEGINNING, self.identity))
            segment = Segment(self.directory / segment_name(1), 1, len(header))
            replace_durably(self.files, segment.path, header)
            self._reopen(segment)
            with self._guard:
                self._segments[:] = [segment]
                self._generation += 1
                self.base = BEGINNING
        return Cut(first.path, 0, size, first.first_seq, reason, tuple(moved))

    def seal(self) -> None:
        """Let the next record begin a segment: what a checkpoint covers can then go as a whole."""
        with self.operations("seal a segment"):
            if self._segments[-1].last_seqs:
                self._roll()

    def compact(
        self, verified: Sequence[int], retain_bytes: int, bytes_to_free: int = 0, given_seq: int = 0
    ) -> RecordEnd:
        """Let go what checkpoints have made dispensable, as StoredLog says. Returns what now stands before the log."""
        with self.operations("shorten the log"):
            self._forget_front(verified, retain_bytes, bytes_to_free, given_seq)
        return self.base

    def heal(self, before: RecordEnd, to_seq: int, data: bytes) -> None:
        """Write the records (before.seq, to_seq] anew: `data` is what they were, as the caller has seen by checksums
        that it remembers. With to_seq == before.seq and no data it is the header of the segment that begins there.

        Raises DoesNotFit when the log has no records of this size there. Then nothing has changed.
        """
        with self.operations("heal the log"):
            with self._guard:
                if to_seq == before.seq:
                    patches = [place_header(self._segments, before, self.identity)]
                else:
                    patches = place_records(self._segments, before.seq, to_seq, data)
            for segment, offset, part in patches:
                write_anew(self.files, segment.path, segment.end, offset, part)
                if segment is self._segments[-1]:
                    self._reopen(segment)
                with self._guard:
                    self._generation += 1

    def save_hard_state(self, term: int, vote: str | None) -> None:
        """Make term and vote durable; before any message that depends on them, and before records of that term."""
        with self.operations("save the ballot"):
            invariant(
                term > self.hard_state.term or (term == self.hard_state.term and self.hard_state.vote in (None, vote)),
                f"ballot {self.hard_state} can not become term {term}, vote {vote}",
            )
            hard_state = HardState(term, vote)
            replace_durably(self.files, self.directory / hard_states.NAME, encode_hard_state(hard_state))
            self.hard_state = hard_state

    def save_identity(self, identity: Identity) -> None:
        """Make the right to vote and the origin durable. The rest of an identity never changes."""
        identities.refuse_foreign(self.directory, self.identity, identity)
        with self.operations("save the identity"):
            replace_durably(self.files, self.directory / identities.NAME, encode_identity(identity))
            self.identity = identity

    def release_reserve(self) -> bool:
        """Free the room that is kept for ballots. False: there was none to free."""
        with self.operations("release the reserve"):
            return self._reserve.release()

    def refill_reserve(self) -> bool:
        """Keep room for ballots. False: there is none. Cheap when it is kept already."""
        with self.operations("refill the reserve"):
            return self._reserve.refill()

    def idle(self) -> None:
        """The log has fallen idle: make the mark durable. Cheap when it is already."""
        if not self._mark_is_synced:
            with self.operations("sync the mark"):
                self._sync_mark()

    def close(self) -> None:
        """Make the mark durable, cut off the zeros that are left, if the disk works, and give up the lock. A second
        close does nothing."""
        if self.operations.is_closed:
            return
        try:
            if self.operations.failure is None:
                with suppress(NoSpaceError):  # a mark that is too low is no fault
                    self.idle()
                if self._laid_out_to > self._segments[-1].end:
                    with self.operations("cut off the zeros"):
                        self._trim(self._segments[-1].end)
        finally:
            self.operations.is_closed = True
            for fd in (self._fd, self._mark_fd):
                self.files.close(fd)
            self.files.unlock(self._lock_fd)

    def _check_append(self, records: Sequence[Record]) -> None:
        last_seq, last_term, last_checksum = self._mark.seq, self._mark.term, self._mark.checksum
        for record in records:
            reason = why_not_next(record, last_seq, last_term, last_checksum)
            if reason is not None:
                raise InvariantError(f"append to the log: {reason}")
            last_seq, last_term, last_checksum = record.last_seq, record.term, record.checksum
            if len(record.raw) > self._options.record_bytes_max:
                raise InvariantError(f"append to the log: a record of {len(record.raw)} bytes")
        if last_term > self.hard_state.term:
            raise InvariantError(
                f"append to the log: term {last_term} is not in the ballot, which says {self.hard_state.term}"
            )

    def _publish(self, segment: Segment, records: Sequence[Record]) -> None:
        end = segment.end
        with self._guard:
            for record in records:
                end += len(record.raw)
                segment.last_seqs.append(record.last_seq)
                segment.ends.append(end)

    def _lay_out(self, end: int, size: int) -> None:
        """Zeros after the `size` bytes that were just written up to `end`, for the records to come; the same fsync
        makes both durable. Large records are worth none: they would be written twice."""
        self._laid_out_to = end
        zeros = min(self._options.lay_out_bytes, self._options.segment_bytes - end)
        if zeros < size * LAID_OUT_RECORDS_MIN:
            return
        try:
            self.files.pwrite(self._fd, bytes(zeros), end)
        except NoSpaceError:
            self.files.truncate(self._fd, end)  # nobody needs them
        else:
            self._laid_out_to = end + zeros

    def _trim(self, end: int) -> None:
        """Let the file end there."""
        self.files.truncate(self._fd, end)
        self.files.fsync(self._fd)
        self._laid_out_to = end

    def _roll(self) -> None:
        """Seal the last segment and begin the next. Where the new one is seen, the mark is at the old one's end."""
        if self._laid_out_to > self._segments[-1].end:
            self._trim(self._segments[-1].end)
        self._sync_mark()
        first_seq = self.last_seq + 1
        header = encode_header(header_after(self._mark, self.identity))
        segment = Segment(self.directory / segment_name(first_seq), first_seq, len(header))
        replace_durably(self.files, segment.path, header)
        self._reopen(segment)
        with self._guard:
            self._segments.append(segment)

    def _reopen(self, segment: Segment) -> None:
        """The file that records are appended to is another one now."""
        fd = self.files.open_write(segment.path)
        self.files.close(self._fd)
        self._fd = fd
        self._laid_out_to = self.files.size(fd)

    def _write_mark(self, mark: RecordEnd) -> None:
        self.files.pwrite(self._mark_fd, encode_mark(mark), 0)
        self._mark = mark
        self._mark_is_written = True
        self._mark_is_synced = False

    def _owe_mark(self, mark: RecordEnd) -> None:
        """The mark in the file is too low, which is no fault; it is written before it is next synced."""
        self._mark = mark
        self._mark_is_written = self._mark_is_synced = False

    def _sync_mark(self) -> None:
        if not self._mark_is_written:
            self._write_mark(self._mark)
        self.files.fdatasync(self._mark_fd)
        self._mark_is_synced = True
