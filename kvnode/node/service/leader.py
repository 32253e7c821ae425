"""Command execution on the leader: evaluate on arrival, log the effects in batches and reply when it is safe.

Safety: A command sees the effects of all earlier commands, including uncommitted ones, so its reply is held. Otherwise
a client could see a write that is later rolled back, or stale data from a deposed leader.

  * A command that wrote, or that read from the open batch, waits until that batch's record commits. The record is
    proposed after the read, so its commit in this term also confirms leadership.
  * Any other read waits for a ReadIndex round sent after it, and for the commit of any uncommitted record that it saw.
"""

from __future__ import annotations

from typing import Final

from kvnode.invariant import InvariantError
from kvnode.net.replies import encode_in_slices
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.monitoring.slow_log import SlowLog
from kvnode.node.queues.waiters import Waiters
from kvnode.node.service.batches import Batches
from kvnode.node.service.executor import NEVER, Executor
from kvnode.node.service.node_commands import NodeCommands
from kvnode.node.service.reads import Reads
from kvnode.node.service.replica_waits import ReplicaWaits
from kvnode.node.service.transactions import Transactions
from kvnode.node.sessions.session import (
    REPLY_BYTES_MAX,
    SLICE_COST,
    Attempt,
    PendingReply,
    RemoteSession,
    RequestBatch,
    Session,
)
from kvnode.node.sessions.sessions import Sessions, may_write
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.command_table import resolve
from kvnode.store.commands.transactions import remember_scripts
from kvnode.store.execution.databases import in_database
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import READ, WRITE, CommandSpec
from kvnode.store.journal import OPEN
from kvnode.store.running import run_in_slices

EXPIRED_KEYS_MAX: Final = 100
"""Maximum keys to expire in one turn, small enough not to delay clients."""
FREEING_REPLY_BYTES_MAX: Final = 4 * 1024
"""Replaces UNLOGGED_BYTES_MAX on a full disk."""


class LeaderService:
    def __init__(
        self,
        sessions: Sessions,
        batches: Batches,
        time: ClusterTime,
        slow_log: SlowLog,
        reads: Reads,
        waits: ReplicaWaits,
        waiters: Waiters,
        session_commands: NodeCommands,
        transactions: Transactions,
    ) -> None:
        self.raft = sessions.raft
        self.evaluation = sessions.applier.evaluation
        self.evaluation.admit_events = sessions.disk.admit_events
        self._batches = batches
        self._time = time
        self._sessions = sessions
        self._turn = sessions.turn
        self._stats = sessions.stats
        self._reads = reads
        self._waits = waits
        self._waiters = waiters
        self._session_commands = session_commands
        self._transactions = transactions
        self._slow_log = slow_log
        self._executor = Executor(sessions, batches, slow_log)
        self._reply_bytes_max = REPLY_BYTES_MAX
        self.wide: list[PendingReply] = []  # the large writes, oldest first
        self._wide_ended_in = 0  # the turn in which the last large write finished
        self._has_freed = False
        self._expiry_rounds = 0
        self.large_write: LongCommand | None = None
        """The large write in progress, if any. Safety: Until it ends, nothing else is evaluated, read or logged,
        because that would expose a partial write."""

    # Running commands

    def can_serve(self) -> bool:
        """Whether this node is a leader that can evaluate commands and write to its log."""
        return self.raft.has_disk_space and self._sessions.disk.refusal is None and self._can_evaluate()

    def _can_evaluate(self) -> bool:
        """Safety: A new leader evaluates nothing until its no-op is committed and applied, as its state may be stale.

        Safety: It also waits for a quorum's clock readings, because any command may set or check an expiry time."""
        leader = self.raft.leading
        return (
            leader is not None
            and leader.has_committed
            and self._sessions.applier.applied_seq >= leader.noop_seq
            and self._sessions.applier.led_term != 0
            and not leader.is_transferring
            and self._time.is_confirmed
            and self.large_write is None
            and not self.evaluation.is_rolling_back
        )

    def free(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Run a command that frees space although the disk is full. Return False if it must wait.

        Its record is small enough for the reserved disk space (see runtime/disk/log_writer.py). The internal commands
        are those of receipts, which log whole elements and therefore have a budget."""
        if isinstance(session, RemoteSession) and session.unlogged_bytes() > FREEING_REPLY_BYTES_MAX:
            self._sessions.cut_short(session)
            return True
        if not self._can_evaluate():
            return False
        disk, executor = self._sessions.disk, self._executor
        executor.bytes_left = budget = disk.copy_bytes_left if spec.internal_name else NEVER
        has_run = self._run_data_commands(session, batch, 1)
        if spec.internal_name:
            disk.copied_bytes += budget - executor.bytes_left
        executor.bytes_left = NEVER
        if not has_run:
            return False
        if executor.takes_long:  # Its record could exceed the reserved space.
            self._sessions.answer(self._sessions.start(session, batch), CommandError(disk.refusal or ""))
        else:
            self._has_freed = True
        return True

    def take_freed(self) -> bool:
        """Return whether keys were deleted on a full disk since the last call."""
        has_freed, self._has_freed = self._has_freed, False
        return has_freed

    def run(self, session: Session) -> None:
        """Run the session's queued commands until one has to wait. The scheduler calls this again later."""
        sessions = self._sessions
        if self._stats.is_due():
            self._stats.sample(self.run, session)
            return
        while (batch := session.batch) is not None and not session.is_blocked and not session.is_backed_up:
            if session.pending_bytes > self._reply_bytes_max:
                return  # resumes once these replies are sent
            if sessions.should_yield(session):
                sessions.run_next_turn(session)
                return
            if session.subscriber is not None:
                if self._session_commands.host.subscriptions.barriers.must_wait(session, batch):
                    return
                if self._session_commands.refuse_for_subscriber(session, batch):
                    continue
            if session.queue is not None:
                if not self._transactions.run(session, batch):
                    return  # resumes once the pending replies are sent
                continue
            if sessions.keyspace.settings and sessions.are_paused and sessions.hold_for_pause(session, batch):
                return
            if batch.deadline_ms <= self._turn.now_ms and sessions.refuse_expired(session, batch):
                continue
            if not self._run_data_commands(session, batch):
                if session.batches and sessions.memory.delays(session):
                    committed_ms = self._turn.now_ms - sessions.disk.uncommitted_ms
                    sessions.keep_waiting(session, committed_ms + sessions.config.request_timeout_ms)
                sessions.wait(session)
                return
            if session.batch is batch and not self._run_special(session, batch):
                return  # resumes once the pending replies are sent

    def _run_data_commands(self, session: Session, batch: RequestBatch, count_max: int = 1 << 30) -> bool:
        """Run the next consecutive reads and writes that need no slicing. They share one pending reply.

        Return False if the next command must wait, for one of the reasons of `Executor.is_stuck`."""
        executor, skips_reply = self._executor, session.skips_reply  # After CLIENT REPLY SKIP, a command runs alone.
        start, count = batch.position, 1 if skips_reply else min(self._turn.budget, count_max)
        pending = PendingReply(session, batch.commands, batch.deadline_ms)
        executor.run(pending, batch, min(len(batch.commands), start + count))
        if pending.replies:
            count = len(pending.replies)
            self._sessions.take(session, batch, count)
            if count != len(batch.commands):
                pending.commands = batch.commands[start : start + count]
            pending.skips_reply = pending.is_blocker = skips_reply
            self._turn.charge_copy(pending.reply_bytes)
            session.pending_bytes += pending.reply_bytes
            session.pending_replies.append(pending)
            self._await_conditions(pending, executor.wrote, executor.has_read)
            if executor.wrote:
                self._log_outcome(pending, executor.written)
            if pending.conditions == 0:
                self._sessions.release(session)
        if executor.is_cut_short and isinstance(session, RemoteSession):
            self._sessions.cut_short(session)
        if executor.is_full:
            self._batches.propose()
        return not executor.is_stuck

    def _await_conditions(self, pending: PendingReply, wrote: bool, reads: bool) -> None:
        """Safety: Hold the reply until the data that it depends on is committed and leadership is confirmed."""
        if wrote:
            pending.session.last_write_seq = self.raft.index.last_seq + len(self.evaluation.effects)
        seen = OPEN if wrote else self.evaluation.seen
        self._batches.add(pending, seen)
        if seen == OPEN:
            pending.is_logged = True
        elif reads:
            self._reads.add(pending, self._ticket())

    def _log_outcome(self, pending: PendingReply, count: int) -> None:
        """Add the outcome of a forwarded request to the open batch. It ends with the first `count` of these commands.

        Safety: A write and its outcome share a record, even if the request has been dropped or times out. The follower
        would otherwise conclude that the write was not applied, and send it again."""
        session = pending.session
        if isinstance(session, RemoteSession) and session.logs_outcome:
            self._batches.outcomes.add(session, pending, count)

    def _ticket(self) -> int:
        ticket = self.raft.read()
        if ticket is None:
            raise InvariantError("no read ticket although the leader has committed in its term")
        return ticket

    def _run_special(self, session: Session, batch: RequestBatch) -> bool:
        """Run the next command if `_run_data_commands` does not handle it.

        Return False if it must wait for earlier replies, as when it would change the mode in which they are retried."""
        command = batch.commands[batch.position]
        try:
            spec = resolve(command)
        except CommandError:
            return True  # `_run_data_commands` reports the error
        if (wait := session.wait_of(spec, command)) is not None:
            if session.pending_replies:
                return False
            self._waiters.start(session, batch, wait)
            return True
        is_long = self._executor.takes_long or spec.is_wide(command)
        if not is_long and (spec.kind is WRITE or (spec.kind is READ and not spec.whole and not session.reads_locally)):
            return True
        if spec.sets_mode and session.pending_replies:
            return False
        if spec.controls_transaction:
            return self._transactions.run(session, batch)
        if spec.is_local:
            if self._session_commands.run(session, batch, spec):
                return True
            self._sessions.wait(session)
            return False
        pending = self._sessions.start(session, batch)
        if spec.waits_for_replicas:
            self._waits.start(pending)
        elif spec.kind is WRITE:
            self.wide.append(pending)
        elif session.reads_locally:
            self._reads.read_locally(pending)
        elif spec.is_wide(command) and self._has_expired(session.database, spec.keys_of(command)):
            self.wide.append(pending)  # the expired keys must be deleted first, which is a write
        else:
            self._reads.add(pending, self._ticket())
        return True

    def _has_expired(self, number: int, keys: list[bytes]) -> bool:
        keyspace = self.evaluation.keyspace
        return keyspace.database(number).expiries.any_expired(keys, keyspace.now_ms)

    def expire_keys(self) -> None:
        """Actively delete some expired keys. If the disk is full, keep at most one such record in flight."""
        keyspace, raft = self.evaluation.keyspace, self.raft
        if not keyspace.has_several and not keyspace.db.expiries.count:
            return
        numbers = [number for number, db in keyspace.databases.items() if db.expiries.count]
        if not numbers or not self._batches.below_uncommitted_limit or not self._can_evaluate():
            return
        if self.evaluation.event_bytes > self._sessions.config.batch_bytes_max:
            return  # During a slow commit, the batch would otherwise grow until its events are dropped.
        is_full = not self.can_serve()
        if is_full and (self._sessions.disk.refusal is None or raft.commit_seq < raft.index.last_seq):
            return
        left = EXPIRED_KEYS_MAX
        self._expiry_rounds += 1
        first = self._expiry_rounds % len(numbers)  # The databases take turns, so that none starves the others.
        for number in numbers[first:] + numbers[:first]:
            expiries = keyspace.database(number).expiries
            while left > 0 and (expired := expiries.expired(keyspace.now_ms, left)):
                self.evaluation.expire_in(number, expired)
                self._has_freed |= is_full
                left -= len(expired)
            if left <= 0 or not expiries.is_indexed(keyspace.now_ms):
                self._turn.outputs.wants_turn = True

    # Large writes and long transactions

    def run_wide(self) -> None:
        """Run some slices of the current or next large write. Each large write gets its own batch."""
        turn, evaluation = self._turn, self.evaluation
        while self.wide:
            pending = self.wide[0]
            if self.large_write is None and pending.session.id < 0 and pending.session.is_gone:
                del self.wide[0]  # Safety: A dropped request must not start, because it may have been fenced.
                continue
            if self.large_write is None and isinstance(pending.session, Attempt) and pending.session.is_canceled:
                self._sessions.run_again(self.wide.pop(0))  # The scheduler drops it.
                continue
            if self.large_write is None and self._sessions.requeue_if_paused(pending):
                del self.wide[0]
                continue
            if self.large_write is None and not (self._batches.below_uncommitted_limit and self.can_serve()):
                return
            if self.large_write is None and self._sessions.memory.delays(pending.session):
                return
            turn.outputs.wants_turn = True
            if self.large_write is None:
                if self._wide_ended_in == turn.number:
                    return  # let the commands that waited for the previous large write run first
                if evaluation.effects:
                    self._batches.propose()
                evaluation.seen = 0
                evaluation.is_partial = True
                self._sessions.evaluate_for(pending.session)
                self.large_write = self._slow_log.timed(pending.session, pending.commands[0], self._slices_of(pending))
            if not turn.has_time():
                return
            turn.budget -= SLICE_COST
            evaluation.pulse()  # A slice may join a reply or a receipt of many megabytes.
            try:
                next(self.large_write)
            except StopIteration as stop:
                self._finish_wide(pending, stop.value)
            except CommandError as error:
                remember_scripts(evaluation, pending.session.scripts, pending.commands[0])
                evaluation.roll_back()
                evaluation.seen = min(evaluation.seen, self.raft.index.last_seq)
                self._finish_wide(pending, error)

    def _slices_of(self, pending: PendingReply) -> LongCommand:
        slices = run_in_slices(self.evaluation, pending.commands[0])
        reply = yield from in_database(self.evaluation.keyspace, pending.session.database, slices)
        return Encoded((yield from encode_in_slices(reply, pending.session.protocol)))

    def _finish_wide(self, pending: PendingReply, reply: Reply) -> None:
        del self.wide[0]
        self._wide_ended_in = self._turn.number
        self.large_write = None
        session, evaluation = pending.session, self.evaluation
        evaluation.is_partial = False
        self._stats.take_nested(evaluation.nested)
        wrote = evaluation.finish(0)
        pending.skips_reply = session.skips_reply
        pending.replies = [
            self._executor.encode_with_seq(pending, reply, wrote, wrote and may_write(pending.commands[0]))
        ]
        self._turn.charge_copy(len(pending.replies[0]))
        pending.conditions = 0
        self._await_conditions(pending, wrote, reads=True)
        if wrote and may_write(pending.commands[0]):  # A read that has only expired keys can be repeated.
            self._log_outcome(pending, 1)
        if wrote and self.can_serve():  # otherwise it is rolled back, or logged if the leadership transfer fails
            self._batches.propose()
        self._sessions.retry_waiting()

    def expire(self) -> None:
        """If the oldest queued large write times out before starting, return all queued ones to their sessions."""
        if self.wide and self.large_write is None and self.wide[0].deadline_ms <= self._turn.now_ms:
            self._requeue_wide()  # each is then refused or retried

    def _requeue_wide(self) -> None:
        """Return all queued large writes to their sessions. None has been logged, so they are safe to retry."""
        wide, self.wide = self.wide, []
        self.evaluation.nested.clear()
        self.large_write = None
        for pending in wide:
            self._sessions.run_again(pending)

    # The open batch

    def maybe_propose(self) -> None:
        if self.large_write is None:
            self._batches.maybe_propose()

    def roll_back(self) -> None:
        """Undo and retry all commands that have not been logged. Large writes are newest, so they are requeued first.

        Safety: A command that was never logged cannot take effect, so the retry cannot apply it twice."""
        self._requeue_wide()
        self._reads.restart()
        self._batches.roll_back()

    def rewind(self) -> None:
        """On a leader that cannot log, roll back to the commit seq, so that no read waits for a record that is stuck.

        The leader then applies its own records like a follower, once they commit."""
        if self._sessions.disk.refusal is not None and self.evaluation.journal.batches:
            self.roll_back()
            self._batches.retry_reads()
            self._sessions.applier.follow(self.raft.commit_seq)

    def maybe_resume(self) -> None:
        """Safety: After `rewind`, commands are evaluated again only once the whole log is applied."""
        applier = self._sessions.applier
        if self.raft.leading is not None and not applier.led_term and applier.applied_seq == self.raft.index.last_seq:
            applier.led_term = self.raft.term
            self._sessions.retry_waiting()

    def lose_leadership(self) -> None:
        self._requeue_wide()
        self._batches.lose_leadership()
