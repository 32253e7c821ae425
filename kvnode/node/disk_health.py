"""Tracks whether this node's disk is full or stalled, and decides how a leader reacts.

    on_full     an append failed for lack of space; it stays queued, and hard state writes may overtake it
    on_room     all queued writes have completed, and the space reserved for the hard state is restored

A node with a full disk still votes, and confirms and serves reads, but acknowledges no new entries. A leader with a
full disk transfers leadership to a member that reports free space. If there is no such member, or no quorum has free
space, the leader stays but becomes read-only. (Without a quorum that can write, a successor could not commit its no-op
entry and so could not confirm reads.) A read-only leader refuses writes and rolls its keyspace back to the commit
seq, so that reads never wait for a record that cannot be written. Writes resume automatically once there is space.

Safety: a refused write is never in a record, because the open batch is rolled back first. A record that was already
proposed keeps its (seq, term). Its commands get their replies when it commits, or -UNKNOWN when they time out.

The disk is stalled if it has had a pending append for an election timeout without completing any fsync. If the
other members have committed entries that the leader has not written yet, they do not need its disk. The leader then
transfers leadership, or steps down if the transfer fails. Otherwise it stays, because its vote and its disk are needed
and a cluster of slow disks still needs a leader. Heartbeats do not wait for the disk.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import log_events
from kvnode.log.space import UNLIMITED, Space, mebibytes
from kvnode.node.turn import Turn
from kvnode.raft import Raft
from kvnode.raft.leader import Leader

FREE_SPACE_STABLE_MS: Final = 500.0
"""How long free space must last before the disk stops counting as full. Without this delay, a disk that fills up
repeatedly would change the node's reported state and move leadership each time."""
TRANSFER_RETRY_MS: Final = 5000.0
"""How long to refuse writes after a failed leadership transfer before retrying it. Writes wait during a transfer."""
WRITTEN_BYTES_PER_MS: Final = 16_000
WRITING_MS_MAX: Final = 4000.0
"""Large appends get this much more time before the disk counts as stalled, so that they do not move leadership."""
COPIES_SHARE: Final = 8
"""Receipts may use the margin of a full disk, divided by this number, until a checkpoint has reclaimed the space."""
RETRY_BYTES_MIN: Final = 16 * 1024
"""What the retries of running jobs may take on a disk without any free space: a quarter of the reserve for records."""
EVENT_BYTES_MAX: Final = 8 * 1024
"""What keyspace notifications may take while the disks are full: an eighth of the reserve for records."""

REFUSED: Final = "MISCONF Errors writing to the log: "
NOT_APPLIED: Final = "; the command was not applied"


class DiskHealth:
    def __init__(self, turn: Turn, raft: Raft) -> None:
        self.turn = turn
        self.raft = raft
        self.bytes_needed = 0
        """How much more disk space this node needs, or 0 if it needs none or the amount is unknown."""
        self.copied_bytes = 0
        """What receipts, returns and retries have logged since the disk filled, or since the newest checkpoint."""
        self._event_bytes = 0  # the keyspace notifications since the node began to refuse writes
        self._space = UNLIMITED
        self._needs_rollback = False
        self._full_since_ms = turn.now_ms
        self._room_since_ms = inf  # when space became free, until `FREE_SPACE_STABLE_MS` has passed
        self._pending_since_ms: float | None = None
        self._fsyncs = 0
        self.changed_ms = turn.now_ms  # when the term or the leader last changed
        self._refusal: str | None = None
        self._successor: str | None = None
        self._pause_until_ms = -inf  # after a failed leadership transfer, the earliest time of the next one
        self._committed_seq = 0
        self._committed_ms = turn.now_ms  # when the commit seq last advanced, or nothing was uncommitted

    # Disk events

    def on_full(self, text: str) -> None:
        self._room_since_ms = inf
        if self.raft.has_disk_space:
            self.raft.set_disk_space(has_disk_space=False)
            self._full_since_ms = self.turn.now_ms
            self.turn.log_event("error", log_events.DISK_FULL, reason=text)

    def on_room(self) -> None:
        if not self.raft.has_disk_space:
            self._room_since_ms = self.turn.now_ms

    def on_space(self, space: Space) -> None:
        if space.seq != self._space.seq:
            self.copied_bytes = 0
        self._space = space

    def copy_bytes_left(self, *, is_retry: bool) -> int:
        """Safety: Copies of popped elements must not take the space that deletions and the next checkpoint need."""
        budget = min(self._space.margin, self._space.free) // COPIES_SHARE
        return max(0, max(budget, RETRY_BYTES_MIN if is_retry else 0) - self.copied_bytes)

    def admit_events(self, size: int) -> bool:
        """Safety: Keyspace notifications must not take the reserve from the deletions that they report."""
        self._event_bytes = 0 if self._refusal is None else self._event_bytes + size
        return self._event_bytes <= EVENT_BYTES_MAX

    def given(self) -> None:
        """Start the stall timer if records are waiting to be written."""
        if self._pending_since_ms is None and self.raft.durable_seq < self.raft.index.last_seq:
            self._pending_since_ms = self.turn.now_ms

    def finished(self) -> None:
        """Reset the stall timer after a disk operation has completed."""
        is_done = self.raft.durable_seq == self.raft.index.last_seq
        self._pending_since_ms = None if is_done else self.turn.now_ms

    def note_fsyncs(self, total: int) -> None:
        """Each fsync is progress, because one operation, such as compaction, may need dozens."""
        if total != self._fsyncs:
            self._fsyncs = total
            self.finished()

    @property
    def stalled_ms(self) -> float:
        """How long an append has been pending without any disk progress. This is 0 while the disk is full."""
        raft = self.raft
        if self._pending_since_ms is None or not raft.has_disk_space or raft.durable_seq == raft.index.last_seq:
            return 0.0
        return self.turn.now_ms - self._pending_since_ms

    @property
    def _writing_ms(self) -> float:
        """The time that a healthy disk may need for the pending records."""
        index = self.raft.index
        size = index.bytes_until(index.last_seq) - index.bytes_until(self.raft.durable_seq)
        return min(size / WRITTEN_BYTES_PER_MS, WRITING_MS_MAX)

    @property
    def uncommitted_ms(self) -> float:
        """How long the commit seq has not advanced although there are uncommitted entries."""
        return self.turn.now_ms - self._committed_ms

    # The leader's reaction

    @property
    def refusal(self) -> str | None:
        """The error reply for writes if this leader is read-only, or None. During a transfer, writes wait instead."""
        return None if self.raft.leading is None or self.raft.leading.is_transferring else self._refusal

    def on_change(self) -> None:
        """Reset the leader's state after a change of term or leader."""
        self.changed_ms = self.turn.now_ms
        self._refusal = None
        self._successor = None
        self._pause_until_ms = -inf

    def check(self) -> bool:
        """Reevaluate the disk state, and return whether the open batch must be rolled back.

        That is the case when writes start being refused, or when a leadership transfer begins, so that the successor
        can run the commands at once. Call this on every sweep and whenever any member's disk space state changes."""
        self._needs_rollback = False
        self._check()
        return self._needs_rollback

    def _check(self) -> None:
        raft, now_ms = self.raft, self.turn.now_ms
        if now_ms - self._room_since_ms >= FREE_SPACE_STABLE_MS:
            self._room_since_ms = inf
            raft.set_disk_space(has_disk_space=True)
            self.turn.log_event(
                "info", log_events.DISK_HAS_SPACE, full_s=round((now_ms - self._full_since_ms) / 1000, 1)
            )
        if raft.commit_seq == raft.index.last_seq or raft.commit_seq != self._committed_seq:
            self._committed_seq, self._committed_ms = raft.commit_seq, now_ms
        raft.is_disk_stalled = self.stalled_ms > raft.options.election_timeout_ms + self._writing_ms
        leader = raft.leading
        if leader is None or leader.is_transferring:
            return
        failed, self._successor = self._successor, None
        if failed in leader.progress and leader.progress[failed].has_disk_space:
            self._pause_until_ms = now_ms + TRANSFER_RETRY_MS
        full = leader.full_members_blocking_quorum()
        if full:
            self._refuse(self._error_text(_disks_are_full(full, has_others=bool(raft.peers))))
        elif not raft.has_disk_space:
            self._lead_with_a_full_disk(leader)
        else:
            self._refuse(None)
            if raft.is_disk_stalled:
                self._lead_with_a_stalled_disk(has_failed=failed is not None)

    def _lead_with_a_full_disk(self, leader: Leader) -> None:
        raft, now_ms = self.raft, self.turn.now_ms
        if now_ms >= self._pause_until_ms and self._note_transfer(
            raft.transfer(for_room=True), because="the disk is full"
        ):
            return
        is_new = now_ms - self.changed_ms < raft.options.election_timeout_ms
        if is_new and any(p.has_disk_space is None and p.peer in raft.links for p in leader.progress.values()):
            return  # A connected follower is about to report whether it has free space.
        self._refuse(self._error_text(f"the disk of node {raft.id} is full and no member with free space can lead"))

    def _lead_with_a_stalled_disk(self, *, has_failed: bool) -> None:
        because = "the disk is slow: no append has completed within the election timeout"
        if has_failed:
            self.turn.log_event("warning", log_events.STEPPING_DOWN, because=because, ms=round(self.stalled_ms))
            self.raft.step_down()
        else:
            self._note_transfer(self.raft.transfer(for_speed=True), because=because, ms=round(self.stalled_ms))

    def _note_transfer(self, successor: str | None, **fields: object) -> bool:
        if successor is None:
            return False
        self.turn.log_event("warning", log_events.TRANSFERRING_LEADERSHIP, to=successor, **fields)
        self._successor = successor
        self._needs_rollback = True
        return True

    def _error_text(self, reason: str) -> str:
        if self.bytes_needed:
            reason += f" (node {self.raft.id} needs {mebibytes(self.bytes_needed)} more disk space)"
        return f"{REFUSED}{reason}{NOT_APPLIED}"

    def _refuse(self, refusal: str | None) -> None:
        had, self._refusal = self._refusal, refusal
        if refusal and not had:
            self.turn.log_event("error", log_events.WRITES_REFUSED, answer=refusal)
            self._needs_rollback = True
        elif had and not refusal:
            self.copied_bytes = 0
            self.turn.log_event("info", log_events.WRITES_RESUMED)


def _disks_are_full(full: list[str], *, has_others: bool) -> str:
    is_one = len(full) == 1
    disks = f"the disk of node {full[0]} is full" if is_one else f"the disks of nodes {', '.join(full)} are full"
    without = f", and without {'it' if is_one else 'them'} there is no quorum" if has_others else ""
    return disks + without


def reason_of(refusal: str) -> str:
    """Extract the reason from a write refusal, for use outside a reply to a write."""
    return refusal.removeprefix(REFUSED).removesuffix(NOT_APPLIED)
