"""Blocking commands. The client's own node keeps the waiter, so a failover loses no waiting state.

A waiter runs its command as an *attempt*, which never blocks and takes the path of any other read or write. If the
attempt finds nothing, the waiter stays queued under its keys. When an entry changes one of them, the oldest waiters
that its value can serve make another attempt. docs/internals/design/queues.md has the details.

Safety: A waiter is queued before its first attempt, and a wake-up during an attempt causes another one. Otherwise an
element that arrives while the attempt's reply is in flight would wake nobody.

Safety: A waiter has at most one attempt in flight and does not end before it, because the attempt may pop an element.
Such an attempt does not time out while its outcome is unknown, unless a receipt would bring the element back.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from kvnode.net.replies import encode
from kvnode.node.context import NodeContext
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.receipts import Receipts
from kvnode.node.queues.workers import DECLARED, Workers
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import Attempt, PendingReply, Session
from kvnode.node.sessions.sessions import NO_LEADER, UNBLOCKED, Sessions, may_write
from kvnode.reply import CommandError, NullArray
from kvnode.store.command_table import resolve
from kvnode.store.commands.receipts import protected
from kvnode.store.effects import Entry
from kvnode.store.execution.blocking import Demand, Wait

NULLS: Final = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")
REFUSALS: Final = (b"-CLUSTERDOWN ", b"-MISCONF ")
"""The errors of attempts that had no effect and may succeed later."""
HELD: Final = (b"-MISCONF ", b"-OOM ")
"""The errors with which the leader holds back a pop (margin.py and disk_margin.py)."""
CLOSE: Final = b""
"""As a waiter's last reply: close the connection instead."""
STALE_TIMERS_MAX: Final = 1_000
DEMAND_BYTES: Final = 800
"""The memory that a waiter takes for each of its keys."""
MANY_DEMANDS: Final = 100
LAST_WAIT_BYTES_MAX: Final = 64 * 1024
ARGUMENT_BYTES: Final = 100
"""A connection's last blocking command is kept if its arguments, each with this overhead, are within the limit."""


def _keys_of(wait: Wait) -> list[bytes]:
    return [demand.key for demand in wait.demands]


class Waiter:
    """A client in a blocking command.

    `is_woken`: it needs a new attempt. `is_blocked`: an attempt has found nothing, at `seq_prefix` if the client uses
    CLIENT REPLYSEQ. `last_reply` is set once it must stop waiting. It is sent unless the attempt in flight succeeds.
    `receipt_id` names the receipt of the last attempt, if that leaves one, and `confirmed_id` one that it deletes."""

    def __init__(self, pending: PendingReply, wait: Wait, end_ms: float) -> None:
        self.pending = pending
        self.session = pending.session
        self.database = pending.session.database
        self.wait = wait
        self.memory = DEMAND_BYTES * len(wait.demands or wait.attempt)
        self.end_ms = end_ms
        self.attempt: Attempt | None = None
        self.is_woken = self.is_blocked = self.is_over = self.was_refused = False
        self.seq_prefix = self.receipt_id = self.confirmed_id = b""
        self.last_reply: bytes | None = None

    @property
    def is_served(self) -> bool:
        """Whether its attempt has found something on this node as the leader, and only waits for the commit."""
        if self.attempt is None or not self.attempt.pending_replies:
            return False
        replies = self.attempt.pending_replies[0].replies
        return len(replies) > 0 and not replies[0].endswith(NULLS)


class WaitQueue:
    """The waiters that compete for the same elements of one key, oldest first."""

    def __init__(self, database: int, demand: Demand) -> None:
        self.database = database
        self.demand = demand
        self.waiters: dict[Waiter, None] = {}


class Waiters:
    """The clients of this node that are in a blocking command.

    `count` is the number of waiters. While it is 0, the node need not call `run` or report changes."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, protection: Queues, receipts: Receipts, workers: Workers
    ) -> None:
        self.count = 0
        self.last_waits: dict[Session, tuple[int, Wait]] = {}
        """Each connection's last blocking command, with its database. It shows which queues a busy worker serves."""
        self.protection = protection
        self._receipts = receipts
        self.workers = workers
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._applier = node.applier
        self._waiters: dict[int, Waiter] = {}  # by session id
        self._queues: dict[bytes, dict[tuple[int, object], WaitQueue]] = {}  # by key, then by database and queue
        self._changed: dict[bytes, None] = {}  # the keys whose queues must be checked
        self._noted_seq = 0  # the last entry that `note_open_batch` has seen
        self._tracked_reads: set[int] = set()  # the sessions that wait in XREAD with CLIENT TRACKING
        self._woken: deque[Waiter] = deque()
        self._refused: list[Waiter] = []
        self._timers: list[tuple[float, int]] = []  # a heap of (end, session id), which may be stale

    def start(self, session: Session, batch: RequestBatch, wait: Wait) -> None:
        """Start the batch's next command, which blocks. All of the session's earlier commands must be answered."""
        end_ms = self._turn.now_ms + wait.timeout_ms if wait.timeout_ms else inf
        waiter = Waiter(self._sessions.start(session, batch), wait, end_ms)
        self._waiters[session.id] = waiter
        waiter.pending.is_waiter = True
        self.count += 1
        if session.tracker is not None and not may_write(wait.attempt):
            self._tracked_reads.add(session.id)
        session.registered_bytes += waiter.memory
        self._turn.budget -= len(wait.demands)
        if session.is_ending or self._sessions.is_draining:
            self._end(waiter, CLOSE)  # Safety: No pop starts for a client that has disconnected.
            return
        if wait.timeout_ms:
            self._add_timer(waiter)
        if wait.question is None:
            self._join_queues(waiter)
        self._remember(waiter)
        self._attempt(waiter)

    def _remember(self, waiter: Waiter) -> None:
        size = 0
        for argument in waiter.wait.attempt:
            size += ARGUMENT_BYTES + len(argument)
        if size <= LAST_WAIT_BYTES_MAX:
            self.last_waits[waiter.session] = waiter.database, waiter.wait

    # Queues

    def awaited_keys(self) -> Iterator[tuple[int, bytes]]:
        """Yield the keys of each connection's last blocking command, with their database."""
        for database, wait in self.last_waits.values():
            for demand in wait.demands:
                yield database, demand.key

    def _join_queues(self, waiter: Waiter) -> None:
        for demand in waiter.wait.demands:
            queues = self._queues.setdefault(demand.key, {})
            name = waiter.database, demand.queue
            queue = queues.get(name)
            if queue is None:
                queue = queues[name] = WaitQueue(waiter.database, demand)
            queue.waiters[waiter] = None

    def _leave_queues(self, waiter: Waiter) -> None:
        """Safety: The waiter may have been woken for an element that it did not take, so its keys are checked again."""
        if len(waiter.wait.demands) > MANY_DEMANDS:
            self._applier.evaluation.pulse()  # Any number of clients may disconnect in one turn.
        for demand in waiter.wait.demands:
            queues = self._queues.get(demand.key)
            name = waiter.database, demand.queue
            if queues is None or name not in queues:
                continue
            waiters = queues[name].waiters
            waiters.pop(waiter, None)
            if waiters:
                self._changed[demand.key] = None
            elif len(queues) > 1:
                del queues[name]
            else:
                del self._queues[demand.key]
                self._changed.pop(demand.key, None)

    def note_open_batch(self) -> bool:
        """Note the new entries of the leader's open batch, so that a pop joins the record of its push.

        This is only a hint. The attempt's reply waits for that record, whose keys are noted again once it commits.
        It is not given while a tracked read waits, which the record would invalidate right after its reply."""
        effects = self._applier.evaluation.effects
        if not effects or self._applier.is_halfway or self._tracked_reads:
            return False
        logged_seq = self._node.raft.index.last_seq
        start, self._noted_seq = max(0, self._noted_seq - logged_seq), logged_seq + len(effects)
        for at in range(start, len(effects)):
            verb: str = effects[at][0]
            if verb != "SET":  # The hot path, which supplies no element.
                return self.note_changes(effects[at:])
        return False

    def note_changes(self, entries: Sequence[Entry]) -> bool:
        """Note the keys that may have changed, and return whether any are to be checked.

        A false positive, such as a key in another database, is harmless."""
        for entry in entries:
            verb: str = entry[0]
            if verb == "TX":
                self.note_changes(entry[1])
            elif verb == "IN":
                self.note_changes(entry[2:])
            elif len(entry) == 1:
                if verb.startswith("FLUSH"):
                    self.check_all_keys()
            else:
                if entry[1] in self._queues:
                    self._changed[entry[1]] = None
                if verb == "RENAME" and entry[2] in self._queues:
                    self._changed[entry[2]] = None
        return len(self._changed) > 0

    def check_all_keys(self) -> None:
        self._changed.update(dict.fromkeys(self._queues))

    def run(self) -> None:
        """Wake the waiters of changed keys, start their attempts and handle timeouts, as far as the turn allows."""
        turn = self._turn
        while self._timers and self._timers[0][0] <= turn.now_ms and turn.has_time():
            end_ms, session_id = heappop(self._timers)
            waiter = self._waiters.get(session_id)
            if waiter is not None and waiter.end_ms == end_ms and waiter.is_blocked:
                self._stop(waiter, self._null(waiter))
        while self._changed and not self._applier.is_halfway and turn.has_time():
            self._wake_oldest(self._changed.popitem()[0])
        while self._woken and turn.has_time():
            waiter = self._woken.popleft()
            if not waiter.is_over:
                self._attempt(waiter)

    def _wake_oldest(self, key: bytes) -> None:
        for queue in self._queues.get(key, {}).values():
            supply = queue.demand.supply(self._applier.keyspace.lookup_in(queue.database, key))
            for waiter in queue.waiters:
                if supply <= 0:
                    break
                self._wake(waiter)
                # A refused waiter may be refused again, while the next waiter's command is not.
                supply -= not (waiter.was_refused or waiter.is_served)

    def _wake(self, waiter: Waiter) -> None:
        if not waiter.is_woken:
            waiter.is_woken = True
            if waiter.attempt is None:
                self._woken.append(waiter)

    def deadline_ms(self) -> float:
        """Return the time at which `run` has work."""
        if self._woken or (self._changed and not self._applier.is_halfway):
            return self._turn.now_ms
        return self._timers[0][0] if self._timers else inf

    def _add_timer(self, waiter: Waiter) -> None:
        if len(self._timers) > STALE_TIMERS_MAX + 2 * self.count:
            self._timers = [(each.end_ms, id) for id, each in self._waiters.items() if each.end_ms < inf]
            heapify(self._timers)
        else:
            heappush(self._timers, (waiter.end_ms, waiter.session.id))

    # Attempts

    def _attempt(self, waiter: Waiter) -> None:
        """Each attempt gets the full request timeout."""
        waiter.is_woken = False
        waiter.attempt = attempt = Attempt(
            waiter.session.info, waiter.session, self._turn.now_ms, self._on_attempt_done
        )
        waiter.pending.read_seq = self._applier.applied_seq
        command = waiter.wait.question or waiter.wait.attempt
        is_protected = self.protection.protects(waiter.database, waiter.wait)
        if is_protected or (may_write(command) and not self.protection.is_exempt(_keys_of(waiter.wait))):
            self.workers.on_pop(waiter.session, is_protected)
        if is_protected and not self._applier.applied_seq:
            attempt.reply = attempt.encode(CommandError(NO_LEADER), 0)  # The cluster version is not known yet.
            self._on_attempt_done(attempt)
            return
        waiter.receipt_id = self._receipts.new_id() if is_protected else b""
        if waiter.receipt_id:
            waiter.confirmed_id = self._receipts.confirmed_by_next_pop(waiter.session)
            command = protected(command, waiter.receipt_id, waiter.confirmed_id)
        may_leave = waiter.receipt_id != b"" and self._node.config.close_when_unavailable != 0
        attempt.awaits_outcome = not may_leave and may_write(command)
        self._sessions.take_attempt(attempt, [command], self._sessions.deadlines.from_now())

    def _on_attempt_done(self, attempt: Attempt) -> None:
        waiter = None if attempt.client is None else self._waiters.get(attempt.client.id)
        if waiter is None or waiter.attempt is not attempt:
            return  # `close_all` has ended it.
        session, waiter.attempt = waiter.session, None
        session.last_write_seq, session.reported_seq = attempt.last_write_seq, attempt.reported_seq
        start = attempt.reply.find(b"\n", len(b"*2\r\n")) + 1 if attempt.tells_seq else 0
        reply = attempt.reply[start:]
        # Safety: Only a job queue may look empty although it is not. Any other pop gets no reply instead.
        is_held = reply.startswith(HELD) and (waiter.receipt_id != b"" or self.workers.role_of(session) == DECLARED)
        waiter.was_refused = is_held or reply.startswith(REFUSALS)
        if reply.startswith(b"-UNKNOWN "):
            self._end(waiter, CLOSE)  # Workers reconnect after a lost connection, but most exit on an unknown error.
        elif not reply or waiter.was_refused:
            # A worker that had to reconnect now could not register again, so its queue looks empty instead.
            gets_null = waiter.is_blocked or (is_held and not attempt.wants_errors)
            if not self._end_if_due(waiter, self._null(waiter) if gets_null else self._refusal(attempt)):
                waiter.is_woken = True
                self._refused.append(waiter)
        elif reply in NULLS:
            if waiter.receipt_id and waiter.confirmed_id:
                self._receipts.on_blocked(waiter.confirmed_id)
            self._sessions.blocked += not waiter.is_blocked
            waiter.is_blocked, waiter.seq_prefix = True, attempt.reply[:start]
            if not self._end_if_due(waiter, self._null(waiter)) and waiter.is_woken:
                self._woken.append(waiter)
        elif waiter.wait.question is None or reply.startswith(b"-"):
            # Safety: A client that has left, or is being disconnected, has not received the element.
            if waiter.receipt_id and not reply.startswith(b"-") and not session.is_ending:
                self._receipts.on_delivered(session, waiter.receipt_id, attempt.started_ms)
            if reply.startswith(b"-"):
                self._node.stats.of(resolve(waiter.wait.attempt).name).failed += 1
            self._end(waiter, attempt.reply, is_counted=not reply.startswith(b"-") and may_write(waiter.wait.attempt))
        elif waiter.last_reply is not None:
            self._end(waiter, waiter.last_reply)
        else:
            waiter.wait.resolve(reply[reply.find(b"\n") + 1 : -2])
            waiter.wait.question = None
            self._join_queues(waiter)
            self._attempt(waiter)

    # Ending

    def _null(self, waiter: Waiter) -> bytes:
        if waiter.session.tells_seq and not waiter.seq_prefix:
            waiter.seq_prefix = b"*2\r\n:%d\r\n" % self._sessions.known_seq
        return waiter.seq_prefix + encode(NullArray(), waiter.session.protocol)

    def _refusal(self, attempt: Attempt) -> bytes:
        """Return the last reply of a waiter that has timed out before any of its attempts could run."""
        return attempt.reply if attempt.wants_errors else CLOSE

    def _end_if_due(self, waiter: Waiter, on_timeout: bytes) -> bool:
        if waiter.last_reply is not None:
            self._end(waiter, waiter.last_reply)
        elif waiter.end_ms <= self._turn.now_ms:
            self._end(waiter, CLOSE if self._sessions.deadlines.is_cut_off else on_timeout)
        return waiter.is_over

    def _stop(self, waiter: Waiter, last_reply: bytes) -> None:
        """End the wait now, or after the attempt in flight. That attempt is not started or retried any more."""
        attempt = waiter.attempt
        if attempt is None:
            self._end(waiter, last_reply)
        else:
            if waiter.last_reply != CLOSE:
                waiter.last_reply = last_reply
            attempt.is_canceled = True
            self._sessions.enqueue(attempt)

    def _end(self, waiter: Waiter, reply: bytes, is_counted: bool = False) -> None:
        if not is_counted:
            self._node.stats.of(resolve(waiter.wait.attempt).name).calls += 1
        session, pending = waiter.session, waiter.pending
        waiter.is_over = True
        del self._waiters[session.id]
        self.count -= 1
        self._tracked_reads.discard(session.id)
        session.registered_bytes -= waiter.memory
        self._sessions.blocked -= waiter.is_blocked
        self._leave_queues(waiter)
        if reply == CLOSE or waiter.last_reply == CLOSE:
            session.end_input()
        self._sessions.deadlines.renew(session)
        self._sessions.answer_encoded(pending, b"" if session.drops_reply() else reply)

    def disconnect(self, session: Session) -> None:
        """Safety: The end of a client's input ends its wait. Otherwise a dead client would take an element."""
        self.last_waits.pop(session, None)
        waiter = self._waiters.get(session.id)
        if waiter is not None:
            self._stop(waiter, CLOSE)

    def unblock(self, session_id: int, *, with_error: bool) -> bool:
        """Handle CLIENT UNBLOCK. Return whether the client was waiting."""
        waiter = self._waiters.get(session_id)
        if waiter is None or waiter.last_reply is not None:
            return False
        null = self._null(waiter)
        error = waiter.seq_prefix + encode(CommandError(UNBLOCKED), waiter.session.protocol)
        self._stop(waiter, error if with_error else null)
        return True

    def is_waiting(self, session: Session) -> bool:
        return session.id in self._waiters

    def sweep(self) -> None:
        """Retry refused attempts. Close all waiters if this node cannot serve them, so that they can go elsewhere."""
        sessions = self._sessions
        if sessions.is_draining or sessions.deadlines.is_cut_off:
            for waiter in list(self._waiters.values()):
                if sessions.is_draining or waiter.is_blocked or waiter.attempt is None:
                    self._stop(waiter, CLOSE)
        self._woken += self._refused
        self._refused.clear()
        if self._node.disk.refusal is not None:
            self.check_all_keys()  # A refused waiter lets the next one try, and a pop may have been rolled back.

    def close_all(self) -> None:
        """Close all waiters without waiting for their attempts, whose outcomes this node will never learn."""
        for waiter in list(self._waiters.values()):
            self._end(waiter, CLOSE)
