"""The leader's writes that run in slices over several turns. They run one at a time, and each gets its own batch."""

from __future__ import annotations

from collections.abc import Callable

from kvnode.net.replies import encode_in_slices
from kvnode.node.context import NodeContext
from kvnode.node.service.batches import Batches
from kvnode.node.service.eviction import Eviction
from kvnode.node.service.executor import Executor
from kvnode.node.sessions.session import Attempt, PendingReply, RemoteSession
from kvnode.node.sessions.sessions import Sessions, may_write
from kvnode.node.turn import SLICE_COST
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.command_table import resolve
from kvnode.store.commands.transactions import remember_scripts
from kvnode.store.execution.databases import in_database
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.expiries import Expiring
from kvnode.store.running import run_in_slices


class LongWrites:
    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        batches: Batches,
        executor: Executor,
        eviction: Eviction,
        can_serve: Callable[[], bool],
    ) -> None:
        self.queue: list[PendingReply] = []  # oldest first
        self.running: LongCommand | None = None
        """The slices of `queue[0]`, once it has started. Safety: Until it ends, nothing else is evaluated, read or
        logged, because that would expose a partial write."""
        self._node = node
        self._sessions = sessions
        self._batches = batches
        self._executor = executor
        self._eviction = eviction
        self._can_serve = can_serve
        self._ended_turn = 0  # the turn in which the last one finished

    def run(self) -> None:
        """Run some slices of the current or next write."""
        turn, evaluation = self._node.turn, self._node.evaluation
        while self.queue:
            pending = self.queue[0]
            if self.running is None:
                if self._withdraw(pending):
                    del self.queue[0]
                    continue
                self._maybe_start(pending)
            if self.running is None:
                return
            turn.outputs.wants_turn = True
            if not turn.has_time():
                return
            turn.budget -= SLICE_COST
            evaluation.pulse()  # A slice may join a reply or a receipt of many megabytes.
            try:
                next(self.running)
            except StopIteration as stop:
                self._finish(pending, stop.value)
            except Expiring:
                self._wait_for_expiry(pending)
            except CommandError as error:
                remember_scripts(evaluation, pending.session.scripts, pending.commands[0])
                evaluation.roll_back()
                evaluation.seen = min(evaluation.seen, self._node.raft.index.last_seq)
                self._finish(pending, error)

    def _withdraw(self, pending: PendingReply) -> bool:
        """Return whether a queued write must not start any more. Unless it was dropped, it returns to its session."""
        session = pending.session
        if isinstance(session, RemoteSession) and session.is_gone:
            return True  # Safety: A dropped request must not start, because it may have been fenced.
        if isinstance(session, Attempt) and session.is_canceled:
            self._sessions.run_again(pending)  # The scheduler drops it.
            return True
        return self._sessions.requeue_if_held(pending)

    def _maybe_start(self, pending: PendingReply) -> None:
        session, turn, evaluation = pending.session, self._node.turn, self._node.evaluation
        if not self._batches.below_uncommitted_limit or not self._can_serve() or self._sessions.memory.delays(session):
            return
        if self._ended_turn == turn.number:  # The commands that waited for the previous write run first.
            turn.outputs.wants_turn = True
            return
        if not self._make_room(pending):
            turn.outputs.wants_turn = True
            return
        if evaluation.effects:
            self._batches.propose()
        evaluation.seen = 0
        evaluation.is_partial = True
        self._sessions.evaluate_for(session)
        self.running = self._executor.slow_log.timed(session, pending.commands[0], self._slices_of(pending))

    def _make_room(self, pending: PendingReply) -> bool:
        """Return whether the write has room. If it returned to its session instead, short writes would take it all."""
        limit, host = self._node.evaluation.memory_limit, self._node.evaluation.host
        spec = resolve(pending.commands[0])
        if not limit.needs_room(host, spec):
            return True
        if self._eviction.evict_some():
            for each in self.queue:
                self._sessions.deadlines.wait_in_queue(each, self._node.turn.now_ms)
        return not limit.needs_room(host, spec)

    def _slices_of(self, pending: PendingReply) -> LongCommand:
        slices = run_in_slices(self._node.evaluation, pending.commands[0])
        reply = yield from in_database(self._node.keyspace, pending.session.database, slices)
        self._node.stats.on_write(resolve(pending.commands[0]), pending.commands[0], reply)
        return Encoded((yield from encode_in_slices(reply, pending.session.protocol)))

    def _finish(self, pending: PendingReply, reply: Reply) -> None:
        turn, evaluation = self._node.turn, self._node.evaluation
        del self.queue[0]
        self.running, self._ended_turn = None, turn.number
        evaluation.is_partial = False
        self._node.stats.take_nested(evaluation.nested)
        wrote = evaluation.finish(0)
        owns_entry = wrote and may_write(pending.commands[0])  # A read that has only expired keys can be repeated.
        pending.skips_reply = pending.session.output.skips_reply
        pending.replies.append(self._executor.encode_with_seq(pending, reply, wrote, owns_entry))
        turn.charge_copy(len(pending.replies[0]))
        self._executor.hold_reply(pending, wrote, needs_round=True, written=int(owns_entry))
        if wrote and self._can_serve():  # otherwise it is rolled back, or logged if the leadership transfer fails
            self._batches.propose()
        self._sessions.retry_waiting()

    def _wait_for_expiry(self, pending: PendingReply) -> None:
        """Safety: The write is rolled back before it returns to its session, so that it is not applied twice."""
        self._node.evaluation.roll_back()
        del self.queue[0]
        self.running, self._ended_turn = None, self._node.turn.number
        self._node.evaluation.nested.clear()
        if not pending.session.is_gone:
            pending.cancel()
            self._sessions.wait_for_expiry(pending.session)

    def expire(self) -> None:
        """If the oldest write times out before starting, requeue all. Each is then refused or retried."""
        if self.queue and self.running is None and self.queue[0].deadline_ms <= self._node.turn.now_ms:
            self.requeue()

    def requeue(self) -> None:
        """Return all writes to their sessions. None has been logged, so they are safe to retry."""
        queue, self.queue, self.running = self.queue, [], None
        self._node.evaluation.nested.clear()
        for pending in queue:
            self._sessions.run_again(pending)
