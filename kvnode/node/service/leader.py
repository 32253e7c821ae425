"""Command execution on the leader: evaluate on arrival, log the effects in batches and reply when it is safe.

Safety: A command sees the effects of all earlier commands, including uncommitted ones, so its reply is held. Otherwise
a client could see a write that is later rolled back, or stale data from a deposed leader.

  * A command that wrote, or that read from the open batch, waits until that batch's record commits. The record is
    proposed after the read, so its commit in this term also confirms leadership.
  * Any other read waits for a read barrier, unless the leader has a lease, and for the commit of any uncommitted
    record that it saw.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.commands.server import gets_memory_rule
from kvnode.node.context import NodeContext
from kvnode.node.service.active_expiry import ActiveExpiry
from kvnode.node.service.batches import Batches
from kvnode.node.service.common_steps import CommonSteps
from kvnode.node.service.eviction import Eviction
from kvnode.node.service.executor import NEVER, Executor, Stop
from kvnode.node.service.long_writes import LongWrites
from kvnode.node.sessions.placeholders import PLACEHOLDER
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import PendingReply, RemoteSession, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError
from kvnode.store.command_table import try_resolve
from kvnode.store.execution.spec import READ, WRITE, CommandSpec

FREEING_REPLY_BYTES_MAX: Final = 4 * 1024
"""Replaces UNLOGGED_BYTES_MAX on a full disk."""


class LeaderService:
    def __init__(
        self, node: NodeContext, sessions: Sessions, batches: Batches, time: ClusterTime, common: CommonSteps
    ) -> None:
        self.raft = node.raft
        self.evaluation = node.evaluation
        self._batches = batches
        self._time = time
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._common = common
        self._executor = Executor(node, sessions, batches, common)
        self.eviction = Eviction(node, sessions, batches, self.can_serve)
        self.long_writes = LongWrites(node, sessions, batches, self._executor, self.eviction, self.can_serve)
        self.expiry = ActiveExpiry(node, sessions, batches, self._can_evaluate)
        self._has_freed = False

    # Running commands

    def can_serve(self) -> bool:
        """Whether this node is a leader that can evaluate commands and write to its log."""
        return self.raft.has_disk_space and self._node.disk.refusal is None and self._can_evaluate()

    def _can_evaluate(self) -> bool:
        """Safety: A new leader evaluates nothing until its no-op is committed and applied, as its state may be stale.

        Safety: It also waits for a quorum's clock readings, because any command may set or check an expiry time."""
        leader = self.raft.leading
        return (
            leader is not None
            and leader.has_committed
            and self._node.applier.applied_seq >= leader.noop_seq
            and self._node.applier.led_term != 0
            and not leader.is_transferring
            and self._time.is_confirmed
            and self.long_writes.running is None
            and not self.evaluation.is_rolling_back
        )

    def free(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Run a command that frees space although the disk is full. Return False if it must wait.

        Its record is small enough for the reserved disk space (see runtime/disk/log_writer.py). A command that adds
        data must fit in its budget (queues/disk_margin.py)."""
        if isinstance(session, RemoteSession) and session.unlogged_bytes() > FREEING_REPLY_BYTES_MAX:
            self._sessions.cut_short(session)
            return True
        if not self._can_evaluate():
            return False
        disk, executor = self._node.disk, self._executor
        command = batch.commands[batch.position]
        budget = self._common.disk_margin.budget(session, spec, command)
        executor.bytes_left = NEVER if budget is None else budget
        stop = self._run_data_commands(session, batch, 1)
        if budget is not None:
            disk.copied_bytes += budget - executor.bytes_left
        executor.bytes_left = NEVER
        if stop is Stop.STUCK:
            return False
        if stop is Stop.LONG:  # Its record could exceed the reserved space.
            self._common.disk_margin.on_refused(session, spec, command)
            self._sessions.answer_next(session, batch, CommandError(disk.refusal or ""))
        else:
            self._has_freed = True
        return True

    def take_freed(self) -> bool:
        """Return whether keys were deleted on a full disk since the last call."""
        has_freed = self._has_freed or self.expiry.has_freed
        self._has_freed = self.expiry.has_freed = False
        return has_freed

    def run(self, session: Session) -> None:
        """Run the session's queued commands until one has to wait. The scheduler calls this again later."""
        sessions = self._sessions
        if self._node.stats.is_due():
            self._node.stats.sample(self.run, session)
            return
        while (batch := self._common.next_batch(session, may_overlap=True)) is not None:
            if batch.deadline_ms <= self._turn.now_ms and sessions.refuse_expired(session, batch):
                continue
            stop = self._run_data_commands(session, batch)
            if stop is Stop.EXPIRING:
                sessions.wait_for_expiry(session)
                return
            if stop is Stop.EVICTING and self.eviction.evict_some():
                continue
            if stop is Stop.STUCK or stop is Stop.EVICTING:
                if session.batches and (stop is Stop.EVICTING or sessions.memory.delays(session)):
                    sessions.deadlines.wait_for_commits(session)
                sessions.wait(session)
                return
            if session.batch is batch and not self._run_special(session, batch, stop):
                return  # resumes once the pending replies are sent

    def _run_data_commands(self, session: Session, batch: RequestBatch, count_max: int = 1 << 30) -> Stop:
        """Run the next consecutive reads and writes that need no slicing. They share one pending reply."""
        executor, skips_reply = self._executor, session.output.skips_reply  # A command without a reply runs alone.
        start, count = batch.position, 1 if skips_reply else min(self._turn.budget, count_max)
        pending = PendingReply(session, batch.commands, batch.deadline_ms)
        stop = executor.run(pending, batch, min(len(batch.commands), start + count))
        if pending.replies:
            count = len(pending.replies)
            self._sessions.take(session, batch, count)
            if count != len(batch.commands):
                pending.commands = batch.commands[start : start + count]
            pending.skips_reply = pending.is_blocker = skips_reply
            self._turn.charge_copy(pending.reply_bytes)
            session.output.pending_bytes += pending.reply_bytes
            session.pending_replies.append(pending)
            executor.hold_reply(pending, executor.wrote, executor.needs_round(), executor.written)
        if stop is Stop.CUT_SHORT and isinstance(session, RemoteSession):
            self._sessions.cut_short(session)
        elif stop is Stop.BATCH_FULL:
            self._batches.propose()
        return stop

    def _run_special(self, session: Session, batch: RequestBatch, stop: Stop) -> bool:
        """Run the next command if `_run_data_commands` does not handle it.

        Return False if it must wait for earlier replies, as when it would change the mode in which they are retried."""
        command = batch.commands[batch.position]
        if (spec := try_resolve(command)) is None:
            return True  # `_run_data_commands` reports the error
        if (wait := session.wait_of(spec, command)) is not None:
            if session.pending_replies:
                return False
            self._common.waiters.start(session, batch, wait)
            return True
        is_long = stop is Stop.LONG or spec.is_wide(command)
        if not is_long and (spec.kind is WRITE or (spec.kind is READ and not spec.whole and not session.reads_locally)):
            return True
        if spec is PLACEHOLDER:
            return True
        if session.pending_replies:
            if spec.name == "MULTI" and len(session.batches) > 1:
                session.merge_batches()  # Its EXEC may be in a later batch.
                batch = session.batches[0]
            if self._common.pipelines.rewrite(session, batch, batch.position):
                return True
        if (spec.sets_mode or spec.waits_for_replicas) and session.pending_replies:
            return False
        if spec.controls_transaction:
            return self._common.transactions.run(session, batch)
        if spec.is_local:
            if session.pending_replies and gets_memory_rule(spec.name, command):
                return False  # The connection may have just set it, which takes effect with the commit.
            if self._common.commands.run(session, batch, spec):
                return True
            self._sessions.wait(session)
            return False
        pending = self._sessions.start(session, batch)
        if spec.waits_for_replicas:
            self._common.replica_waits.start(pending)
        elif spec.kind is WRITE:
            self.long_writes.queue.append(pending)
        elif session.reads_locally:
            self._common.reads.read_locally(pending)
        elif spec.is_wide(command) and self._has_expired(session.database, spec.keys_of(command)):
            self.long_writes.queue.append(pending)  # the expired keys must be deleted first, which is a write
        else:
            pending.deferred_ms = self.evaluation.now_ms
            if self._executor.lease_confirms_read():
                self._common.reads.run_confirmed(pending, self.raft.commit_seq)
            else:
                self._common.reads.defer(pending, self._executor.barrier())
        return True

    def _has_expired(self, number: int, keys: list[bytes]) -> bool:
        keyspace = self.evaluation.keyspace
        return keyspace.database(number).any_expired(keys, keyspace.now_ms)

    # The open batch

    def maybe_propose(self) -> None:
        if self.long_writes.running is None:
            self._batches.maybe_propose()

    def roll_back(self) -> None:
        """Undo and retry all commands that have not been logged. Long writes are newest, so they are requeued first.

        Safety: A command that was never logged cannot take effect, so the retry cannot apply it twice."""
        self.long_writes.requeue()
        self._common.reads.restart()
        self._batches.roll_back()

    def rewind(self) -> None:
        """On a leader that cannot log, roll back to the commit seq, so that no read waits for a record that is stuck.

        The leader then applies its own records like a follower, once they commit."""
        if self._node.disk.refusal is not None and self.evaluation.journal.batches:
            self.roll_back()
            self._batches.retry_reads()
            self._node.applier.follow(self.raft.commit_seq)

    def maybe_resume(self) -> None:
        """Safety: After `rewind`, commands are evaluated again only once the whole log is applied."""
        applier = self._node.applier
        if self.raft.leading is not None and not applier.led_term and applier.applied_seq == self.raft.index.last_seq:
            applier.led_term = self.raft.term
            self._sessions.retry_waiting()

    def lose_leadership(self) -> None:
        self.long_writes.requeue()
        self._batches.lose_leadership()
