"""What a turn asks the world to do, and the events with which the world answers.

A disk operation of the log is performed by the writer thread, or by the simulator, in order; `perform` returns the
event that goes back into the node when it is done: the name of one of the node's handlers, and its arguments.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from kvnode.log.checkpoint import read_part
from kvnode.log.errors import DiskError, DoesNotFit, NoSpaceError
from kvnode.log.incoming import find_part, receive, save_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, split
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.retention import restore_points
from kvnode.log.wal import WriteAheadLog
from kvnode.node.checkpoints.job import run_job

Event = tuple[str, tuple[Any, ...]]
ENDS, DIFFERS, DAMAGED, BEHIND = "ends", "differs", "damaged", "behind"
"""Why a log does not give records after a place: it ends there; has another record there; one that cannot be read; it
begins later. Safety: The last says nothing of what was committed."""


class AppendRecords:
    """`is_missed`: all of them are ones that this node had missed, so that nobody waits for them."""

    def __init__(self, records: list[Record], *, is_missed: bool = False) -> None:
        self.records = records
        self.is_missed = is_missed

    def add(self, records: list[Record], *, is_missed: bool) -> None:
        """Make these durable with the others."""
        self.records += records
        self.is_missed = self.is_missed and is_missed

    def perform(self, log: WriteAheadLog) -> Event:
        log.append(self.records)
        last = self.records[-1]
        return "on_appended", (last.last_seq, last.term)


@dataclass(frozen=True, slots=True)
class CutLog:
    after_seq: int

    def perform(self, log: WriteAheadLog) -> Event:
        log.cut(self.after_seq)
        return "on_cut", (self.after_seq,)


@dataclass(frozen=True, slots=True)
class SaveHardState:
    term: int
    vote: str | None

    def perform(self, log: WriteAheadLog) -> Event:
        log.save_hard_state(self.term, self.vote)
        return "on_hard_state_saved", (self.term, self.vote)


@dataclass(frozen=True, slots=True)
class SaveOrigin:
    origin: str

    def perform(self, log: WriteAheadLog) -> Event:
        log.save_identity(replace(log.identity, origin=self.origin))
        return "on_origin_saved", ()


@dataclass(frozen=True, slots=True)
class GrantRightToVote:
    def perform(self, log: WriteAheadLog) -> Event:
        log.save_identity(replace(log.identity, may_vote=True, set_aside=""))
        return "on_right_granted", ()


@dataclass(frozen=True, slots=True)
class SetAsideLog:
    """Give up the right to vote, then cut after `after_seq`: from there on this log is not the cluster's."""

    after_seq: int
    reason: str

    def perform(self, log: WriteAheadLog) -> Event:
        log.set_aside(self.after_seq, self.reason)
        return "on_set_aside", (self.after_seq,)


@dataclass(frozen=True, slots=True)
class ReadRecords:
    """Read `size` bytes of whole records, (after_seq, last_seq], for the channel of `peer`. `token` names the question:
    the same seqs may be other records by the time of the answer. It is empty if they were cut off, or cannot be read.
    """

    peer: str
    token: int
    after_seq: int
    last_seq: int
    size: int

    def perform(self, log: WriteAheadLog) -> Event:
        parts: list[bytes] = []
        at, left = self.after_seq, self.size
        while at < self.last_seq:  # a piece may end early, where a segment ends
            try:
                data, at_next = log.read(at, left)
            except DiskError:  # one place of the disk: it is looked at, and healed
                at_next = at
            if at_next == at:
                return "on_read", (self.peer, self.token, b"")
            parts.append(data)
            at, left = at_next, left - len(data)
        return "on_read", (self.peer, self.token, b"".join(parts))


@dataclass(frozen=True, slots=True)
class HealRecords:
    """Write the records (before.seq, to_seq] anew: `data` is what they were."""

    before: RecordEnd
    to_seq: int
    data: bytes

    def perform(self, log: WriteAheadLog) -> Event:
        try:
            log.heal(self.before, self.to_seq, self.data)
        except (DoesNotFit, NoSpaceError) as error:  # for want of room, mostly: nothing else has to wait for that
            return "on_not_healed", (self.before.seq, self.to_seq, str(error))
        return "on_healed", (self.before.seq, self.to_seq)


@dataclass(frozen=True, slots=True)
class ScrubRecords:
    """Read again what should be there after the record that ends at `after_seq`: (last_seq, checksum) of each one."""

    after_seq: int
    after_checksum: int
    expected: list[tuple[int, int]]

    def perform(self, log: WriteAheadLog) -> Event:
        try:
            bad, size = log.scrub(self.after_seq, self.after_checksum, self.expected)
        except DiskError as error:  # too many open files, for instance: what is there is not known
            return "on_not_scrubbed", (self.after_seq, str(error))
        return "on_scrubbed", (self.after_seq, self.expected, bad, size)


@dataclass(frozen=True, slots=True)
class FetchRecords:
    """Read records for a member that has lost them: what does not verify is not given to anybody."""

    link_id: int
    token: int
    after_seq: int
    bytes_max: int

    def perform(self, log: WriteAheadLog) -> Event:
        try:
            data, _ = log.read(self.after_seq, self.bytes_max)
            split(data)
        except (BadRecord, DiskError):
            return "on_fetched", (self.link_id, self.token, self.after_seq, b"", DAMAGED)
        return "on_fetched", (self.link_id, self.token, self.after_seq, data, "" if data else ENDS)


@dataclass(frozen=True, slots=True)
class HealHole:
    """The next records for the first hole of a log."""

    records: list[Record]
    is_first: bool

    def perform(self, log: DamagedLog) -> Event:
        try:
            is_closed = log.heal(self.records, is_first=self.is_first)
        except DoesNotFit as error:
            return "on_does_not_fit", (str(error), tuple(log.holes))
        return "on_hole_healed", (is_closed, tuple(log.holes))


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Cut the log off at its first hole; only a leader can bring this node up to date then."""

    reason: str

    def perform(self, log: DamagedLog) -> Event:
        return "on_given_up", (str(log.give_up(self.reason)),)


@dataclass(frozen=True, slots=True)
class FetchFromDamaged:
    """The same question as FetchRecords to a log with holes."""

    link_id: int
    token: int
    after_seq: int
    after_checksum: int
    bytes_max: int

    def perform(self, log: DamagedLog) -> Event:
        data, _ = log.read(self.after_seq, self.after_checksum, self.bytes_max)
        why = "" if data else ENDS if log.checksum_at(self.after_seq) == self.after_checksum else DIFFERS
        if not data and self.after_seq < log.base.seq:
            why = BEHIND
        return "on_fetched", (self.link_id, self.token, self.after_seq, data, why)


@dataclass(frozen=True, slots=True)
class SealSegment:
    def perform(self, log: WriteAheadLog) -> Event:
        log.seal()
        return "on_sealed", ()


@dataclass(frozen=True, slots=True)
class MakeCheckpoint:
    """Make the checkpoint at `seq`, or verify it if it exists. All older ones are verified too."""

    seq: int

    def perform(self, log: WriteAheadLog) -> Event:
        return run_job(log.files, log.directory, self.seq)


@dataclass(frozen=True, slots=True)
class CompactLog:
    """Apply retention. `given_seq` is the checkpoint that a member is fetching, or 0."""

    verified: list[int]
    retain_bytes: int
    given_seq: int
    may_free_space: bool
    is_full: bool

    def perform(self, log: WriteAheadLog) -> Event:
        if self.may_free_space and self.is_full:
            log.compact(self.verified, 0, sys.maxsize)
        elif self.may_free_space and (excess := log.space().history_to_delete):
            # This ignores `given_seq`: a transfer can start again, but the next checkpoint has to fit.
            log.compact(self.verified, self.retain_bytes, excess)
        else:
            log.compact(self.verified, self.retain_bytes, 0, self.given_seq)
        points = restore_points(log.files, log.directory, self.verified[-1])
        return "on_forgotten", (log.base, [point for point in points if not point.seq or point.seq in self.verified])


@dataclass(frozen=True, slots=True)
class ReadFirstRestorePoint:
    """For a log that has no checkpoint yet, once its first record is committed."""

    def perform(self, log: WriteAheadLog) -> Event:
        points = []
        with suppress(OSError):  # For example, too many open files. The first checkpoint corrects the list.
            points = restore_points(log.files, log.directory, 0)
        return "on_first_restore_point", (points,)


@dataclass(frozen=True, slots=True)
class ReadHistory:
    """Some more of the segments before the log as it is known."""

    def perform(self, log: WriteAheadLog) -> Event:
        try:
            found = log.read_history()
        except BadRecord as bad:
            return "on_history", (False, log.base, bad.reason)
        return "on_history", (found, log.base, "")


@dataclass(frozen=True, slots=True)
class ReadCheckpoint:
    """For a member that is behind."""

    link_id: int
    token: int
    seq: int
    offset: int
    bytes_max: int

    def perform(self, log: WriteAheadLog | DamagedLog) -> Event:
        seq, size, data = read_part(log.files, log.directory, self.seq, self.offset, self.bytes_max)
        return "on_checkpoint_read", (self.link_id, self.token, seq, size, data)


@dataclass(frozen=True, slots=True)
class FindPart:
    def perform(self, log: WriteAheadLog | DamagedLog) -> Event:
        return "on_part_found", find_part(log.files, log.directory)


@dataclass(frozen=True, slots=True)
class SavePiece:
    """Of a checkpoint of `size` bytes; the last one completes it."""

    seq: int
    offset: int
    data: bytes
    size: int

    def perform(self, log: WriteAheadLog | DamagedLog) -> Event:
        end = self.offset + len(self.data)
        with log.operations("save a checkpoint that comes"):
            save_piece(log.files, log.directory, self.seq, self.offset, self.data)
            if end < self.size:
                return "on_piece_saved", (self.seq, end, "")
            try:
                receive(log.files, log.directory, log.identity.cluster_id, self.seq)
            except BadRecord as bad:
                return "on_piece_saved", (0, 0, bad.reason)
        return "on_received", (self.seq,)


def add_append(ops: list[Any], record: Record, *, is_missed: bool) -> None:
    """Records in a row are one append."""
    last = ops[-1] if ops else None
    if isinstance(last, AppendRecords):
        last.add([record], is_missed=is_missed)
    else:
        ops.append(AppendRecords([record], is_missed=is_missed))


OfCheckpoints = FindPart | SavePiece
Op = (
    AppendRecords
    | CutLog
    | SaveHardState
    | SaveOrigin
    | GrantRightToVote
    | HealRecords
    | SetAsideLog
    | SealSegment
    | CompactLog
)

Read = (
    ReadRecords | ScrubRecords | FetchRecords | FetchFromDamaged | ReadHistory | ReadCheckpoint | ReadFirstRestorePoint
)


class Outputs:
    """Everything that one turn wants done. Writes to one connection are in order. What is rare is a tuple: an empty one
    costs nothing."""

    def __init__(self) -> None:
        self.client_writes: list[tuple[int, bytes]] = []
        self.client_aborts: tuple[int, ...] = ()
        """Close these connections at once: they do not read what is written to them."""
        self.client_closes: list[int] = []
        """Close these connections once what is written to them has left."""
        self.client_ends: tuple[int, ...] = ()
        """The same, but those on which more has arrived stay open: this node stops, and has nothing more for them."""
        self.client_pauses: tuple[int, ...] = ()
        self.client_resumes: tuple[int, ...] = ()
        self.link_writes: list[tuple[int, bytes]] = []
        self.link_closes: list[int] = []
        self.disk: list[Op | HealHole | GiveUp | OfCheckpoints] = []
        self.folds: tuple[MakeCheckpoint, ...] = ()
        self.reads: list[Read] = []
        self.log_events: list[tuple[str, str, dict[str, object]]] = []
        """(level, event, fields) for the operator's log."""
        self.restart = False
        """This incarnation of the node is over: close everything, open the log again, and begin anew."""
        self.wants_turn = False
        """There is more work than one turn may take: come back at once."""
        self.deadline_ms = 0.0
        """Come back then at the latest."""
