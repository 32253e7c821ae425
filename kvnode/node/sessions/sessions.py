"""The node's sessions: which are runnable, which are waiting, and how their replies are sent.

Each client connection has a session, and so does each request that a peer forwards and each attempt of a blocking
command.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from kvnode import log_events
from kvnode.access.state import Access
from kvnode.invariant import InvariantError
from kvnode.node.context import NodeContext
from kvnode.node.sessions.client_pause import ClientPause
from kvnode.node.sessions.deadlines import Deadlines
from kvnode.node.sessions.gate import Gate
from kvnode.node.sessions.memory import ClientMemory, Unsent
from kvnode.node.sessions.monitors import Monitors
from kvnode.node.sessions.parts import ClientInfo
from kvnode.node.sessions.placeholders import PLACEHOLDER, known_reply
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import (
    REPLY_BYTES_MAX,
    Attempt,
    ClientSession,
    PendingReply,
    RemoteSession,
    Session,
    take_first,
)
from kvnode.node.sessions.unavailable import replies_before_closing
from kvnode.node.stats.error_stats import MAY_HOLD_ERRORS
from kvnode.node.turn import WORDS_COST_SHIFT
from kvnode.reply import CommandError, Reply
from kvnode.store.command_table import try_resolve
from kvnode.store.commands.transactions import remember_scripts
from kvnode.store.execution.spec import Command, CommandSpec, Kind

SESSION_QUEUE_BYTES_MAX = 1024 * 1024
"""The node stops reading from a client that has more than this many bytes of commands queued."""
LINGER_HEARTBEATS: Final = 2
"""Heartbeat intervals for which a node that is shutting down keeps answering late requests."""

NO_LEADER: Final = "CLUSTERDOWN no leader accepted the request before it timed out; the command was not applied"
UNKNOWN: Final = "UNKNOWN the command may or may not have been applied: the leader was lost or the request timed out"
UNBLOCKED: Final = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
SHUTTING_DOWN: Final = "CLUSTERDOWN this node is shutting down; the command was not applied"


@dataclass
class SessionListeners:
    """The calls from `Sessions` to the parts above it."""

    on_input_end: Callable[[Session], None]
    on_no_space: Callable[[Session], None]  # a full disk or `maxmemory` has refused one of its commands
    on_held_done: Callable[[Session], None]  # the commands before its unchecked ones are answered
    on_unparsed_ready: Callable[[Session], None]  # its queue may have room for more input


class Sessions:
    """Owns all sessions, queues them for execution and releases their replies.

    `clients` maps session ids to connections. `runnable` lists the sessions to run in this turn. `waiting` holds those
    that cannot proceed yet, keyed by `id(session)`. `outcomes` maps each peer to the results of its forwarded requests,
    which are sent at the end of the turn. `script_flushes` lists the forwarded requests that ran SCRIPT FLUSH."""

    def __init__(
        self, node: NodeContext, access: Access, get_unsent: Callable[[], Unsent], listeners: SessionListeners
    ) -> None:
        self._node = node
        self._turn = node.turn
        self.listeners = listeners
        self.gate = Gate(node.config, access)
        self.client_pause = ClientPause(node.keyspace)
        self.deadlines = Deadlines(node, self.all, self.cut_short)
        self.monitors = Monitors(node.turn, self.close_when_answered)
        self.clients: dict[int, Session] = {}
        self.announced_members: object = None  # what was last pushed (commands/discovery.py)
        self.runnable: list[Session] = []
        self.outcomes: dict[str, list[list[Any]]] = {}
        self.script_flushes: list[RemoteSession] = []
        self.bytes_sent = 0
        self.queue_bytes_max = SESSION_QUEUE_BYTES_MAX
        self.drains_since_ms = inf
        self.lost_leadership_ms = -inf
        self.blocked = 0  # clients whose blocking command has found nothing yet
        self.redelivered = 0  # popped elements that this node has returned as the leader
        self._caller: Session | None = None
        self._attempts: dict[Session, Attempt] = {}
        self._remote: dict[int, RemoteSession] = {}
        self.waiting: dict[int, Session] = {}
        self._expiring: set[Session] = set()  # those that have waited for the current backlog of expiry
        self._next_turn: list[Session] = []
        self._not_reached: list[Session] = []
        self._deferred_ms = 0.0  # the time of the turn that left them over
        self._late_answers: list[tuple[PendingReply, Callable[[Command], str]]] = []
        self.memory = ClientMemory(node, self.clients, self.all, self._evict, get_unsent)
        self.memory.shared += [lambda: self.monitors.backlog_bytes, lambda: node.keyspace.watches.memory]

    def all(self) -> Iterable[Session]:
        return [*self.clients.values(), *self._attempts.values(), *self._remote.values()]

    @property
    def known_seq(self) -> int:
        """The seq to report with replies that this node produces itself. It never decreases."""
        return self._node.raft.commit_seq if self._node.raft.leading else self._node.applier.applied_seq

    def evaluate_for(self, session: Session) -> None:
        """Name the session whose commands the leader evaluates next, for the sake of their scripts."""
        self._caller = session
        self._node.evaluation.caller_scripts = session.scripts

    @property
    def caller(self) -> Session:
        """The session whose command the leader is evaluating."""
        if self._caller is None:
            raise InvariantError("a script runs without a session")
        return self._caller

    def check_script_call(self, spec: CommandSpec, command: Command) -> None:
        self.gate.check_script_call(self.caller, spec, command, self._turn.now_ms)
        if self.caller.tracker is not None:
            self.caller.tracker.on_script_call(spec, command)

    # Scheduling

    def begin_turn(self) -> None:
        """Queue the work left over from the previous turn ahead of new work.

        Sessions that did not run at all go first, so that a client that never stops sending cannot starve them."""
        if self._turn.allocated >= self.memory.measure_after_bytes:
            self.memory.measure()
        if self._late_answers:
            answers, self._late_answers = self._late_answers, []
            for pending, error_of in answers:
                self._answer_all(pending, error_of)
        if self._next_turn or self._not_reached:
            waited_ms = self._turn.now_ms - self._deferred_ms
            for session in self._not_reached:
                if session.batches:
                    self.deadlines.keep_waiting(session, session.batches[0].deadline_ms + waited_ms)
            later = self._not_reached + self._next_turn
            self._not_reached, self._next_turn = [], []
            for session in later:
                self.enqueue(session)

    @property
    def want_turn(self) -> bool:
        """Whether work is left for another turn."""
        return bool(self.runnable or self._late_answers)

    def enqueue(self, session: Session) -> None:
        """Schedule the session to run in this turn if it has queued commands."""
        if not session.is_queued and session.batches:
            session.is_queued = True
            self.runnable.append(session)

    def run_own(
        self, name: str, database: int, commands: list[Command], deadline_ms: float, on_done: Callable[[Attempt], None]
    ) -> None:
        """Run commands of the node itself. `name` stands for the client's address in the slow log."""
        attempt = Attempt(ClientInfo(name), None, self._turn.now_ms, on_done)
        attempt.database = database
        self.take_attempt(attempt, commands, deadline_ms)

    def take_attempt(self, attempt: Attempt, commands: list[Command], deadline_ms: float) -> None:
        attempt.batches.append(RequestBatch(commands, deadline_ms, 0))
        self._attempts[attempt] = attempt
        self.enqueue(attempt)

    def wait(self, session: Session) -> None:
        """Park a session that cannot proceed until the next `retry_waiting`."""
        self.waiting[id(session)] = session

    def retry_waiting(self) -> None:
        waiting, self.waiting = self.waiting, {}
        for session in waiting.values():
            self.enqueue(session)

    def wait_for_expiry(self, session: Session) -> None:
        if session.batches:
            self._expiring.add(session)
            self.deadlines.wait_for_commits(session)
        self.wait(session)

    def retry_after_expiry(self) -> None:
        """Run the sessions that waited for expiry first, because the next turn may have a backlog again."""
        if self._expiring:
            self.retry_waiting()
            self.runnable.sort(key=lambda session: session not in self._expiring)
            self._expiring.clear()
            self._turn.follows_full_turn = False  # The scheduler then keeps this order.

    @property
    def are_paused(self) -> bool:
        """Whether CLIENT PAUSE is in effect. A follower without a leader lets commands time out as usual.

        The hot path first tests `keyspace.settings`, which saves this call in most clusters."""
        return self.client_pause.is_active() and (self._node.raft.leading is not None or not self.deadlines.is_cut_off)

    def hold_for_pause(self, session: Session, batch: RequestBatch) -> bool:
        """Call this while `are_paused`. Return whether the session must stop. Its commands then do not time out.

        Safety: The commands of a client that has left are dropped, because it may have sent them again."""
        if not self.client_pause.holds_next(session, batch):
            return False
        if isinstance(session, RemoteSession):
            if self._turn.now_ms > session.started_ms:  # The delay keeps a lagging follower out of a busy loop.
                self.cut_short(session)
            else:
                self.wait(session)
        elif session.is_ending:
            self.close_when_answered(session)
        elif self.is_draining:
            self.answer_next(session, batch, CommandError(SHUTTING_DOWN))
        else:
            self.deadlines.wait_for_pause(session)
            self.wait(session)
        return True

    def requeue_if_held(self, pending: PendingReply) -> bool:
        """Requeue reads or a long write if a pause or a revocation came while they waited. Return whether it did."""
        session = pending.session
        is_held = session.clearance.must_recheck or (
            self.are_paused and self.client_pause.holds(session, pending.commands[0])
        )
        if is_held:
            self.run_again(pending)
        return is_held

    def recheck(self, session: Session) -> bool:
        """Apply a revocation to the queued commands, once none is in flight. Return whether the session may go on."""
        if session.pending_replies:
            return False
        if session.clearance.is_revoked:
            self.close_when_answered(session)
            return False
        self.gate.recheck(session, self._turn.now_ms)
        return True

    def withdraw_revoked(self, fingerprints: set[bytes]) -> None:
        """Stop the attempts of revoked clients, and return the forwarded requests of changed users to their nodes."""
        for attempt in self._attempts.values():
            if attempt.client is not None and attempt.client.clearance.is_revoked:
                attempt.clearance.revoke()
                attempt.is_canceled = True
        for remote in list(self._remote.values()):
            if remote.login.fingerprint and remote.login.fingerprint not in fingerprints:
                remote.clearance.require_recheck()
                self.cut_short(remote)

    def should_yield(self, session: Session) -> bool:
        """Whether the session must pause because the turn's budget or its own reply limit is used up."""
        if self._turn.budget <= 0:
            return True
        return session.output.answered_turn == self._turn.number and session.output.answered_bytes > REPLY_BYTES_MAX

    def run_next_turn(self, session: Session, *, is_reached: bool = True) -> None:
        (self._next_turn if is_reached else self._not_reached).append(session)
        self._deferred_ms = self._turn.now_ms
        self._turn.outputs.wants_turn = True

    def take(self, session: Session, batch: RequestBatch, count: int) -> None:
        """Consume `count` commands from `batch` and charge them to the turn's budget.

        Call this before running or answering them, because a command may end the session or requeue other commands."""
        turn = self._turn
        if batch.position == 0:
            turn.budget -= batch.size >> WORDS_COST_SHIFT
            session.input.queued_bytes -= batch.size
        batch.position += count
        session.last_command = batch.commands[batch.position - 1]
        if batch.position >= len(batch.commands):
            take_first(session.batches)
        turn.budget -= count

    def start(self, session: Session, batch: RequestBatch, count: int = 1) -> PendingReply:
        """Consume `count` commands and return their pending reply, which blocks the session until it is resolved."""
        pending = PendingReply(session, batch.commands[batch.position : batch.position + count], batch.deadline_ms)
        self.take(session, batch, count)
        pending.is_blocker = True
        session.pending_replies.append(pending)
        return pending

    def run_again(self, pending: PendingReply) -> None:
        """Requeue commands that are known to have had no effect. To preserve their order, requeue the newest first."""
        session = pending.session
        if session.is_gone or pending.is_waiter:
            return
        pending.cancel()
        self.enqueue(session)

    # Replies

    def release(self, session: Session) -> None:
        """Send the session's ready replies, then schedule its next commands or close it if it has ended."""
        replies = self.take_replies(session)
        is_here = isinstance(session, ClientSession) and not session.is_gone
        if replies and is_here:
            data = replies[0] if len(replies) == 1 else b"".join(replies)
            if data:
                turn = self._turn
                size = len(data)
                self.bytes_sent += size
                turn.allocated += size
                turn.outputs.client_writes.append((session.id, data))
                if session.output.answered_turn != turn.number:
                    session.output.answered_turn, session.output.answered_bytes = turn.number, 0
                session.output.answered_bytes += size
        if session.output.is_turned_away:
            if is_here:
                self._turn.outputs.client_closes.append(session.id)
                self.forget_client(session.id)
            return
        if session.clearance.is_held and not session.batches and not session.pending_replies:
            self.listeners.on_held_done(session)
        if session.batches and (replies or isinstance(session, RemoteSession)):
            self.deadlines.on_progress(session)
        if session.batches:
            if not session.is_blocked:
                self.enqueue(session)
        elif not session.pending_replies:
            if isinstance(session, RemoteSession):
                self.finish(session)
            elif isinstance(session, Attempt):
                if self._attempts.pop(session, None) is not None:
                    session.on_done(session)
            elif is_here and session.input.unparsed is None and not session.input.unchecked:
                if session.is_ending:
                    self._turn.outputs.client_closes.append(session.id)
                elif self.is_draining and not session.input.pipelines:
                    self._turn.outputs.client_idle_closes += (session.id,)

    def take_replies(self, session: Session) -> list[bytes]:
        """Take the session's ready replies, and return those that go to its connection."""
        replies: list[bytes] | None = None
        while (pending := session.next_ready()) is not None:
            pending.take()
            if isinstance(session, ClientSession):
                for data in pending.replies:  # On the hot path, a reply costs only this test of its first byte.
                    if pending.is_joined or (data and MAY_HOLD_ERRORS[data[0]]):
                        self._handle_errors(session, pending)
                        break
            if session.tracker is not None and not session.output.is_turned_away:
                session.tracker.on_reply(pending)
            if replies is None:
                replies = pending.replies  # usually the only one, so avoid a copy
            else:
                replies += pending.replies
        return session.collect(replies or [])

    def _handle_errors(self, session: Session, pending: PendingReply) -> None:
        """Safety: No reply may follow a dropped one, because the client would match it to the wrong command."""
        errors, output = self._node.stats.errors, session.output
        if errors.count(pending.commands, pending.replies, pending.is_joined or session.tells_seq):
            session.timeouts.failed_ms = pending.deadline_ms
            if not session.wants_errors:
                kept = replies_before_closing(pending.commands, pending.replies, output.closes_when_unavailable)
                if kept is not None:
                    pending.replies, output.is_turned_away = kept, True
        if errors.lacks_space:
            self.listeners.on_no_space(session)
            output.has_lacked_space = True

    def answer_encoded(self, pending: PendingReply, data: bytes) -> None:
        pending.complete([data])
        self.release(pending.session)

    def answer_next(self, session: Session, batch: RequestBatch, reply: Reply) -> None:
        """Answer the batch's next command without running it."""
        self.answer(self.start(session, batch), reply)

    def answer(self, pending: PendingReply, reply: Reply) -> None:
        """Complete a pending reply that has a single command."""
        if isinstance(reply, CommandError):
            remember_scripts(self._node.evaluation, pending.session.scripts, pending.commands[0])
            reply = known_reply(pending.commands[0], reply)
        data = pending.session.encode(reply, self.known_seq)
        self._turn.charge_copy(len(data))
        self.answer_encoded(pending, data)

    def _answer_all(self, pending: PendingReply, error_of: Callable[[Command], str]) -> None:
        session = pending.session
        if not pending.is_waiting:
            return
        if self._turn.budget <= 0:
            self._late_answers.append((pending, error_of))
            return
        self._turn.budget -= len(pending.commands)
        pending.stamps = None  # Safety: Their seqs may never commit, or go to other clients' writes.
        if pending.skips_reply:  # the session may already have consumed the SKIP when the command was evaluated
            session.output.skips_reply = False
            pending.complete([b""])
        else:
            errors = [known_reply(command, CommandError(error_of(command))) for command in pending.commands]
            pending.complete([session.encode(error, self.known_seq) for error in errors])
        self.release(session)

    def answer_unknown(self, pending: PendingReply) -> None:
        """Fail commands that were logged or forwarded and whose outcome is unknown.

        Safety: Writes get -UNKNOWN, because they may still take effect. Only the other commands, which change nothing,
        are reported as not applied."""
        pending.session.reported_seq = 0  # the client never received that seq
        self._answer_all(pending, lambda command: UNKNOWN if may_write(command) else NO_LEADER)

    def answer_refused(self, pending: PendingReply, error: str = NO_LEADER) -> None:
        self._answer_all(pending, lambda command: error)

    def refuse_expired(self, session: Session, batch: RequestBatch, spec: CommandSpec | None = None) -> bool:
        """Refuse the next command if it needs a leader and timed out while still queued. Return whether it did."""
        if batch.deadline_ms > self._turn.now_ms:
            return False
        spec = spec or try_resolve(batch.commands[batch.position])
        if spec is PLACEHOLDER:  # The leader would otherwise run the expired commands behind it too.
            self.answer_next(session, batch, known_reply(batch.next_command))
            return True
        if spec is None or spec.is_local or (spec.kind is Kind.READ and session.reads_locally):
            return False
        self._node.stats.of(spec.name).rejected += 1
        refusal = self._node.disk.refusal if spec.kind is Kind.WRITE else None
        self.answer_next(session, batch, CommandError(SHUTTING_DOWN if self.is_draining else refusal or NO_LEADER))
        return True

    def fail_all_commands(self, session: Session, refusal: str) -> None:
        """Fail all of a session's commands because this node will run no more of them."""
        if isinstance(session, RemoteSession) and session.logs_outcome and session.pending_replies:
            return  # The peer will learn the outcome from the next leader's log.
        for pending in list(session.pending_replies):
            self.answer_unknown(pending)
        if isinstance(session, RemoteSession):
            self.finish(session)  # the peer retries the remaining commands on the next leader
        while (batch := session.batch) is not None:
            self.answer_next(session, batch, CommandError(refusal))

    # Closing and pausing sessions

    def close_when_answered(self, session: Session) -> None:
        session.end_input()
        if session.is_idle:
            self._turn.outputs.client_closes.append(session.id)
        else:
            self.listeners.on_input_end(session)

    def forget_client(self, session_id: int) -> None:
        """Remove the session of a closed connection."""
        session = self.clients.pop(session_id, None)
        if session is not None:
            session.is_gone = True
            session.end_input()
            self.waiting.pop(id(session), None)
            self._expiring.discard(session)
            self.monitors.stop(session)
            self.listeners.on_input_end(session)
            session.free()

    def _evict(self, session_id: int) -> None:
        """Safety: The client counts as backed up, because its last reply may be dropped. A job in it must return."""
        if session_id in self.clients:
            self.clients[session_id].output.is_backed_up = True
        self._turn.outputs.client_aborts += (session_id,)
        self.forget_client(session_id)

    @property
    def is_draining(self) -> bool:
        return self.drains_since_ms < inf

    def is_drain_period_over(self) -> bool:
        """Whether the shutdown grace period is over. After it, the node stops reading from clients."""
        return self._turn.now_ms - self.drains_since_ms >= LINGER_HEARTBEATS * self._node.config.heartbeat_ms

    def pause(self, session: Session) -> None:
        """Stop reading from this client."""
        if not session.input.is_paused:
            session.input.is_paused = True
            self._turn.outputs.set_reading(session.id, False)

    def resume(self, session: Session) -> None:
        if session.input.is_paused and not self.is_drain_period_over():
            session.input.is_paused = False
            self._turn.outputs.set_reading(session.id, True)

    def maybe_resume(self, session: Session) -> None:
        """Take more input from a paused client once its queue is below the limit."""
        if session.input.unparsed is not None:
            self.listeners.on_unparsed_ready(session)
        elif session.input.queued_bytes < self.queue_bytes_max and not (
            session.clearance.is_held and session.login.permissions is None
        ):
            self.resume(session)

    # Graceful shutdown: transfer leadership, answer the remaining requests, then exit

    def drain(self) -> None:
        """Begin a graceful shutdown.

        A client that does not pipeline is disconnected along with its next reply, so it sees the close before it sends
        another command. Other clients are disconnected when the node exits."""
        self._node.raft.is_shutting_down = True
        self.drains_since_ms = self._turn.now_ms
        successor = self._node.raft.transfer()
        if successor is not None:
            self._turn.log_event("info", log_events.TRANSFERRING_LEADERSHIP, to=successor)

    @property
    def are_drained(self) -> bool:
        """Whether a node that is shutting down has nothing left to do."""
        leader = self._node.raft.leading
        if leader is not None and leader.is_transferring:
            return False
        # Peers that do not know the new leader yet still forward requests here. Stay up to refuse them, because a
        # broken connection would leave their outcome unknown below cluster version 2.
        if self._turn.now_ms - self.lost_leadership_ms < LINGER_HEARTBEATS * self._node.config.heartbeat_ms:
            return False
        if self.clients and not self.is_drain_period_over():
            return False  # a request may still be on its way
        return all(session.is_idle for session in self.all())

    # Forwarded requests

    def take_remote(self, session: RemoteSession) -> None:
        self._remote[id(session)] = session
        self.enqueue(session)

    def drop_remote(self, peer: str, last_request_id: int | None = None) -> None:
        """Drop a peer's forwarded requests, or those up to an id. Commands that have not run yet are discarded."""
        for key, session in list(self._remote.items()):
            if session.peer == peer and (last_request_id is None or session.request_id <= last_request_id):
                session.batches.clear()
                session.is_gone = True
                self.waiting.pop(id(session), None)
                del self._remote[key]

    def cut_short(self, session: RemoteSession) -> None:
        """Run no more commands of a forwarded request. Its peer will send them again."""
        session.is_cut_short = True
        session.batches.clear()
        self.release(session)

    def finish(self, session: Session) -> None:
        """End a forwarded request that has nothing in flight, and report to the peer how many of its commands ran."""
        remote = self._remote.pop(id(session), None)
        if remote is not None:
            remote.batches.clear()
            self._expiring.discard(remote)
            if remote.scripts.was_cleared:
                self.script_flushes.append(remote)
            self.outcome(
                remote.peer, [remote.request_id, remote.done, b"".join(remote.collected), remote.last_write_seq]
            )

    def outcome(self, peer: str, outcome: list[Any]) -> None:
        """Queue the result of a forwarded request for sending to `peer`."""
        self.outcomes.setdefault(peer, []).append(outcome)


def may_write(command: Command) -> bool:
    return (spec := try_resolve(command)) is not None and spec.kind is Kind.WRITE
