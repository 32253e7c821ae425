"""The write side of a node's write-ahead log (WAL). `recovery.open_log` creates it.

All calls block. A single writer thread makes them, except for the reads that stored.py allows from any thread. When a
call returns, its effect is durable: it survives a killed process or a power loss.

- `append` adds all records to the last segment with one write and one fdatasync, and then writes the durable marker.
  Small records overwrite preallocated zeros, because an fsync takes half as long if it does not have to persist a new
  file size or new blocks. A full segment is sealed first.
- `seal` starts a new segment. It truncates the unused zeros and fsyncs the old segment, fsyncs the marker, creates the
  new segment under a temporary name, fsyncs it, renames it, and fsyncs the directory.
- `compact` deletes the oldest segments (stored.py).
- `truncate` copies the records to be removed, lowers and fsyncs the marker, and then truncates the log (discard.py).
- `save_hard_state` and `save_identity` write a temporary file, fsync it, rename it, and fsync the directory.
- `truncate_diverged` demotes the node to a non-voter with `save_identity`, and then truncates the log.
- `repair` rewrites each affected segment (repair/draft.py).

If the disk is full, the call rolls back its partial work and raises NoSpaceError. The caller may then retry it or make
any other call. Every other failed write and every failed fsync is fatal: that call and all later ones raise DiskError.
Anything that the failed call left in the file is above the marker, and recovery verifies it at the next startup.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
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
from kvnode.log.record import Record, encode_header, why_not_next
from kvnode.log.repair.draft import rewrite_with_patch
from kvnode.log.repair.scrub import place_header, place_records
from kvnode.log.reserve import Reserve
from kvnode.log.segment import LogOptions as LogOptions
from kvnode.log.segment import Segment, header_after, segment_name
from kvnode.log.stored import StoredLog
from kvnode.log.timed_files import Counters, TimedFiles

PREALLOCATED_WRITES_MIN: Final = 16
"""Space is preallocated only if it fits this many writes of the current size, because the current write waits for it.
"""


class WriteAheadLog(StoredLog):
    """A log that is open for writing. `last_seq`, `last_term` and `last_checksum` describe its last durable record."""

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
        """`mark` is the end of the log and must match the `mark` file. See `StoredLog` for `segments` and `base`."""
        self.counters = Counters()
        files = TimedFiles(files, self.counters, options.fsync_warn_ms, clock)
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
        # The end of the preallocated space. From the last record up to this offset, the file holds durable zeros.
        self._preallocated_to = files.size(self._fd)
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
        """Durably append records with one write and one fdatasync. They must continue the log."""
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
            if end > self._preallocated_to:
                self._preallocate(end, len(data))
            self.files.fdatasync(self._fd)
            self._publish(segment, records)
            last = records[-1]
            mark = RecordEnd(last.last_seq, last.term, last.checksum)
            try:
                self._write_mark(mark)
            except NoSpaceError:
                self._defer_mark_write(mark)  # The records are durable even without the marker.
        self.counters.appends += 1
        self.counters.records += len(records)
        self.counters.bytes_written += len(data)

    def truncate(self, after_seq: int, reason: str = "replaced by records of a later term") -> Cut | None:
        """Durably truncate the log after `after_seq`, which must be the last seq of a record or the base.

        Returns None if there is nothing to remove.
        """
        with self.operations("truncate the log"):
            invariant(after_seq <= self.last_seq, f"cannot truncate at seq {after_seq}: last seq is {self.last_seq}")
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
                with self._hiding_truncated_records(kept, after_seq) as removed:
                    moved, moved_size = move_segments(self.files, [segment.path for segment in removed])
            except NoSpaceError:
                self._defer_mark_write(end)
                for copy in copies:
                    self.files.unlink(copy)
                raise
            self._reopen(kept)
            self._trim(offset)
        return Cut(kept.path, offset, size + moved_size, after_seq + 1, reason, (*copies, *moved))

    def truncate_diverged(self, after_seq: int, reason: str) -> Cut | None:
        """Durably demote the node to a non-voter, then delete the checkpoints and truncate the log after `after_seq`.

        `reason` is one sentence. If a reason is already stored, that one is kept. If the truncation raises
        NoSpaceError, the node has already been demoted.
        """
        identity = replace(self.identity, cluster_identity="")  # Its entry may be among those that are truncated.
        self.save_identity(replace(identity, may_vote=False, set_aside=identity.set_aside or reason))
        with self.operations("remove checkpoints"):
            for seq in reversed(checkpoint_seqs(self.files, self.directory)):
                if seq > after_seq:
                    self.files.unlink(checkpoint_path(self.directory, seq))
                    self.files.fsync_dir(self.directory / CHECKPOINTS)
        return self.truncate(after_seq, reason) if after_seq >= self.base.seq else self._discard_whole_log(reason)

    def _discard_whole_log(self, reason: str) -> Cut:
        """Discard the whole log, because it diverged before its first record.

        If a crash interrupts this, the next startup treats the remains as corruption and repairs them.
        """
        with self.operations("reset the log"):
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
        """Start a new segment, so that the records covered by a checkpoint can later be deleted as whole segments."""
        with self.operations("seal a segment"):
            if self._segments[-1].last_seqs:
                self._roll()

    def compact(
        self, verified: Sequence[int], retain_bytes: int, bytes_to_free: int = 0, pinned: Sequence[int] = ()
    ) -> RecordEnd:
        """Delete the segments and checkpoints that are no longer needed (`_apply_retention`), and return the new
        base."""
        with self.operations("compact the log"):
            self._apply_retention(verified, retain_bytes, bytes_to_free, pinned)
        return self.base

    def free_some_trash(self) -> None:
        with self.operations("delete a compacted file"):
            self.trash.free_some()

    def repair(self, before: RecordEnd, to_seq: int, data: bytes) -> None:
        """Rewrite the records (before.seq, to_seq] with `data`, which the caller has verified against known checksums.

        If `to_seq` equals `before.seq` and `data` is empty, rewrite the header of the segment that starts there. Raises
        DoesNotFit, without changing anything, if the log has no records of this size at that position.
        """
        with self.operations("repair the log"):
            with self._guard:
                if to_seq == before.seq:
                    patches = [place_header(self._segments, before, self.identity)]
                else:
                    patches = place_records(self._segments, before.seq, to_seq, data)
            for segment, offset, part in patches:
                rewrite_with_patch(self.files, segment.path, segment.end, offset, part)
                if segment is self._segments[-1]:
                    self._reopen(segment)
                with self._guard:
                    self._generation += 1

    def save_hard_state(self, term: int, vote: str | None, promise_ms: int = 0) -> None:
        """Persist the term and vote.

        Safety: call this before sending a message that depends on them and before appending records of that term.
        Otherwise the node could vote twice in one term after a crash, or restart with a term older than its log.
        """
        with self.operations("save the hard state"):
            invariant(
                term > self.hard_state.term or (term == self.hard_state.term and self.hard_state.vote in (None, vote)),
                f"cannot change {self.hard_state} to term {term}, vote {vote}",
            )
            hard_state = HardState(term, vote, promise_ms)
            replace_durably(self.files, self.directory / hard_states.NAME, encode_hard_state(hard_state))
            self.hard_state = hard_state

    def save_identity(self, identity: Identity) -> None:
        """Persist the node metadata. Its cluster id, node id and founders, once known, never change."""
        known = replace(self.identity, members=self.identity.members or identity.members)
        identities.refuse_foreign(self.directory, known, identity)
        with self.operations("save the node metadata"):
            replace_durably(self.files, self.directory / identities.NAME, encode_identity(identity))
            self.identity = identity

    def release_reserve(self) -> bool:
        """Free the disk space reserved for hard state updates. Return False if there was no reserve."""
        with self.operations("delete the reserve file"):
            return self._reserve.release()

    def refill_reserve(self) -> bool:
        """Reserve disk space for hard state updates. Return False if the disk is full. Cheap if the reserve exists."""
        with self.operations("create the reserve file"):
            return self._reserve.refill()

    def idle(self) -> None:
        """Fsync the durable marker if it has changed. The writer calls this when idle, and periodically under load."""
        if not self._mark_is_synced:
            with self.operations("sync the durable marker"):
                self._sync_mark()

    def close(self) -> None:
        """Close the log and release the lock. Calling this again has no effect.

        Unless the disk has failed, this first fsyncs the marker and truncates the unused preallocated space.
        """
        if self.operations.is_closed:
            return
        try:
            if self.operations.failure is None:
                with suppress(NoSpaceError):  # A marker that lags on disk is safe.
                    self.idle()
                if self._preallocated_to > self._segments[-1].end:
                    with self.operations("truncate preallocated space"):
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
                raise InvariantError(f"append to the log: a record of {len(record.raw)} bytes is too large")
        if last_term > self.hard_state.term:
            raise InvariantError(
                f"append to the log: term {last_term} is higher than the saved term {self.hard_state.term}"
            )

    def _publish(self, segment: Segment, records: Sequence[Record]) -> None:
        end = segment.end
        with self._guard:
            for record in records:
                end += len(record.raw)
                segment.last_seqs.append(record.last_seq)
                segment.ends.append(end)

    def _preallocate(self, end: int, size: int) -> None:
        """Preallocate space by writing zeros at `end`, after an append of `size` bytes.

        The append's fsync makes the zeros durable too. Large appends skip this, because writing their space twice costs
        more than it saves.
        """
        self._preallocated_to = end
        zeros = min(self._options.preallocate_bytes, self._options.segment_bytes - end)
        if zeros < size * PREALLOCATED_WRITES_MIN:
            return
        try:
            self.files.pwrite(self._fd, bytes(zeros), end)
        except NoSpaceError:
            self.files.truncate(self._fd, end)  # Preallocation is optional.
        else:
            self._preallocated_to = end + zeros

    def _trim(self, end: int) -> None:
        """Durably truncate the last segment's file at offset `end`."""
        self.files.truncate(self._fd, end)
        self.files.fsync(self._fd)
        self._preallocated_to = end

    def _roll(self) -> None:
        """Seal the last segment and start the next one.

        The marker is fsynced first, so it covers the whole old segment by the time the new one exists.
        """
        if self._preallocated_to > self._segments[-1].end:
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
        """Direct future appends to the file of `segment`."""
        fd = self.files.open_write(segment.path)
        self.files.close(self._fd)
        self._fd = fd
        self._preallocated_to = self.files.size(fd)

    def _write_mark(self, mark: RecordEnd) -> None:
        self.files.pwrite(self._mark_fd, encode_mark(mark), 0)
        self._mark = mark
        self._mark_is_written = True
        self._mark_is_synced = False

    def _defer_mark_write(self, mark: RecordEnd) -> None:
        """Update the marker in memory only, and write it before its next fsync. A marker that lags on disk is safe."""
        self._mark = mark
        self._mark_is_written = self._mark_is_synced = False

    def _sync_mark(self) -> None:
        if not self._mark_is_written:
            self._write_mark(self._mark)
        self.files.fdatasync(self._mark_fd)
        self._mark_is_synced = True
