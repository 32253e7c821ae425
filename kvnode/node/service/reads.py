"""Reads that wait for leadership confirmation, for the log to be applied, or for their next slice of time.

The leader evaluates ordinary reads on arrival, and they wait here only for a ReadIndex round. Other reads, such as
those on a follower or of the whole keyspace, are deferred. They are evaluated once Raft has confirmed their ticket and
the seq that it returned has been applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final

from kvnode.net.replies import encode_in_slices
from kvnode.node.applying import DeferredApplier
from kvnode.node.cluster_time import ClusterTime
from kvnode.node.sessions.session import (
    COPY_COST_SHIFT,
    REPLY_BYTES_MAX,
    SLICE_COST,
    Command,
    PendingReply,
    RequestBatch,
    Session,
)
from kvnode.node.sessions.sessions import NO_LEADER, Sessions
from kvnode.node.slow_log import SlowLog
from kvnode.reply import CommandError
from kvnode.store.commands.scans import read_wide
from kvnode.store.commands.spec import CommandSpec, Reading
from kvnode.store.commands.table import GET, resolve
from kvnode.store.committed import Committed

EXPIRY_PENDING: Final = "CLUSTERDOWN timed out waiting for expired keys to be deleted; the command was not applied"
BLOCKED: Final = "blocked"
"""Yielded by a long read that cannot continue in this turn."""


class Ticket:
    """A ReadIndex request and the replies waiting for its confirmation."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.pending_replies: list[PendingReply] = []


class Reads:
    """Queues waiting reads and evaluates the deferred ones against `committed`, a view of the committed state."""

    def __init__(self, sessions: Sessions, late_applier: DeferredApplier, slow_log: SlowLog, time: ClusterTime) -> None:
        applier = late_applier.applier
        self.committed = Committed(applier.keyspace, applier.evaluation.layers)
        self._local = Committed(applier.keyspace, applier.evaluation.layers, hides_past=True)
        self._sessions = sessions
        self._turn = sessions.turn
        self._stats = sessions.stats
        self._late_applier = late_applier
        self._applier = late_applier.applier
        self._slow_log = slow_log
        self._time = time
        self._tickets: list[Ticket] = []  # in request order
        self._applying: list[tuple[int, int, PendingReply]] = []  # a heap by seq
        self._order = count()
        self._long: deque[PendingReply] = deque()

    # Confirming

    def add(self, pending: PendingReply, ticket: int, seq: int = 0) -> None:
        """Make `pending` wait for `ticket`. A deferred read also waits until at least `seq` is applied."""
        if pending.replies:
            pending.conditions += 1  # evaluated on arrival
        pending.read_seq = seq
        # Most reads share the previous read's ticket. Checking the last one is cheaper than a dict lookup.
        if not self._tickets or self._tickets[-1].number != ticket:
            self._tickets.append(Ticket(ticket))
        self._tickets[-1].pending_replies.append(pending)

    def on_ready(self, ticket: int, seq: int) -> None:
        applied_seq = self._applier.applied_seq
        ready = [waiting for waiting in self._tickets if waiting.number <= ticket]
        self._tickets = [waiting for waiting in self._tickets if waiting.number > ticket]
        for waiting in ready:
            for pending in waiting.pending_replies:
                if pending.conditions == 0:
                    continue  # already refused or requeued
                if pending.replies:
                    pending.conditions -= 1
                    if pending.conditions == 0:
                        self._sessions.release(pending.session)
                elif seq <= applied_seq >= pending.read_seq and self._may_evaluate():
                    self._evaluate(pending)
                else:
                    heappush(self._applying, (max(seq, pending.read_seq), next(self._order), pending))

    def void(self) -> None:
        """Cancel all tickets and retry the deferred reads that were waiting for them.

        Reads that were evaluated on arrival have already been handled by `Batches.lose_leadership`."""
        tickets, self._tickets = self._tickets, []
        for waiting in tickets:
            for pending in waiting.pending_replies:
                if pending.conditions and not pending.replies:
                    self._sessions.run_again(pending)

    # Evaluating

    def is_for_leader(self, session: Session, spec: CommandSpec, command: Command) -> bool:
        """Whether this read must be evaluated by the leader because one of its keys may have expired.

        Safety: Only the leader expires keys, so that all nodes agree on whether a key exists. A follower forwards reads
        of keys that have expired or are about to. A leader that cannot evaluate commands, and so reads the committed
        state, waits until the expired key has been deleted."""
        keyspace = self._applier.keyspace
        if spec.whole or session.reads_locally:
            return False
        if not self._time.is_confirmed:
            return any(map(self.committed.deadline, spec.keys_of(command)))
        if self._sessions.raft.leading:
            return self.committed.has_overdue(spec.keys_of(command))
        return keyspace.deadlines.count > 0 and any(map(keyspace.expects, spec.keys_of(command)))

    @property
    def waits_for_applying(self) -> bool:
        """Whether any read is waiting for the log to be applied."""
        return bool(self._applying)

    def on_applied(self, applied_seq: int) -> None:
        while self._applying and self._applying[0][0] <= applied_seq:
            if not self._may_evaluate():
                self._turn.outputs.wants_turn = True
                return
            self._evaluate(heappop(self._applying)[2])

    def _may_evaluate(self) -> bool:
        """Whether the turn has budget left to evaluate a read, and the state is safe to read.

        Safety: Reads wait while a record is partly applied, because they would see a partial write."""
        return self._turn.budget > 0 and not self._applier.is_halfway

    def read_locally(self, pending: PendingReply) -> None:
        """Serve READONLY reads from this node's committed state, without confirmation from the leader."""
        self._late_applier.apply()
        if self._may_evaluate():
            self._evaluate(pending)
        else:
            heappush(self._applying, (self._applier.applied_seq, next(self._order), pending))

    def start_long(self, pending: PendingReply, reading: Reading, *, sees_keys: bool = True) -> None:
        """Queue a command that runs in slices. If `sees_keys` is False, it does not wait for the key index."""
        command = pending.commands[len(pending.replies)]
        answering = self._answer_in_slices(pending, reading, sees_keys, resolve(command))
        pending.reading = self._slow_log.timed(pending.session, command, answering)
        self._long.append(pending)
        self._turn.outputs.wants_turn = True

    def _answer_in_slices(
        self, pending: PendingReply, reading: Reading, sees_keys: bool, spec: CommandSpec
    ) -> Generator[Any, None, bytes]:
        """Run a long read and encode its reply, both in slices. Return the encoded reply."""
        session = pending.session
        if spec.lists_keys and not session.reads_locally:
            yield from self._wait_for_expiry(pending)
        if sees_keys:
            yield from self.committed.wait()
        seq = self._applier.applied_seq  # with nothing left to merge, the snapshot is taken at once
        reply = yield from reading
        if spec.name == "MGET" and isinstance(reply, list):
            self._stats.looked_up(reply)
        if session.is_silent or session.skips_reply:
            return session.encode(reply, seq)
        data = yield from encode_in_slices(reply, session.protocol)
        return b"*2\r\n:%d\r\n%b" % (seq, data) if session.tells_seq else data

    def _wait_for_expiry(self, pending: PendingReply) -> Generator[Any, None, None]:
        """Wait until the keys that had expired when the request arrived are deleted. Later ones could starve it."""
        keyspace, turn = self._applier.keyspace, self._turn
        arrived_ms = min(turn.now_ms, pending.deadline_ms - self._sessions.config.request_timeout_ms)
        while keyspace.deadlines.count and self._sessions.raft.leading is not None and not self._time.is_confirmed:
            yield BLOCKED
        while True:
            time_ms = keyspace.now_ms - int(turn.now_ms - arrived_ms)  # Cluster time may be corrected meanwhile.
            if not self.committed.may_have_expired(time_ms):
                pending.timeout_error = ""
                return
            pending.timeout_error = EXPIRY_PENDING
            yield BLOCKED if keyspace.deadlines.is_indexed(time_ms) else True

    def _evaluate(self, pending: PendingReply) -> None:
        """Evaluate the commands that have no reply yet, stopping at the first long read."""
        session, applied_seq = pending.session, self._applier.applied_seq
        if pending.conditions == 0 or session.is_gone:
            return
        stats = self._stats
        if stats.is_due():
            stats.sample(self._evaluate, pending)
            return
        committed = self._local if session.reads_locally else self.committed
        reply_bytes = gets = misses = 0
        reply: Any
        for command in pending.commands[len(pending.replies) :]:
            try:
                spec = resolve(command)
                is_enough = reply_bytes > REPLY_BYTES_MAX or (spec is not GET and not self._turn.has_time())
                # Check expiry again, because entries applied since the read arrived may have added an expiring key.
                if (is_enough and pending.replies) or self.is_for_leader(session, spec, command):
                    rest = RequestBatch(pending.commands[len(pending.replies) :], pending.deadline_ms, 0)
                    session.batches.insert(0, rest)
                    pending.commands = pending.commands[: len(pending.replies)]
                    break
                if spec is GET:
                    reply = committed.get(command[1])
                    gets += 1
                    misses += reply is None
                elif spec.is_wide(command):
                    reply = read_wide(committed, spec, command)
                else:
                    reply = spec.evaluate(committed, command)  # type: ignore[misc]
                    if not isinstance(reply, Generator):
                        stats.of(spec.name).calls += 1
                        if spec.name == "MGET":
                            stats.looked_up(reply)
            except CommandError as error:
                reply = error
                if not stats.refused(command):
                    stats.of(resolve(command).name).calls += 1
            if isinstance(reply, Generator):
                self.start_long(pending, reply)
                break
            pending.replies.append(session.encode(reply, applied_seq))
            reply_bytes += len(pending.replies[-1])
        if gets:
            stats.of("GET").calls += gets
            stats.misses += misses
        if pending.reading is not None:
            return
        self._turn.budget -= len(pending.commands) + (reply_bytes >> COPY_COST_SHIFT)
        pending.conditions = 0
        self._sessions.release(session)

    def run_long(self) -> None:
        """Run slices of the long reads in round-robin order, at least one slice even if the budget is spent.

        A read that is blocked, for example on a commit, does not request another turn."""
        turn = self._turn
        waiting: list[PendingReply] = []
        while self._long and not self._applier.is_halfway:
            pending = self._long.popleft()
            if pending.reading is None or pending.conditions == 0 or pending.session.is_gone:
                if pending.reading is not None:
                    pending.reading.close()
                    pending.reading = None
                continue
            try:
                pause = next(pending.reading)
                if pause == BLOCKED or (pause and not self.committed.is_clear):
                    waiting.append(pending)
                    continue
                self._long.append(pending)
            except StopIteration as stop:
                self._end_long(pending, stop.value)
            except CommandError as error:
                self._end_long(pending, pending.session.encode(error, self._sessions.known_seq))
            turn.budget -= SLICE_COST
            if turn.budget <= 0:
                break
        if self._long:
            turn.outputs.wants_turn = True
        self._long += waiting

    def _end_long(self, pending: PendingReply, encoded: bytes) -> None:
        pending.reading = None
        pending.replies.append(encoded)
        self._evaluate(pending)

    def expire(self) -> None:
        """Refuse the reads that have timed out. A read has no effect, so its outcome is never unknown."""
        waiting = [pending for ticket in self._tickets for pending in ticket.pending_replies]
        waiting += [pending for _, _, pending in self._applying]
        waiting += self._long
        for pending in waiting:
            if pending.conditions and pending.deadline_ms <= self._turn.now_ms:
                self._sessions.answer_refused(pending, pending.timeout_error or NO_LEADER)
