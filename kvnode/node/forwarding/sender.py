"""The follower's side of forwarding: send requests to the leader and deliver their outcomes.

The leader's ForwardReplies normally ends a request. If that message is lost with the leader or with a link, the request
is *settled* from the log. The commands that its logged outcomes cover get the logged replies, and the rest run again.

Safety: A request is sent once, to one leader and term. It is settled only when no record that this node has yet to
apply can contain it. That is so once this node has applied a record of a later term, or the request's fence.

Safety: Below cluster version 2, the leader logs no outcomes, so their absence proves nothing. A write whose reply is
lost then fails with -UNKNOWN and is never resent.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from math import inf
from typing import Any, Final

from kvnode import log_events, versions
from kvnode.invariant import invariant
from kvnode.log.record import Record
from kvnode.net.frames import FrameError
from kvnode.node.context import NodeContext
from kvnode.node.forwarding import outcomes
from kvnode.node.forwarding.scripts import ForwardedScripts
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.forwarding import Fence, Forward, ForwardReplies, ForwardScripts, LoggedForward, ReplyPart
from kvnode.node.protocol.tracking import Stamps, StampsWanted
from kvnode.node.queues.workers import Workers
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import PendingReply, Session
from kvnode.node.sessions.sessions import Sessions, may_write
from kvnode.node.tracking.stamps import attach_stamps
from kvnode.store.commands.scripts import LOAD
from kvnode.store.commands.transactions import has_script
from kvnode.store.execution.spec import Command

FORWARD_BYTES_MAX = 1024 * 1024
"""A Forward message is sent once it reaches this size. A single request may exceed it."""
WINDOW_BYTES = 16 * 1024 * 1024
"""Once the unanswered requests take this much memory, only short ones are forwarded. The others wait at this node,
because the leader can neither slow down nor disconnect the clients of another node."""
PARSED_WORD_BYTES: Final = 80
LAG_MS_MAX: Final = 500.0
TOO_LONG: Final = "ERR the request and its scripts are too long to forward to the leader. The command was not applied"
WORD_BYTES: Final = 5
"""Maximum msgpack overhead per argument."""


class ForwardedRequest:
    """A request that was forwarded to the leader of `term`. `is_logged`: that leader logs its outcome."""

    def __init__(self, pending: PendingReply, leader: str, term: int, is_logged: bool, memory: int) -> None:
        self.memory = memory
        self.pending = pending
        self.leader = leader
        self.term = term
        self.is_logged = is_logged
        self.reply_parts: tuple[bytes, ...] = ()
        self.stamps: list[list[Any]] | None = None

    @property
    def may_write(self) -> bool:
        return any(map(may_write, self.pending.commands))


class ForwardSender:
    def __init__(
        self, node: NodeContext, sessions: Sessions, peers: Peers, scripts: ForwardedScripts, workers: Workers
    ) -> None:
        self._workers = workers
        self.scripts = scripts
        self._raft = node.raft
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._keyspace = node.keyspace
        self._peers = peers
        # Ids start at a random number so that an outcome meant for an earlier run cannot match a request from this one.
        self._request_id = node.nonces.request
        self._requests: dict[int, ForwardedRequest] = {}  # the unresolved requests by id, oldest first
        self._unsent: list[list[Any]] = []  # the requests of this turn, as they are sent
        self._unsent_bytes = 0
        self._are_unsent_logged = False  # the unsent requests will go in a LoggedForward
        self._stamps_wanted: list[int] = []  # the ids of those that come from tracking connections
        # The outcomes of applied records, as (newest request id at the time, last seq, outcomes). They are decoded only
        # if a request must be settled.
        self._applied: deque[tuple[int, int, bytes]] = deque()
        self._applied_term = 0
        self._fence: Fence | None = None  # the newest fence that this node needs
        self._applied_fence: Fence | None = None
        self._window_bytes = 0
        self.is_window_full = False
        self._written_seq = self._awaited_seq = 0  # the newest acknowledged write, now and at `_awaited_ms`
        self._awaited_ms = 0.0
        self._opened_turn = -1  # the last turn in which the window ceased to be full
        self._applied_ms = 0.0
        self._answered_ms = -inf  # when the leader last answered a request
        self._is_lagging = False
        """Whether this node applies its own clients' writes more than LAG_MS_MAX after they were acknowledged. Clients
        that wrote on at full speed would push it out of the leader's log."""
        self.can_settle = False
        """Whether a record has been applied that may settle requests."""

    @property
    def is_behind(self) -> bool:
        """A window that has just opened belongs to the requests that have waited for it."""
        return self.is_window_full or self._opened_turn == self._turn.number or self._is_lagging

    # Sending

    def send(self, leader: str, pending: PendingReply, *, may_run_scripts: bool) -> None:
        """Queue the commands of `pending` for the next `flush`."""
        session, commands = pending.session, pending.commands
        listed: list[list[Any]] = []
        if may_run_scripts:
            self._workers.on_script(session, commands[0])
            commands, listed = self.scripts.attach(session, commands)
        size = words = 0
        for command in commands:
            size += sum(map(len, command)) + WORD_BYTES * len(command)
            words += len(command)
        for sha, source in listed:
            size += len(sha) + 2 * WORD_BYTES + (len(source) if type(source) is bytes else 0)
        user: list[Any] = []
        if session.is_restricted and any(map(has_script, commands)):
            # Safety: Without the user's rules, the leader would allow every call of the script.
            invariant(self._keyspace.version >= versions.SCRIPT_PERMISSIONS, "the leader may ignore a script's rules")
            login = session.login
            user = [login.username, b"" if login.permissions is None else login.permissions.text]
            size += len(user[0]) + len(user[1]) + 2 * WORD_BYTES
        if (tag := self._workers.tag_of(session)) is not None:
            user = [*(user or (b"", b"")), session.login.fingerprint, *tag]
        elif session.login.fingerprint:
            user = [*(user or (b"", b"")), session.login.fingerprint]
        if size >= FORWARD_BYTES_MAX:
            if size > self._node.config.record_bytes_max:
                self._sessions.answer_refused(pending, TOO_LONG)
                return
            self._peers.links.on_large_frame()
            self.flush()
        if not self._unsent:
            self._are_unsent_logged = self._keyspace.version >= versions.LOGGED_OUTCOMES
        pending.is_logged = True
        self._request_id += 1
        memory = size + PARSED_WORD_BYTES * words
        self._requests[self._request_id] = ForwardedRequest(
            pending, leader, self._raft.term, self._are_unsent_logged, memory
        )
        if session.tracker is not None:
            pending.read_seq = self._node.applier.applied_seq
            if self._keyspace.version >= versions.STAMPS:
                self._stamps_wanted.append(self._request_id)
        self._window_bytes += memory
        self.is_window_full = self._window_bytes >= WINDOW_BYTES
        left_ms = int(max(0.0, pending.deadline_ms - self._turn.now_ms))
        mode = [session.protocol, session.tells_seq, session.last_write_seq]
        self._unsent.append([self._request_id, *mode, left_ms, commands])
        if session.database or user:
            self._unsent[-1] += [listed, session.database, *user]
        elif listed:
            self._unsent[-1].append(listed)
        self._unsent_bytes += size
        if self._unsent_bytes >= FORWARD_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Send this turn's requests to the leader. If the leader changed, `on_change` has already requeued them."""
        if not self._unsent:
            return
        if self._raft.leader is not None:
            if self._stamps_wanted:
                self._peers.send(self._raft.leader, StampsWanted(self._stamps_wanted))
                self._stamps_wanted = []
            kind = LoggedForward if self._are_unsent_logged else Forward
            self._peers.send(self._raft.leader, kind(self._raft.term, self._unsent), self._unsent_bytes)
        self._unsent = []
        self._unsent_bytes = 0

    def on_change(self) -> None:
        """Requeue the unsent requests after a change of term or leader."""
        self.scripts.reset()
        self._stamps_wanted = []
        self._written_seq = self._awaited_seq = 0  # A write with an unknown outcome may have been lost.
        for unsent in self._unsent:
            self._run_again(unsent[0])
        self._unsent = []
        self._unsent_bytes = 0

    def _remove(self, request_id: int) -> PendingReply:
        request = self._requests.pop(request_id)
        self._window_bytes -= request.memory
        if self.is_window_full and self._window_bytes < WINDOW_BYTES:
            self.is_window_full, self._opened_turn = False, self._turn.number
            self._sessions.retry_waiting()
        return request.pending

    def _run_again(self, request_id: int) -> None:
        pending = self._remove(request_id)
        if pending.is_waiting:
            self._sessions.run_again(pending)

    # The leader's replies

    def on_reply_part(self, peer: str, part: ReplyPart) -> None:
        request = self._requests.get(part.request_id)
        if request is not None and request.leader == peer:
            request.reply_parts += (part.data,)

    def on_stamps(self, peer: str, message: Stamps) -> None:
        request = self._requests.get(message.request_id)
        if request is not None and request.leader == peer and message.first == len(request.stamps or ()):
            request.stamps = (request.stamps or []) + message.stamps

    def on_replies(self, peer: str, replies: ForwardReplies) -> None:
        for request_id, done, data, last_write_seq in replies.outcomes:
            request = self._requests.get(request_id)
            if request is None or request.leader != peer:
                continue  # too late: the request was settled or has timed out
            pending = self._remove(request_id)
            if done:
                whole = b"".join(request.reply_parts) if request.reply_parts else data
                self._deliver(pending, done, whole, last_write_seq, request.stamps)
            elif pending.is_waiting:
                pending.cancel()
                if pending.deadline_ms > self._turn.now_ms:
                    self.keep_waiting(pending.session)
                self._sessions.wait(pending.session)  # refused, so retry later rather than immediately

    def keep_waiting(self, session: Session) -> None:
        """A client that waits for the leader does not time out while the leader answers others.

        Its command may also be waiting for active expiry, so each applied record counts while there is expired data."""
        advanced_ms = self._answered_ms
        if self._keyspace.may_have_expired():
            advanced_ms = max(advanced_ms, self._applied_ms)
        self._sessions.deadlines.keep_waiting(session, advanced_ms + self._node.config.request_timeout_ms)

    def _deliver(
        self, pending: PendingReply, done: int, data: bytes, last_write_seq: int, stamps: list[list[Any]] | None = None
    ) -> None:
        """Answer the first `done` commands with the replies in `data`, and requeue the rest."""
        if not pending.is_waiting:
            return
        session = pending.session
        self._written_seq, self._answered_ms = max(self._written_seq, last_write_seq), self._turn.now_ms
        session.last_write_seq = max(session.last_write_seq, last_write_seq)
        pending.complete([b"" if session.drops_reply() else data])
        pending.is_joined = done > 1
        if (rest := pending.commands[done:]) and not session.is_gone:
            session.batches.insert(0, RequestBatch(rest, pending.deadline_ms, 0))
        if session.tracker is not None:
            attach_stamps(pending, done, stamps or [])
        # Requeue the rest before releasing, or a half-closed connection would be closed too early.
        self._sessions.release(session)

    def on_scripts(self, peer: str, reply: ForwardScripts) -> None:
        request = self._requests.get(reply.request_id)
        if request is not None and request.leader == peer:
            self.scripts.on_reply(request.pending.session, reply)
            if reply.is_refused:
                self._run_again(reply.request_id)

    # Lost replies

    def on_link_down(self, peer: str) -> None:
        """Handle the requests forwarded to `peer`, whose replies may never arrive. Reads are simply retried."""
        for request_id, request in list(self._requests.items()):
            if request.leader != peer:
                continue
            if request.is_logged and request.may_write:
                if request.term == self._raft.term:
                    self._fence = Fence(request.term, self._request_id)
            elif all(map(_is_repeatable, request.pending.commands)):
                self._run_again(request_id)
            else:
                self._give_up(request_id)

    def sweep(self) -> None:
        """Fail the requests that have timed out, and ask for the fence that the others wait for."""
        raft = self._raft
        for request_id, request in list(self._requests.items()):
            if request.is_logged and self._sessions.deadlines.awaits_outcome(request.pending):
                continue
            if request.pending.deadline_ms <= self._turn.now_ms:
                self._give_up(request_id)
        fence, oldest_id = self._fence, next(iter(self._requests), self._request_id + 1)
        if fence is None or fence.term != raft.term or fence.request_id < oldest_id:
            self._fence = None
        elif raft.leader is not None:
            self._peers.send(raft.leader, fence)
        self._forget_outcomes()
        if self._node.applier.applied_seq >= self._awaited_seq:
            self._awaited_seq, self._awaited_ms = self._written_seq, self._turn.now_ms
        self._is_lagging = self._turn.now_ms - self._awaited_ms > LAG_MS_MAX

    def _give_up(self, request_id: int) -> None:
        pending = self._remove(request_id)
        if pending.is_wanted:
            self._sessions.answer_unknown(pending)

    def on_applied(self, record: Record) -> None:
        """Note what an applied record says about this node's requests. `settle` acts on it later in the turn."""
        self._applied_ms = self._turn.now_ms
        if record.term != self._applied_term:
            self._applied_term = record.term
            self.can_settle = True
        if record.outcomes is None:
            return
        if self._requests:
            self._applied.append((self._request_id, record.last_seq, record.outcomes))
        if self._fence is not None:
            with suppress(FrameError):  # The requests then time out, or wait for the next term.
                for member, request_id, done, _ in outcomes.decode(record.outcomes):
                    # A higher id comes from an earlier run of this node.
                    if not done and member == self._raft.id and request_id <= self._request_id:
                        self._applied_fence = Fence(record.term, request_id)
                        self.can_settle = True

    def _forget_outcomes(self) -> None:
        """Drop the outcomes that were applied before the oldest unresolved write was sent."""
        writes = (request_id for request_id, request in self._requests.items() if request.may_write)
        oldest_id = next(writes, self._request_id + 1)
        while self._applied and self._applied[0][0] < oldest_id:
            self._applied.popleft()

    def settle(self) -> None:
        """Resolve the requests for which the applied log is final."""
        self.can_settle = False
        final = [request_id for request_id, request in self._requests.items() if self._is_final(request_id, request)]
        if not final:
            return
        try:
            logged = self._logged_outcomes()
        except FrameError as error:
            self._turn.log_event("error", log_events.FORWARDS_NOT_SETTLED, reason=str(error))
            for request_id in final:
                self._give_up(request_id)
            return
        for request_id in final:
            if request_id in logged:
                done, data, last_seq = logged[request_id]
                pending = self._remove(request_id)
                self.scripts.on_settled(pending.session, pending.commands[:done])
                self._deliver(pending, done, data, last_seq)
            else:
                self._run_again(request_id)
        applied = sum(request_id in logged for request_id in final)
        self._turn.log_event("info", log_events.FORWARDS_SETTLED, applied=applied, retried=len(final) - applied)

    def _is_final(self, request_id: int, request: ForwardedRequest) -> bool:
        fence = self._applied_fence
        is_fenced = fence is not None and fence.term == request.term and request_id <= fence.request_id
        return request.is_logged and (request.term < self._applied_term or is_fenced)

    def _logged_outcomes(self) -> dict[int, tuple[int, bytes, int]]:
        """Map each unresolved request that wrote to (commands done, their replies, last seq of its last record)."""
        logged: dict[int, tuple[int, bytes, int]] = {}
        for _, last_seq, encoded in self._applied:
            for member, request_id, done, replies in outcomes.decode(encoded):
                if done and member == self._raft.id and request_id in self._requests:
                    earlier = logged[request_id][1] if request_id in logged else b""
                    logged[request_id] = done, earlier + (replies or b""), last_seq
        return logged


def _is_repeatable(command: Command) -> bool:
    return command[0] == LOAD or not may_write(command)
