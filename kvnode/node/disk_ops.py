"""The disk operations that a turn can request.

The writer thread, or the simulator, performs log operations in order. Each `perform` method returns the event that
reports the result to the node.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from kvnode.log.checkpoint import checkpoint_path, read_later_frame, read_part
from kvnode.log.damage import Gap
from kvnode.log.errors import DiskError, DoesNotFit, NoSpaceError
from kvnode.log.incoming import find_part, receive, save_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, check_chain
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.retention import restore_points
from kvnode.log.wal import WriteAheadLog
from kvnode.node import events as ev
from kvnode.node.checkpoint_builder.job import run_job

ENDS, DIFFERS, DAMAGED, BEHIND = "ends", "differs", "damaged", "behind"
"""Why a log has no records to return after a given seq: it ends there, has a different record there, has an unreadable
record there, or starts later.

Safety: BEHIND says nothing about which entries were committed.
"""


class AppendRecords:
    """Append records to the log. `is_missed` means that all of them are catch-up records, which no client waits for."""

    def __init__(self, records: list[Record], *, is_missed: bool = False) -> None:
        self.records = records
        self.is_missed = is_missed

    def add(self, records: list[Record], *, is_missed: bool) -> None:
        """Add records to the same write."""
        self.records += records
        self.is_missed = self.is_missed and is_missed

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.append(self.records)
        last = self.records[-1]
        return ev.APPENDED(last.last_seq, last.term)


@dataclass(frozen=True, slots=True)
class TruncateLog:
    after_seq: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.truncate(self.after_seq)
        return ev.TRUNCATED(self.after_seq)


@dataclass(frozen=True, slots=True)
class SaveHardState:
    term: int
    vote: str | None
    promise_ms: int = 0

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.save_hard_state(self.term, self.vote, self.promise_ms)
        return ev.HARD_STATE_SAVED(self.term, self.vote, self.promise_ms)


@dataclass(frozen=True, slots=True)
class SaveOrigin:
    """Record the origin and the cluster identity in the node metadata."""

    origin: str
    cluster_identity: str

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.save_identity(replace(log.identity, origin=self.origin, cluster_identity=self.cluster_identity))
        return ev.IDENTITY_SAVED()


@dataclass(frozen=True, slots=True)
class SaveJoined:
    """Record that the directory has joined a cluster, and the founders if they were unknown."""

    founders: tuple[str, ...] = ()

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.save_identity(replace(log.identity, members=log.identity.members or self.founders, has_joined=True))
        return ev.IDENTITY_SAVED()


@dataclass(frozen=True, slots=True)
class SaveVoter:
    """Record in the node metadata that this node may vote."""

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.save_identity(replace(log.identity, may_vote=True, set_aside=""))
        return ev.VOTER_SAVED()


@dataclass(frozen=True, slots=True)
class TruncateDivergedLog:
    """Become a non-voter, then truncate the log after `after_seq`, where it diverges from the cluster's."""

    after_seq: int
    reason: str

    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.truncate_diverged(self.after_seq, self.reason)
        return ev.DIVERGED_LOG_TRUNCATED(self.after_seq)


@dataclass(frozen=True, slots=True)
class ReadRecords:
    """Read the records in (after_seq, last_seq], `size` bytes in total, to replicate them to `peer`.

    `token` identifies the request, because the same seqs may hold different records by the time it completes. The
    result is empty if the records were truncated or cannot be read."""

    peer: str
    token: int
    after_seq: int
    last_seq: int
    size: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        parts: list[bytes] = []
        at, left = self.after_seq, self.size
        while at < self.last_seq:  # A read stops early at the end of a segment.
            try:
                data, at_next = log.read(at, left)
            except DiskError:  # The scrubber will check this range and repair it.
                at_next = at
            if at_next == at:
                return ev.RECORDS_READ(self.peer, self.token, b"")
            parts.append(data)
            at, left = at_next, left - len(data)
        return ev.RECORDS_READ(self.peer, self.token, b"".join(parts))


@dataclass(frozen=True, slots=True)
class RepairRecords:
    """Overwrite the corrupt records in (before.seq, to_seq] with `data`, an intact copy."""

    before: RecordEnd
    to_seq: int
    data: bytes

    def perform(self, log: WriteAheadLog) -> ev.Event:
        try:
            log.repair(self.before, self.to_seq, self.data)
        except (DoesNotFit, NoSpaceError) as error:  # Usually a full disk. Other operations need not wait for this.
            return ev.REPAIR_FAILED(self.before.seq, self.to_seq, str(error))
        return ev.REPAIRED(self.before.seq, self.to_seq)


@dataclass(frozen=True, slots=True)
class ScrubRecords:
    """Verify the records after `after_seq` on disk. `expected` has the (last_seq, checksum) of each one."""

    after_seq: int
    after_checksum: int
    expected: list[tuple[int, int]]

    def perform(self, log: WriteAheadLog) -> ev.Event:
        try:
            bad, size = log.scrub(self.after_seq, self.after_checksum, self.expected)
        except DiskError as error:  # For example, too many open files. The records may still be intact.
            return ev.SCRUB_FAILED(self.after_seq, str(error))
        return ev.SCRUBBED(self.after_seq, self.expected, bad, size)


@dataclass(frozen=True, slots=True)
class FetchRecords:
    """Read records for a backup, an archiver or a peer's repair. Records that fail verification are never sent."""

    link_id: int
    token: int
    after_seq: int
    bytes_max: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        try:
            data, _ = log.read(self.after_seq, self.bytes_max)
            check_chain(data)
        except (BadRecord, DiskError):
            return ev.FETCHED(self.link_id, self.token, self.after_seq, b"", DAMAGED)
        return ev.FETCHED(self.link_id, self.token, self.after_seq, data, "" if data else ENDS)


def _reject_if_changed(gap: Gap, log: DamagedLog) -> ev.Event | None:
    """Safety: The writer repeats an operation that ran out of space, but the log has been scanned again by then. Its
    first gap may be gone, or may be another one."""
    gaps = tuple(log.gaps)
    return None if gaps[:1] == (gap,) else ev.GAP_WRITE_REJECTED("the gap has changed", gaps)


@dataclass(frozen=True, slots=True)
class RepairGap:
    """Write the next records into `gap`, the first gap of a corrupt log."""

    gap: Gap
    records: list[Record]
    is_first: bool

    def perform(self, log: DamagedLog) -> ev.Event:
        if rejection := _reject_if_changed(self.gap, log):
            return rejection
        try:
            is_closed = log.repair(self.records, is_first=self.is_first)
        except DoesNotFit as error:
            return ev.GAP_WRITE_REJECTED(str(error), tuple(log.gaps))
        return ev.GAP_WRITTEN(is_closed, tuple(log.gaps))


@dataclass(frozen=True, slots=True)
class TruncateAtGap:
    """Truncate the log at `gap`, its first gap. After that, only a leader can bring this node up to date."""

    gap: Gap
    reason: str

    def perform(self, log: DamagedLog) -> ev.Event:
        return _reject_if_changed(self.gap, log) or ev.TRUNCATED_AT_GAP(str(log.truncate_at_gap(self.reason)))


@dataclass(frozen=True, slots=True)
class FetchFromDamaged:
    """Like FetchRecords, but for a log that has gaps."""

    link_id: int
    token: int
    after_seq: int
    after_checksum: int
    bytes_max: int

    def perform(self, log: DamagedLog) -> ev.Event:
        data, _ = log.read(self.after_seq, self.after_checksum, self.bytes_max)
        why = "" if data else ENDS if log.checksum_at(self.after_seq) == self.after_checksum else DIFFERS
        if not data and self.after_seq < log.base.seq:
            why = BEHIND
        return ev.FETCHED(self.link_id, self.token, self.after_seq, data, why)


@dataclass(frozen=True, slots=True)
class SealSegment:
    def perform(self, log: WriteAheadLog) -> ev.Event:
        log.seal()
        return ev.SEALED()


@dataclass(frozen=True, slots=True)
class MakeCheckpoint:
    """Make the checkpoint at `seq`, or verify it if it exists. All older ones are verified too."""

    seq: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        return run_job(log.files, log.directory, self.seq)


@dataclass(frozen=True, slots=True)
class CompactLog:
    """Apply retention. `pinned` has the seqs whose checkpoint or following log is being fetched."""

    verified: list[int]
    retain_bytes: int
    pinned: list[int]
    may_free_space: bool
    is_full: bool

    def perform(self, log: WriteAheadLog) -> ev.Event:
        if self.may_free_space and self.is_full:
            log.compact(self.verified, 0, sys.maxsize)
        elif self.may_free_space and (excess := log.space().history_to_delete):
            # This ignores `pinned`: a transfer can start again, but the next checkpoint has to fit.
            log.compact(self.verified, self.retain_bytes, excess)
        else:
            log.compact(self.verified, self.retain_bytes, 0, self.pinned)
        points = restore_points(log.files, log.directory, self.verified[-1])
        return ev.COMPACTED(log.base, [point for point in points if not point.seq or point.seq in self.verified])


@dataclass(frozen=True, slots=True)
class ReadFirstRestorePoint:
    """Read the restore point of a log that has no checkpoint yet, once its first record is committed."""

    def perform(self, log: WriteAheadLog) -> ev.Event:
        points = []
        with suppress(OSError):  # For example, too many open files. The first checkpoint corrects the list.
            points = restore_points(log.files, log.directory, 0)
        return ev.FIRST_RESTORE_POINT_READ(points)


@dataclass(frozen=True, slots=True)
class ReadHistory:
    """Read the next part of the retained log, working backward from the oldest indexed record."""

    def perform(self, log: WriteAheadLog) -> ev.Event:
        try:
            found = log.read_history()
        except BadRecord as bad:
            return ev.HISTORY_READ(False, log.base, bad.reason)
        return ev.HISTORY_READ(found, log.base, "")


@dataclass(frozen=True, slots=True)
class ReadCheckpoint:
    """Read part of a checkpoint for a peer that is fetching it."""

    link_id: int
    token: int
    seq: int
    offset: int
    bytes_max: int

    def perform(self, log: WriteAheadLog | DamagedLog) -> ev.Event:
        seq, size, data = read_part(log.files, log.directory, self.seq, self.offset, self.bytes_max)
        return ev.CHECKPOINT_READ(self.link_id, self.token, seq, size, data)


@dataclass(frozen=True, slots=True)
class ReadFeedRecords:
    """Read records for the change feed, which verifies them. The result also has the seq before the log's start."""

    token: int
    after_seq: int
    bytes_max: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        data = b""
        with suppress(DiskError):
            data, _ = log.read(self.after_seq, self.bytes_max)
        return ev.FEED_READ(self.token, (data, log.base.seq))


@dataclass(frozen=True, slots=True)
class ReadFeedFrame:
    """Read a frame of the checkpoint at `seq` for the change feed. BEHIND means that there is no such checkpoint."""

    token: int
    seq: int
    offset: int
    skipped: int

    def perform(self, log: WriteAheadLog) -> ev.Event:
        path = checkpoint_path(log.directory, self.seq)
        try:
            return ev.FEED_READ(self.token, ("", *read_later_frame(log.files, path, self.offset, self.skipped)))
        except (BadRecord, OSError) as error:
            why = BEHIND if isinstance(error, FileNotFoundError) else DAMAGED
            return ev.FEED_READ(self.token, (why, [], (), 0))


@dataclass(frozen=True, slots=True)
class FindPart:
    """Look for a partly downloaded checkpoint."""

    def perform(self, log: WriteAheadLog | DamagedLog) -> ev.Event:
        with log.operations("resume an incoming checkpoint"):
            part = find_part(log.files, log.directory)
        return ev.PART_FOUND(*part)


@dataclass(frozen=True, slots=True)
class SavePiece:
    """Save one chunk of an incoming checkpoint of `size` bytes. After the last chunk, verify the whole file."""

    seq: int
    offset: int
    data: bytes
    size: int

    def perform(self, log: WriteAheadLog | DamagedLog) -> ev.Event:
        end = self.offset + len(self.data)
        with log.operations("save an incoming checkpoint"):
            save_piece(log.files, log.directory, self.seq, self.offset, self.data)
            if end < self.size:
                return ev.PIECE_SAVED("")
            try:
                receive(log.files, log.directory, log.identity.cluster_id, self.seq)
            except BadRecord as bad:
                return ev.PIECE_SAVED(bad.reason)
        return ev.CHECKPOINT_RECEIVED(self.seq)


def add_append(ops: list[Any], record: Record, *, is_missed: bool) -> None:
    """Queue a record for appending. Consecutive records share one operation."""
    last = ops[-1] if ops else None
    if isinstance(last, AppendRecords):
        last.add([record], is_missed=is_missed)
    else:
        ops.append(AppendRecords([record], is_missed=is_missed))


CheckpointOp = FindPart | SavePiece
Op = (
    AppendRecords
    | TruncateLog
    | SaveHardState
    | SaveOrigin
    | SaveJoined
    | SaveVoter
    | RepairRecords
    | TruncateDivergedLog
    | SealSegment
    | CompactLog
)

Read = (
    ReadRecords
    | ScrubRecords
    | FetchRecords
    | FetchFromDamaged
    | ReadHistory
    | ReadCheckpoint
    | ReadFirstRestorePoint
    | ReadFeedRecords
    | ReadFeedFrame
)
