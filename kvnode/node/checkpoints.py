"""Schedules checkpoints and log compaction.

1. The leader appends a CHECKPOINT entry on request, or when the log since the last checkpoint is at least as large as
   that checkpoint and at least `checkpoint_min_bytes`.
2. Each member seals its log segment after that entry. Once the entry is committed and locally durable, the member
   builds its own checkpoint (fold.py).
3. The member then applies retention (log/retention.py).

Each member also verifies its checkpoints periodically and rebuilds corrupt ones. If the newest cannot be rebuilt, it is
fetched from a peer. If corrupt records stop a build, the scrubber repairs them at once. If the next build fails too,
the member fetches that checkpoint. A member that is low on disk space deletes retained log and requests a checkpoint
early (log/space.py).

Safety: retention runs only right after a job (job.py), with the checkpoints that the job has verified.

Safety: the entry is appended only if the cluster version supports checkpoints or all members advertise such a version.
An older release could not apply it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from kvnode import log_events, versions
from kvnode.log.checkpoint import Checkpoint
from kvnode.log.mark import RecordEnd
from kvnode.log.recovery import Recovered
from kvnode.log.repair.runs import Run
from kvnode.log.retention import RestorePoint
from kvnode.log.space import UNLIMITED, Space
from kvnode.node.checkpoint_builder import job
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import CompactLog, MakeCheckpoint, ReadFirstRestorePoint, ReadHistory
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.checkpoints import Behind, CheckpointMade, CheckpointWanted
from kvnode.node.repair.repair import Repair
from kvnode.store.effects import Entry

FOLD_AGAIN_MS: Final = 10_000.0
CHECK_PAUSE_MS_MIN: Final = 10_000.0


class Checkpoints:
    """Manages this node's checkpoints and retained log.

    `newest` is the latest local checkpoint, and `folded_wall_ms` is when it was made. `is_folding` is set while a job
    is building or verifying a checkpoint. `is_corrupt` is set while `newest` is corrupt and cannot be rebuilt."""

    def __init__(self, node: NodeContext, peers: Peers, repair: Repair, recovered: Recovered) -> None:
        self.newest = newest = recovered.checkpoint
        self.is_folding = False
        self.is_package_replaced = self.is_corrupt = False
        self.folded_wall_ms = float(newest.time_ms) if newest else node.turn.wall_ms
        self.has_read_history = node.raft.index.base_seq == 0
        self._config = node.config
        self._turn = node.turn
        self._peers = peers
        self._records, self._scrubber = repair.record_server, repair.scrubber
        self._raft = node.raft
        self._applier = node.applier
        self._disk = node.disk
        self._is_wanted = self._has_freed = False
        self._logged = 0, 0
        self._logged_ms = -inf
        self._job_started_ms = 0.0
        self._last_duration_s = -1
        self._attempted_seq = self._failed_seq = 0
        self._check_pause_ms = (
            max(CHECK_PAUSE_MS_MIN, node.config.scrub_pause_ms) if node.config.scrub_bytes_per_second else inf
        )
        self._check_due_ms = node.turn.now_ms  # Startup verifies only the checkpoint that it loads.
        self._fold_due_ms = -inf
        self._is_retained_log_busy = self._is_compacting = False  # One operation at a time uses the old log.
        self._verified: list[int] = []  # The result of the last job, until retention has used it.
        self._intact: list[int] = []  # The same, until the next job ends.
        self._restore_points = recovered.restore_points if recovered.commit_seq else []
        self._awaits_first_record = not recovered.commit_seq
        self._space = UNLIMITED
        self._may_free_space = False
        self._unfit_bytes: int | None = None  # The size of the checkpoint that did not fit; 0 if it is unknown.
        self._free_space_due_ms = -inf
        self._asked_early = 0, 0  # The term and the newest checkpoint at the last request.
        self._ask_again_ms = -inf
        self._made: dict[str, CheckpointMade] = {}

    def __repr__(self) -> str:
        return f"Checkpoints newest={self.newest and self.newest.end.seq} folding={self.is_folding}"

    @property
    def seq(self) -> int:
        return self.newest.end.seq if self.newest else 0

    def retention_fields(self) -> Iterable[tuple[str, object]]:
        """Yield the INFO fields that `status` also needs."""
        earliest = self._earliest_restorable()
        yield "earliest_restorable_seq", max(1, earliest.seq) if earliest else 0
        yield "earliest_restorable_ms", earliest.time_ms if earliest else 0
        yield "disk_bytes_needed", self._disk.bytes_needed

    def fields(self) -> Iterable[tuple[str, object]]:
        """Yield the INFO fields. Those with `rdb_` have Redis's names, and -1 for no duration."""
        newest = self.newest
        yield "checkpoint_seq", self.seq
        yield "checkpoint_digest", newest.digest.hex() if newest else ""
        yield "checkpoint_bytes", newest.size if newest else 0
        yield "checkpoint_in_progress", int(self.is_folding)
        yield "oldest_seq", self._raft.index.base_seq + 1
        yield from self.retention_fields()
        yield "rdb_bgsave_in_progress", int(self.is_folding)
        yield "rdb_last_save_time", int(self.folded_wall_ms / 1000)
        yield "rdb_last_bgsave_status", "err" if self._failed_seq else "ok"
        yield "rdb_last_bgsave_time_sec", self._last_duration_s
        yield "rdb_current_bgsave_time_sec", self._job_duration_s() if self.is_folding else -1

    def _job_duration_s(self) -> int:
        return int((self._turn.now_ms - self._job_started_ms) / 1000)

    def _earliest_restorable(self) -> RestorePoint | None:
        """Return the oldest restore point from which the log is readable, as far as that is known."""
        base_seq = self._raft.index.base_seq if self.has_read_history else 0
        return next((point for point in self._restore_points if point.seq >= base_seq), None)

    # The leader

    def want(self) -> str | None:
        """Request a checkpoint. Return the reason if that is not possible, or else None."""
        if self._raft.leading is not None:
            self._is_wanted = True
            return self._applier.evaluation.host.why_not_version(versions.CHECKPOINTS) or None
        if self._raft.leader is None:
            return "there is no leader"
        if self._peers.links.version_for(self._raft.leader) < versions.CHECKPOINTS:
            return "the leader runs an older release without checkpoints, or has cluster_version_max at 0"
        self._peers.send(self._raft.leader, CheckpointWanted(self._raft.term))
        return None

    def renew(self) -> None:
        """Count the newest checkpoint as made now if it covers the whole log. Backup scripts wait for LASTSAVE."""
        if 0 < self.seq == self._raft.index.last_seq and not self.is_corrupt:
            self.folded_wall_ms = self._turn.wall_ms

    def on_wanted(self, peer: str, message: CheckpointWanted) -> None:
        self._is_wanted = self._raft.leading is not None

    def maybe_log(self, propose: Callable[[Entry], None], has_freed: bool) -> None:
        """Append a CHECKPOINT entry if one is due. `propose` appends a record with a single entry.

        `has_freed` means that data was deleted while the disk was full. Only a checkpoint can reclaim that space."""
        self._has_freed |= has_freed
        if self._is_due():
            propose(("CHECKPOINT",))
            self._logged = self._raft.term, self._raft.index.last_seq
            self._logged_ms = self._turn.now_ms
            self._has_freed = False
        leader = self._raft.leading
        self._is_wanted &= leader is not None and not leader.has_committed  # A new leader logs it a moment later.

    def _is_due(self) -> bool:
        raft, leader = self._raft, self._raft.leading
        if leader is None or not leader.has_committed or leader.is_transferring:
            return False
        term, logged_seq = self._logged
        if term != raft.term:
            logged_seq = 0  # The entry may have been truncated since.
        last_seq = max(logged_seq, self._applier.checkpoint_seq, self.seq)
        if raft.index.last_seq == last_seq or self._applier.evaluation.host.why_not_version(versions.CHECKPOINTS):
            return False
        # Each CHECKPOINT entry starts a new segment, which uses space. Do not append one per DEL while jobs fail.
        may_help = self.seq >= last_seq or self._turn.now_ms >= self._logged_ms + FOLD_AGAIN_MS
        if self._is_wanted or (self._has_freed and may_help and not self.is_folding):
            return True
        return self.is_interval_reached(last_seq)

    def is_interval_reached(self, seq: int) -> bool:
        """Return whether the log after `seq` is long enough for a checkpoint."""
        index = self._raft.index
        size = index.bytes_until(index.last_seq) - index.bytes_until(seq)
        return size >= max(self._config.checkpoint_min_bytes, self.newest.size if self.newest else 0)

    # Each member

    def sweep(self) -> None:
        """Run compaction, and start a job if one is due.

        Compaction comes first, because under load a checkpoint is always due. The two never overlap, because a job
        reads files that compaction may delete."""
        self._sweep_retained_log()
        if not self._verified and not self._is_compacting and not self.is_folding:
            self._maybe_start_job()
            self._maybe_ask_early()
        self._update_bytes_needed()

    def _sweep_retained_log(self) -> None:
        turn, raft = self._turn, self._raft
        if self._is_retained_log_busy:
            return
        if self._verified:
            self._is_retained_log_busy = self._is_compacting = True
            verified, self._verified = self._verified, []
            kept = verified, self._config.retain_bytes, self._records.pins.seqs(verified[-1], raft.index)
            turn.outputs.disk.append(CompactLog(*kept, self._may_free_space, self._is_out_of_space()))
        elif not self.has_read_history:
            self._is_retained_log_busy = True
            turn.outputs.reads.append(ReadHistory())
        elif self._awaits_first_record and raft.commit_seq and raft.durable_seq:
            self._is_retained_log_busy, self._awaits_first_record = True, False
            turn.outputs.reads.append(ReadFirstRestorePoint())

    def _maybe_start_job(self) -> None:
        """Start the most urgent job: freeing space (which a checkpoint may need), a new checkpoint, or a scrub."""
        now_ms, seq = self._turn.now_ms, self._applier.checkpoint_seq
        has_history = self._raft.index.base_seq < self.seq or len(self._restore_points) > 1
        lacks_space = self._is_out_of_space() or self._space.history_to_delete > 0
        if has_history and lacks_space and now_ms >= self._free_space_due_ms:
            seq, self._free_space_due_ms = self.seq, inf
        elif max(self.seq, self._attempted_seq) < seq <= self._raft.durable_seq and now_ms >= self._fold_due_ms:
            self._attempted_seq = seq  # Reset after a transient failure, or when the segment is sealed.
        elif self.seq and now_ms >= self._check_due_ms:
            seq = self.seq
        else:
            return
        # Safety: freeing space may leave a single checkpoint, so it needs a verification begun after the shortage.
        self._may_free_space = lacks_space or self._space.needs_checkpoint
        self.is_folding, self._job_started_ms = True, self._turn.now_ms
        self._turn.outputs.checkpoint_jobs += (MakeCheckpoint(seq),)

    def is_lost(self, seq: int) -> bool:
        """Whether this is an older checkpoint that the last job could neither verify nor rebuild."""
        return seq < max(self._intact, default=0) and seq not in self._intact

    def suspect(self) -> None:
        """Verify the checkpoints now, because one was unreadable."""
        if not self.is_corrupt and not self.is_folding:
            self._check_due_ms = self._turn.now_ms

    def on_sealed(self) -> None:
        self._attempted_seq = 0

    def on_made(self, made: Checkpoint, verified: list[int], repaired: list[str], lost: list[str]) -> None:
        """Handle a successful job. `repaired` and `lost` describe the corrupt checkpoints that it found."""
        self.is_folding = self.is_package_replaced = False
        self._verified = self._intact = verified
        self._check_due_ms = self._turn.now_ms + self._check_pause_ms
        if made.end.seq >= self._failed_seq:
            self._failed_seq, self._unfit_bytes, self._fold_due_ms = 0, None, -inf
        self.is_corrupt = False
        incidents = self._turn.incidents
        incidents.found["checkpoint"] += len(repaired) + len(lost)
        incidents.repaired["checkpoint"] += len(repaired)
        for reason in repaired:
            self._turn.log_event("error", log_events.CHECKPOINT_REBUILT, reason=reason)
        for reason in lost:
            self._turn.log_event("error", log_events.OLD_CHECKPOINT_CORRUPT, reason=reason)
        if made == self.newest:
            return
        self.newest = made
        incidents.checkpoints_made += 1
        self._last_duration_s = self._job_duration_s()
        self.folded_wall_ms = self._turn.wall_ms
        fields: dict[str, object] = {"seq": made.end.seq, "bytes": made.size, "digest": made.digest.hex()}
        self._turn.log_event("info", log_events.CHECKPOINT_MADE, **fields)
        for peer in self._raft.peers:
            self._peers.send(peer, CheckpointMade(made.end.seq, made.end.checksum, made.digest))
        self._compare(self._made)

    def on_not_made(self, seq: int, reason: str, cause: str, size: int, unreadable_after_seq: int | None) -> None:
        """Handle a failed job. `cause` is defined in job.py. `size` is set if the checkpoint did not fit on disk."""
        now_ms = self._turn.now_ms
        self.is_folding = False
        fields: dict[str, object] = {"seq": seq, "reason": reason}
        if cause != job.UNSEALED:  # That job only came too early.
            self._turn.incidents.checkpoints_failed += 1
        if unreadable_after_seq is not None:
            self._scrubber.suspect(unreadable_after_seq)
        if cause == job.CORRUPT and seq == self.seq:
            self._turn.incidents.found["checkpoint"] += 1
            self.is_corrupt = True
        if cause == job.NO_SPACE:
            self._unfit_bytes = size
            self.on_full()
            if self._disk.bytes_needed:  # It is 0 under a quota, or if a fetched checkpoint has taken the space.
                fields["disk_bytes_needed"] = self._disk.bytes_needed
        was_replaced, self.is_package_replaced = self.is_package_replaced, cause == job.PACKAGE_REPLACED
        if not (was_replaced and self.is_package_replaced):
            self._turn.log_event("warning", log_events.CHECKPOINT_FAILED, **fields)
        if seq == self.seq:
            self._failed_seq = max(self._failed_seq, seq)
            self._check_due_ms = self._free_space_due_ms = now_ms + 2 * FOLD_AGAIN_MS
            if cause == job.CORRUPT and self._raft.peers:
                self._records.checkpoint_receiver.begin(seq, "that of this node is damaged")
        elif cause != job.UNSEALED:
            if cause == job.CORRUPT:
                self._check_due_ms = now_ms  # The previous checkpoint may be the corrupt input.
                # The peers may have compacted the corrupt records. This log would then grow forever.
                if self._failed_seq and any(made.seq > self.seq for made in self._made.values()):
                    self._records.checkpoint_receiver.begin(seq, "the log of this node is corrupt")
            self._failed_seq, self._attempted_seq = seq, 0
            self._fold_due_ms = now_ms + FOLD_AGAIN_MS

    def on_told(self, peer: str, message: CheckpointMade) -> None:
        self._made[peer] = message
        self._compare([peer])

    def _compare(self, peers: Iterable[str]) -> None:
        """Compare the newest checkpoint's digest with those of the peers. Log mismatches only for `peers`.

        The same log must produce the same checkpoint. If a quorum agrees on another digest, fetch that checkpoint.
        Diverged logs are detected by repair/divergence.py instead."""
        newest = self.newest
        if newest is None:
            return
        end, digest = newest.end, newest.digest
        others = {
            peer: made.digest
            for peer, made in self._made.items()
            if (made.seq, made.checksum) == (end.seq, end.checksum) and made.digest != digest
        }
        for peer in filter(others.__contains__, peers):
            fields = {"seq": end.seq, "here": digest.hex(), "member": peer, "there": others[peer].hex()}
            self._turn.incidents.divergences["checkpoint"] += 1
            self._turn.log_event("error", log_events.CHECKPOINTS_DIFFER, **fields)
        votes = Counter(digest for peer, digest in others.items() if self._raft.counts(peer))
        if max(votes.values(), default=0) >= self._raft.quorum:
            self._records.checkpoint_receiver.begin(end.seq, "that of this node differs from a majority's")

    # Disk space

    def on_space(self, space: Space) -> None:
        before, self._space = self._space, space
        self._disk.on_space(space)
        if self._unfit_bytes and before.free + before.unfinished < self._unfit_bytes <= space.free:
            self._fold_due_ms = -inf

    def on_full(self) -> None:
        self._free_space_due_ms = -inf
        self._update_bytes_needed()

    def _is_out_of_space(self) -> bool:
        return not self._raft.has_disk_space or self._unfit_bytes is not None

    def _update_bytes_needed(self) -> None:
        self._disk.bytes_needed = self._space.needed(self._unfit_bytes or 0) if self._is_out_of_space() else 0

    def _maybe_ask_early(self) -> None:
        """Ask for a checkpoint before the log leaves no space for one."""
        logged_seq = self._logged[1] if self._logged[0] == self._raft.term else 0
        is_pending = self.is_folding or max(logged_seq, self._applier.checkpoint_seq) > max(
            self.seq, self._attempted_seq
        )
        if is_pending or self._space.seq != self.seq or not self._space.needs_checkpoint or self._raft.leader is None:
            return
        request = self._raft.term, self.seq
        # A member that cannot append may never see the entry that it asked for. It must not keep the others busy.
        may_repeat = self._turn.now_ms >= self._ask_again_ms and self._raft.durable_seq == self._raft.index.last_seq
        if request == self._asked_early and not may_repeat:
            return
        self._asked_early, self._ask_again_ms = request, self._turn.now_ms + FOLD_AGAIN_MS
        if reason := self.want():
            self._turn.log_event("warning", log_events.CANNOT_COMPACT, reason=reason)

    # The retained log

    def on_first_restore_point(self, points: list[RestorePoint]) -> None:
        self._is_retained_log_busy = False
        self._restore_points = points

    def on_compacted(self, base: RecordEnd, points: list[RestorePoint]) -> None:
        self._is_retained_log_busy = self._is_compacting = self._awaits_first_record = False
        if points != self._restore_points or base.seq > self._raft.index.base_seq:
            self._free_space_due_ms = -inf  # If nothing has changed, another attempt would be useless for now.
            if self._unfit_bytes is not None:
                self._fold_due_ms = -inf
        self._records.pins.forget_before(base.seq)
        self._free_space_due_ms = min(self._free_space_due_ms, self._turn.now_ms + FOLD_AGAIN_MS)
        self._restore_points = points
        if base.seq > self._raft.index.base_seq:
            self._raft.compact(base.seq)

    def tell_behind(self, peer: str) -> None:
        """Tell a follower to fetch a checkpoint, because its log ends before this node's log starts.

        Nothing is sent until the retained log has been read, because it may still contain the missing entries."""
        if self.has_read_history:
            self._peers.send(peer, Behind(self._raft.term, self._raft.index.base_seq))

    def tell_to_skip(self, peer: str, last_seq: int) -> None:
        """Tell a follower to fetch a checkpoint, because it needs corrupt records that no member has supplied.

        The others may have compacted them. The follower would then wait until this node does, which takes writes."""
        if self._raft.leading is not None and last_seq <= max(self.seq, self._applier.checkpoint_seq):
            self._peers.send(peer, Behind(self._raft.term, last_seq))

    def on_history(self, found: Run | bool, base: RecordEnd, reason: str) -> None:
        """Add a segment of the retained log to the index. `base` is the end of the record before that segment."""
        self._is_retained_log_busy = False
        if isinstance(found, Run):
            columns = found.last_seqs, found.checksums, list(found.sizes()), found.terms
            self._raft.index.prepend(*columns, (base.seq, base.term, base.checksum))
        elif not found:
            self.has_read_history = True
        if reason:
            fields: dict[str, object] = {"before_seq": self._raft.index.base_seq + 1, "reason": reason}
            self._turn.log_event("warning", log_events.RETAINED_LOG_UNREADABLE, **fields)
