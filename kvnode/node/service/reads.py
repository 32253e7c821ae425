"""Reads that wait for leadership confirmation, for the log to be applied, or for their next slice of time.

The leader evaluates ordinary reads on arrival, and they wait here only for their read barrier. Other
reads, such as those on a follower or of the whole keyspace, are deferred until they have passed it (read_barriers.py).

Safety: Deferred reads see the live keyspace, which on the leader includes uncommitted writes. Their replies wait until
those are committed, even after READONLY. After a rollback, the reads run again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final

from kvnode.net.replies import encode_in_slices
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.context import NodeContext
from kvnode.node.monitoring.slow_log import SlowLog
from kvnode.node.read_barriers import ReadBarrier, ReadBarriers
from kvnode.node.service.batches import Batches
from kvnode.node.service.read_queues import ReadQueue, ReadQueues
from kvnode.node.sessions.memory import SMALL_BYTES
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import REPLY_BYTES_MAX, PendingReply, RemoteSession, Session
from kvnode.node.sessions.sessions import NO_LEADER, Sessions
from kvnode.node.turn import SLICE_COST
from kvnode.reply import CommandError, Reply, over_limit
from kvnode.store.command_table import GET, resolve
from kvnode.store.commands.transactions import size_of
from kvnode.store.execution.arguments import INT64_MAX
from kvnode.store.execution.databases import in_database
from kvnode.store.execution.scanning import empty_page
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, CommandSpec, is_common_reply
from kvnode.store.expiries import EXPIRY_PENDING
from kvnode.store.journal import OPEN
from kvnode.store.table import memory_to_read
from kvnode.store.view import DETACHED, Snapshot, View

TOO_SLOW: Final = over_limit(
    "CLUSTERDOWN the read did not finish in time, and the command was not applied", "request_timeout_ms"
)
EXPIRES_SOON_MS: Final = 500
"""This exceeds the difference between the members' cluster times."""
READS_ANY_KEY: Final = ("KEYS", "RANGE", "SORT_RO", "DEBUG|DIGEST")
KEYS_SAMPLED: Final = 100
BLOCKED: Final = "blocked"
"""Yielded by a long read that cannot continue in this turn."""


class Reads:
    """Queues waiting reads and evaluates the deferred ones."""

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        read_barriers: ReadBarriers,
        batches: Batches,
        slow_log: SlowLog,
        time: ClusterTime,
    ) -> None:
        self._keyspace = node.keyspace
        self._view = View(self._keyspace)
        self._local_view = View(self._keyspace, hides_expired=True)
        self._batches = batches
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._stats = node.stats
        self._applier = node.applier
        self._slow_log = slow_log
        self._time = time
        self.barriers = read_barriers
        self._applying: list[tuple[int, int, PendingReply]] = []  # a heap by seq
        self._order = count()
        self._long: deque[PendingReply] = deque()
        self._memory = sessions.memory
        self._queues = ReadQueues(node, sessions)

    # Confirming

    def defer(self, pending: PendingReply, barrier: ReadBarrier) -> None:
        """Evaluate the commands once they have passed `barrier`."""
        pending.is_deferred = True
        barrier.pending_replies.append(pending)

    def run_confirmed(self, pending: PendingReply, seq: int) -> None:
        """Evaluate commands that need no barrier, once `seq` is applied."""
        pending.is_deferred = True
        self.on_confirmed([pending], seq)

    def on_confirmed(self, confirmed: list[PendingReply], seq: int) -> None:
        applied_seq = self._applier.applied_seq
        for pending in confirmed:
            if not pending.is_waiting:
                continue
            if not pending.is_deferred:
                if pending.satisfy():
                    self._sessions.release(pending.session)
            elif seq <= applied_seq and self._may_evaluate():
                self._evaluate(pending)
            else:
                heappush(self._applying, (seq, next(self._order), pending))

    def on_canceled(self, canceled: list[PendingReply]) -> None:
        """Retry the deferred reads. `Batches.lose_leadership` has handled those that were evaluated on arrival."""
        for pending in canceled:
            if pending.is_waiting and pending.is_deferred:
                self._sessions.run_again(pending)

    def restart(self) -> None:
        """Retry the deferred reads, because writes that they have seen, or that precede them, are being rolled back.

        A long read of a committed snapshot continues. Otherwise repeated rollbacks on a full disk could starve it."""
        for session in self._sessions.all():
            if session.is_blocked and (last := session.pending_replies[-1]).is_deferred and last.is_waiting:
                is_unaffected = last.is_detached and last.read_seq <= self._node.raft.commit_seq
                if not is_unaffected:
                    self._sessions.run_again(last)

    # Evaluating

    def is_for_leader(self, session: Session, spec: CommandSpec, command: Command, deferred_ms: int = 0) -> bool:
        """Whether this read must be evaluated by the leader because one of its keys or their fields may have expired.

        Safety: Only the leader expires keys, so that all nodes agree on whether a key exists. A follower forwards reads
        of keys that have expired or are about to. A leader that cannot evaluate commands waits until
        the expired key has been deleted.

        Fields that have expired since `deferred_ms` are ignored, because a large hash may always have some."""
        keyspace = self._keyspace
        db = keyspace.database(session.database) if session.database else keyspace.db
        if spec.whole or session.reads_locally or not db.has_ttls:
            return False
        keys = spec.keys_of(command)
        if not self._time.is_confirmed:
            return db.any_expired(keys, INT64_MAX)
        ahead_ms = 0 if self._node.raft.leading else EXPIRES_SOON_MS
        time_ms = keyspace.now_ms + ahead_ms
        return db.expiries.any_expired(keys, time_ms) or db.field_expiries.any_expired(keys, deferred_ms or time_ms)

    @property
    def waits_for_applying(self) -> bool:
        """Whether any read is waiting for the log to be applied."""
        return bool(self._applying)

    def on_applied(self, applied_seq: int) -> None:
        if self._queues.queues:
            self._queues.advance(self._may_continue, self._start)
        while self._applying and self._applying[0][0] <= applied_seq:
            if not self._may_continue():
                return
            self._evaluate(heappop(self._applying)[2])

    def _may_continue(self) -> bool:
        """Return whether a waiting read may be evaluated now. If not, ask for another turn.

        A long write asks for its own turns. It needs none during a cooldown, in which the node would otherwise spin."""
        if self._may_evaluate():
            return True
        if not self._applier.evaluation.is_partial:
            self._turn.outputs.wants_turn = True
        return False

    def _may_evaluate(self) -> bool:
        """Whether the turn has budget left to evaluate a read, and the state is safe to read.

        Safety: Reads wait while a write is partly applied, evaluated or rolled back.

        Safety: They also wait until a deposed leader has begun its rollback. The new leader's commit seq may already
        cover the seqs of lost writes, which would then count as committed."""
        is_deposed = 0 < self._applier.led_term < self._node.raft.term
        return self._turn.budget > 0 and not self._applier.is_halfway and not is_deposed

    def read_locally(self, pending: PendingReply) -> None:
        """Serve READONLY reads from this node's data, without confirmation from the leader."""
        pending.is_deferred = True
        self._node.deferred_applier.apply()
        if self._may_evaluate():
            self._evaluate(pending)
        else:
            heappush(self._applying, (self._applier.applied_seq, next(self._order), pending))

    def start_session_command(self, pending: PendingReply, long_read: LongCommand, spec: CommandSpec) -> None:
        """Queue a session command that runs in slices, such as CLIENT LIST."""
        self._prepare_long(pending, long_read, sees_keys=spec.name in READS_ANY_KEY)
        queue = self._queues.admit(pending, spec.name, self._memory_for(spec, pending.commands[0]))
        if queue is None:
            self._start(pending)
        else:
            queue.waiting.append(pending)

    def _start(self, pending: PendingReply) -> None:
        """Run a read that its queue has admitted."""
        if pending.long_read is None:
            self._evaluate(pending)
        else:
            self._long.append(pending)
            self._turn.outputs.wants_turn = True

    def _prepare_long(self, pending: PendingReply, long_read: LongCommand, *, sees_keys: bool) -> None:
        """Set up the slices of the last command of `pending`."""
        command = pending.commands[-1]
        pending.is_deferred, pending.is_detached = sees_keys, not sees_keys
        answering = self._answer_in_slices(pending, long_read, resolve(command))
        if pending.session.database:
            answering = in_database(self._keyspace, pending.session.database, answering)
        pending.long_read = self._slow_log.timed(pending.session, command, answering)

    def _answer_in_slices(
        self, pending: PendingReply, long_read: LongCommand, spec: CommandSpec
    ) -> Generator[Any, None, bytes]:
        """Run a long read and encode its reply, both in slices. Return the encoded reply."""
        session = pending.session
        if spec.lists_keys and not session.reads_locally:
            if not (yield from self._wait_for_expiry(pending, spec)):
                long_read = empty_page(pending.commands[-1][1])
        elif spec.group == "hash" and not session.reads_locally:
            # Safety: Since the read was checked, a hash with expired fields may have been renamed to its key.
            keys, time_ms = spec.keys_of(pending.commands[-1]), pending.deferred_ms or self._keyspace.now_ms
            while self._keyspace.db.field_expiries.any_expired(keys, time_ms):
                yield from self._wait_for_record(pending)
        reply = yield from long_read
        pending.is_detached = True
        seq = pending.read_seq if pending.is_deferred else self._sessions.known_seq
        if spec.name == "MGET" and isinstance(reply, list):
            self._stats.looked_up(reply)
        if session.output.is_silent or session.output.skips_reply:
            return self._encode(pending, reply, seq)
        data = yield from encode_in_slices(reply, session.protocol)
        return b"*2\r\n:%d\r\n%b" % (seq, data) if session.tells_seq else data

    def _encode(self, pending: PendingReply, reply: Reply, seq: int) -> bytes:
        pending.skips_reply = pending.session.output.skips_reply  # A retry must skip the reply too.
        return pending.session.encode(reply, seq)

    def _wait_for_expiry(self, pending: PendingReply, spec: CommandSpec) -> Generator[Any, None, bool]:
        """Wait until the keys that had expired when the request arrived are deleted. Later ones could starve it.

        Return False if SCAN should reply without keys instead, so that its client does not time out."""
        keyspace, turn = self._keyspace, self._turn
        arrived_ms = min(turn.now_ms, pending.deadline_ms - self._node.config.request_timeout_ms)
        scan_due_ms = turn.now_ms + self._node.config.request_timeout_ms / 4
        while keyspace.db.has_ttls and self._node.raft.leading is not None and not self._time.is_confirmed:
            yield BLOCKED
        has_advanced = False
        while True:
            time_ms = keyspace.now_ms - int(turn.now_ms - arrived_ms)  # Cluster time may be corrected meanwhile.
            index = keyspace.db.blocking_index(time_ms, reads_fields=not spec.whole)  # SORT_RO reads hash fields too.
            if index is None:
                pending.timeout_error = ""
                return True
            if has_advanced and spec.name == "SCAN" and turn.now_ms >= scan_due_ms:
                return False
            pending.timeout_error = EXPIRY_PENDING
            has_advanced = yield from self._wait_for_record(pending, is_blocked=index.is_indexed(time_ms))

    def _wait_for_record(self, pending: PendingReply, *, is_blocked: bool = True) -> Generator[Any, None, bool]:
        """Pause a read that waits for expiry. Return whether a record was applied meanwhile, which renews its time."""
        seq = self._applier.applied_seq
        yield BLOCKED if is_blocked else None
        if self._applier.applied_seq == seq:
            return False
        self._queues.on_progress(pending)
        return True

    def _seq_of(self, seen: int) -> int:
        """Convert a value of `View.seen` to the seq of the state that was read."""
        if seen == OPEN:
            return self._node.raft.index.last_seq + len(self._applier.evaluation.effects)
        return max(seen, self._applier.applied_seq)

    def _evaluate(self, pending: PendingReply) -> None:
        """Evaluate a deferred run of reads, up to the first long one. The session runs any others later."""
        session = pending.session
        if not pending.is_wanted:
            return
        if (self._keyspace.settings or session.clearance.must_recheck) and self._sessions.requeue_if_held(pending):
            return
        if self._stats.is_due():
            self._stats.sample(self._evaluate, pending)
            return
        view = self._local_view if session.reads_locally else self._view
        view.seen = 0
        if session.tells_seq:
            view.see_all()
        seq = self._seq_of(view.seen)
        reply: Any = None
        queue: ReadQueue | None = None
        reply_bytes = count = 0
        times_all, began_s = self._stats.times_all, 0.0
        self._keyspace.select(session.database)
        for command in pending.commands:
            spec = resolve(command)
            is_enough = reply_bytes > REPLY_BYTES_MAX or (spec is not GET and not self._turn.has_time())
            # Check expiry again, because entries applied since the read arrived may have added an expiring key.
            if (is_enough and count > 0) or self.is_for_leader(session, spec, command, pending.deferred_ms):
                break
            count += 1
            if times_all:
                began_s = self._stats.clock()
            reply = self._read(view, spec, command)
            if not is_common_reply(reply) and isinstance(reply, Generator):
                queue = self._queues.admit(pending, spec.name, self._memory_for(spec, command))
                break
            if self._memory.is_tight and (queue := self._queue_for(pending, spec, command, reply)) is not None:
                break
            if times_all:
                self._slow_log.note(session, command, self._stats.clock() - began_s)
            pending.replies.append(self._encode(pending, reply, seq))
            reply_bytes += len(pending.replies[-1])
        self._keyspace.select(0)
        if count == 0:  # The first read is for the leader, so there is no reply to hold.
            self._sessions.run_again(pending)
            return
        if queue is not None and count > 1:
            count, queue = count - 1, None  # The reads before it are answered first.
        if count < len(pending.commands):
            session.batches.insert(0, RequestBatch(pending.commands[count:], pending.deadline_ms, 0))
            pending.commands = pending.commands[:count]
        self._turn.budget -= count
        self._turn.charge_copy(reply_bytes)
        pending.read_seq = self._seq_of(view.seen)
        if session.tracker is not None and queue is None:
            for _ in range(count):  # Safety: A long read raises `read_seq` later, which does not hold for the others.
                session.tracker.stamp(pending, pending.read_seq, False)
        if queue is not None:
            self._wait_in(queue, pending)
        elif count > len(pending.replies):
            self._prepare_long(pending, reply, sees_keys=True)
            self._start(pending)
        else:
            self._finish(pending)

    def _memory_for(self, spec: CommandSpec, command: Command) -> int:
        """Estimate the memory of a long read: that of the values that it may copy and return."""
        if spec.name in READS_ANY_KEY:
            return self._keyspace.db.memory
        keys = spec.keys_of(command)
        sample = keys[:: len(keys) // KEYS_SAMPLED + 1]
        return sum([memory_to_read(self._keyspace.lookup(key)) for key in sample]) * len(keys) // max(1, len(sample))

    def _queue_for(self, pending: PendingReply, spec: CommandSpec, command: Command, reply: Reply) -> ReadQueue | None:
        """Return the queue in which a read must wait because there is no room for its reply, if any."""
        size = size_of(reply)
        queue = self._queues.admit(pending, spec.name, size) if size > SMALL_BYTES else None
        if queue is not None:
            self._stats.of_executed(spec, command).calls -= 1  # It is counted when it runs again.
        return queue

    def _wait_in(self, queue: ReadQueue, pending: PendingReply) -> None:
        """A forwarded request does not wait here, because the writes before this read would time out with it."""
        if not self._send_back(pending):
            queue.waiting.append(pending)

    def _send_back(self, pending: PendingReply) -> bool:
        """If a read was forwarded behind other commands, leave it to its client's node. Return whether it was."""
        session = pending.session
        if not isinstance(session, RemoteSession) or not (session.done or len(session.pending_replies) > 1):
            return False
        pending.cancel()
        self._sessions.cut_short(session)
        return True

    def _read(self, view: View, spec: CommandSpec, command: Command) -> Any:
        """Return the reply to a read, which may be an error, or a LongCommand if it takes long."""
        stats = self._stats
        try:
            if spec is GET:
                reply: Any = view.get(command[1])
                stats.misses += reply is None
            elif spec.is_wide(command):
                return _read_wide(view, spec, command)
            else:
                if spec.whole:
                    view.see_all()
                reply = spec.evaluate(view, command)  # type: ignore[misc]
                if not is_common_reply(reply) and isinstance(reply, Generator):
                    return reply
                if spec.name == "MGET":
                    stats.looked_up(reply)
        except CommandError as error:
            reply = error
            if stats.refused(command):
                return reply
        stats.of_executed(spec, command).calls += 1
        return reply

    def _finish(self, pending: PendingReply) -> None:
        """Release the replies, or hold them until everything that they may reveal is committed."""
        pending.long_read = None
        self._batches.add(pending, OPEN if pending.read_seq > self._node.raft.index.last_seq else pending.read_seq)
        if not pending.satisfy() and pending.deadline_ms <= self._turn.now_ms:
            self._sessions.answer_refused(pending)  # Waiting for the next sweep would delay each read of a pipeline.
        else:
            self._sessions.release(pending.session)

    def run_long(self) -> None:
        """Run slices of the long reads in round-robin order, at least one slice even if the budget is spent.

        A read that is blocked, for example until expired keys are deleted, does not request another turn."""
        if not self._long:
            return
        turn = self._turn
        blocked: list[PendingReply] = []
        while self._long:
            pending = self._long.popleft()
            if pending.long_read is None or not pending.is_wanted:
                if pending.long_read is not None:
                    pending.long_read.close()
                    pending.long_read = None
                    turn.outputs.wants_turn = True  # The next read of its queue can start.
            elif not self._run_slice(pending, pending.long_read):
                blocked.append(pending)
            else:
                turn.budget -= SLICE_COST
                self._keyspace.free_some()  # Otherwise reads could leave garbage faster than the node frees it.
                if not turn.has_time():
                    break
        if self._long:
            turn.outputs.wants_turn = True
        self._long += blocked

    def _run_slice(self, pending: PendingReply, long_read: Generator[Any, None, bytes]) -> bool:
        """Run the next slice of a long read. Return False if it is blocked."""
        if not pending.is_detached:
            if self._applier.is_halfway:
                return False
            pending.read_seq = self._seq_of(self._keyspace.journal.last_seq)
        try:
            pause = next(long_read)
        except StopIteration as stop:
            pending.replies.append(stop.value)
        except CommandError as error:
            pending.replies.append(self._encode(pending, error, max(pending.read_seq, self._applier.applied_seq)))
        else:
            pending.is_detached |= pause == DETACHED
            if pause != BLOCKED:
                self._long.append(pending)
                if not isinstance(pending.session, RemoteSession):  # Only the client's node can move a deadline.
                    self._queues.on_progress(pending)
                elif pending.deadline_ms - self._turn.now_ms < self._node.config.request_timeout_ms / 2:
                    self._send_back(pending)
            return bool(pause != BLOCKED)
        self._turn.charge_copy(len(pending.replies[-1]))
        self._queues.on_done(pending)
        self._finish(pending)
        return True

    def expire(self) -> None:
        """Refuse the reads that have timed out. A read has no effect, so its outcome is never unknown."""
        waiting = self.barriers.pending_replies() + [pending for _, _, pending in self._applying]
        for error, replies in ((NO_LEADER, waiting), (TOO_SLOW, [*self._long, *self._queues.take_overdue()])):
            for pending in replies:
                if pending.is_waiting and pending.deadline_ms <= self._turn.now_ms:
                    self._sessions.answer_refused(pending, pending.timeout_error or error)


def _read_wide(view: View, spec: CommandSpec, command: Command) -> LongCommand:
    """Read very many keys or fields, all as of one moment."""
    with Snapshot(view, keys=spec.keys_of(command)) as snapshot:
        yield DETACHED
        return (yield from spec.in_slices(snapshot, command))
