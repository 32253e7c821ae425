"""Client input: accept connections, parse requests, pass them through the gate, and time out incomplete requests.

Safety: The input behind AUTH, HELLO or RESET is checked only once that command is answered, because it may change the
user."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import log_events
from kvnode.access.denials import AUTH
from kvnode.net.refused import Refused
from kvnode.net.replies import encode_error
from kvnode.net.requests import Requests
from kvnode.node.context import NodeContext
from kvnode.node.events import Kind
from kvnode.node.sessions.gate import TOO_MUCH_INPUT, UNAUTHENTICATED_BYTES_MAX, UNDECIDED, need_no_check
from kvnode.node.sessions.intake import SHORT_BYTES, Intake
from kvnode.node.sessions.logins import changes_user
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import ClientSession, Session, take_first
from kvnode.node.sessions.sessions import SHUTTING_DOWN, Sessions
from kvnode.node.sessions.unavailable import INTRODUCTION, must_wait
from kvnode.store.execution.spec import Command

PARTIAL_SWEEP_MS: Final = 1000.0
"""How often to check for idle clients and incomplete requests that have timed out, and to update the rates."""
PARSED_BYTES_PER_BYTE: Final = 8
"""Short commands take about this much memory for each byte of input."""
DENIALS_AT_ONCE: Final = 1_000
"""Denying a command is slow, so the rest of a pipeline is held until this many denials are answered."""
FAILURE_WARNING_INTERVAL_MS: Final = 10_000.0
TOO_MANY_CLIENTS: Final = "ERR max number of clients reached"


class Rate:
    """How fast a counter has grown between the last two updates."""

    def __init__(self) -> None:
        self.per_second = 0.0
        self._total = 0

    def update(self, total: int, elapsed_ms: float) -> None:
        self.per_second, self._total = (total - self._total) * 1000 / elapsed_ms, total


CLIENT_CONNECTED: Final[Kind[int, str, str, Session | None, bool]] = Kind()
"""The event for `Clients.on_client`. All other events are in node/events.py."""


class Clients:
    def __init__(self, node: NodeContext, sessions: Sessions, is_log_behind: Callable[[], bool]) -> None:
        self.config = node.config
        self.connections_received = self.connections_rejected = self.commands_received = 0
        self.bytes_received = 0
        self.command_rate, self.input_rate, self.output_rate = Rate(), Rate(), Rate()
        self._swept_turn = 0
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self.intake = Intake(node, sessions, self._parse, is_log_behind)
        self._partial_since: dict[int, tuple[int, float]] = {}  # session id -> (request number, first seen at)
        self._too_late: set[int] = set()  # connections that were opened during the shutdown and have sent nothing
        self._sweep_due_ms = self._warning_due_ms = self._turn.now_ms
        self._gate = sessions.gate
        self._monitors, self._watching = sessions.monitors, sessions.monitors.watching  # Monitors is not compiled.
        self._failures_logged = self._gate.access.denials.totals[AUTH]

    def on_client(
        self,
        session_id: int,
        address: str,
        local_host: str = "",
        session: Session | None = None,
        is_sentinel: bool = False,
    ) -> None:
        """Accept or reject a connection. `session` is its existing state if it was opened while the node was
        loading."""
        self.connections_received += 1
        sessions = self._sessions
        if session is None:
            requests = Requests(self.config.request_bytes_max, self.config.arguments_max)
            session = ClientSession(session_id, address, requests, self._turn.now_ms)
            session.info.is_sentinel = is_sentinel
            self._gate.log_out(session, self._turn.now_ms)
        else:  # The cluster's settings were not known yet.
            session.input.requests.set_limits(self.config.request_bytes_max, self.config.arguments_max)
            session.is_readonly &= not self.config.cluster_protocol
        if len(sessions.clients) >= self.config.clients_max or sessions.is_draining:
            self.connections_rejected += 1
            if sessions.is_draining and not session.input.unchecked and len(self._too_late) < self.config.clients_max:
                self._too_late.add(session_id)
            else:
                self._reject(session_id, "" if sessions.is_draining else TOO_MANY_CLIENTS)
            return
        session.info.local_host = local_host
        session.output.closes_when_unavailable = self.config.close_when_unavailable != 0
        sessions.clients[session_id] = session
        if session.info.follows_members:  # It asked while the members were not known yet.
            sessions.announced_members = None
        if session.input.unchecked:  # These commands have waited for the log to be loaded.
            self._check_input(session)
            sessions.enqueue(session)

    def _reject(self, session_id: int, error: str) -> None:
        """Close a connection that has no session, after the error if there is one."""
        if error:
            refusal = encode_error(error)
            self._node.stats.errors.scan(refusal)
            self._turn.outputs.client_writes.append((session_id, refusal))
        self._turn.outputs.client_closes.append(session_id)

    def _reject_late(self, session_id: int, data: bytes) -> None:
        """Reject a connection during the shutdown. Its first command decides whether it may get the error."""
        self._too_late.remove(session_id)
        commands = Requests(self.config.request_bytes_max, self.config.arguments_max).feed(data)
        is_silent = self.config.close_when_unavailable or not commands or must_wait(commands[0])
        self._reject(session_id, "" if is_silent and INTRODUCTION not in commands else SHUTTING_DOWN)

    def on_bytes(self, session_id: int, data: bytes) -> None:
        session = self._sessions.clients.get(session_id)
        if session is None or session.is_ending:
            if session_id in self._too_late:
                self._reject_late(session_id, data)
            return
        turn, intake, size = self._turn, self.intake, len(data)
        session.input.heard_ms = turn.now_ms
        self.bytes_received += size
        if (
            size > SHORT_BYTES
            or intake.short_left <= 0
            or session.input.unparsed is not None
            or session.output.is_backed_up
        ):
            intake.add(session, data)
        else:
            intake.short_left -= size
            turn.allocated += PARSED_BYTES_PER_BYTE * size
            self._parse(session, data)

    def _parse(self, session: Session, data: bytes) -> None:
        turn = self._turn
        commands = session.input.requests.feed(data)
        fault = session.input.requests.fault
        if fault is not None:
            # Queue the error as the last command, so that the earlier commands are answered first.
            turn.log_event("info", log_events.CLIENT_DROPPED, address=session.info.address, reason=fault)
            commands = [*commands, Refused(fault)]
            session.is_ending, session.input.unparsed = True, None
        if not commands:
            session.input.partial_bytes += len(data)
        else:
            self.commands_received += len(commands)
            if len(commands) > 1 or session.pending_replies or session.batches:
                # kvclient sends its introduction together with HELLO, but may wait for each reply after that.
                session.input.pipelines = session.input.pipelines or commands[-1] != INTRODUCTION
            size, session.input.partial_bytes = len(data) + session.input.partial_bytes, 0
            batch = RequestBatch(commands, self._sessions.deadlines.for_input(session), size)
            session.input.queued_bytes += size
            if not session.clearance.is_held and need_no_check(session, commands):
                if self._watching:
                    self._monitors.add(session, batch)
                session.batches.append(batch)
            else:
                session.input.unchecked.append(batch)
                self._check_input(session)
            self._sessions.enqueue(session)
            if session.input.queued_bytes > self._sessions.queue_bytes_max:
                self._sessions.pause(session)
            if fault is not None:  # A waiter drops all commands behind it, including these.
                self._sessions.listeners.on_input_end(session)
        if session.login.permissions is None:
            self._limit_unauthenticated(session)

    def on_taken(self, session_id: int) -> None:
        """Resume reading after a large chunk of input has been parsed. The runtime pauses the connection until then."""
        session = self._sessions.clients.get(session_id)
        if session is not None and not session.input.is_paused:
            self._turn.outputs.set_reading(session_id, True)

    def on_eof(self, session_id: int) -> None:
        """Handle a half-close: answer the commands already received, up to a blocking one, and then close."""
        session = self._sessions.clients.get(session_id)
        if session is not None and not session.is_ending:
            session.is_ending = True
            is_idle = session.is_idle
            # Safety: A late reply may just have been written. By the time of the close, that is no longer known.
            self._sessions.listeners.on_input_end(session)
            if is_idle:
                self._turn.outputs.client_closes.append(session_id)
            elif self._sessions.are_paused or id(session) in self._sessions.waiting:
                self._sessions.enqueue(session)  # A paused command or a waiting subscription must not run later.

    def on_backed_up(self, session_id: int, is_backed_up: bool) -> None:
        """Record whether the client has too many unread replies. Meanwhile, its commands neither run nor time out."""
        session = self._sessions.clients.get(session_id)
        if session is not None:
            session.output.is_backed_up, session.output.backed_up_ms = is_backed_up, self._turn.now_ms
            self.intake.wake(session)
            if not is_backed_up:
                self._sessions.deadlines.renew(session)
                self._sessions.enqueue(session)

    def sweep(self) -> None:
        """Time out idle clients and incomplete requests, and update the rates. The node calls this periodically."""
        self._sessions.memory.sweep()
        self.intake.sweep()
        if self._turn.now_ms >= self._sweep_due_ms:
            elapsed_ms = self._turn.now_ms - self._sweep_due_ms + PARTIAL_SWEEP_MS
            self._sweep_due_ms = self._turn.now_ms + PARTIAL_SWEEP_MS
            self._end_old_partial_requests()
            self._sweep_unauthenticated()
            self._close_idle()
            self.command_rate.update(self.commands_received, elapsed_ms)
            self.input_rate.update(self.bytes_received, elapsed_ms)
            self.output_rate.update(self._sessions.bytes_sent, elapsed_ms)

    def _close_idle(self) -> None:
        """Apply `timeout`. A client that waits for a reply or for messages is not idle. A reply restarts its time."""
        now_ms, timeout_ms = self._turn.now_ms, self.config.timeout * 1000
        if not timeout_ms:
            return
        for session in list(self._sessions.clients.values()):
            listens = session.subscriber is not None or session.is_monitor or session.output.is_backed_up
            if listens or not session.is_idle or session.output.answered_turn >= self._swept_turn:
                session.timeouts.served_ms = now_ms
            elif (
                now_ms - max(session.input.heard_ms, session.timeouts.served_ms) >= timeout_ms and not session.is_ending
            ):
                self._sessions.close_when_answered(session)
        self._swept_turn = self._turn.number

    # The gate

    def _check_input(self, session: Session) -> None:
        """Move the session's unchecked commands to its queue, until one of them requires the rest to be held."""
        now_ms, denials = self._turn.now_ms, 0
        while session.input.unchecked and not session.clearance.is_held:
            batch = session.input.unchecked[0]
            checked: list[Command] = []
            closes = False
            while batch.position < len(batch.commands) and not session.clearance.is_held:
                command = batch.commands[batch.position]
                result = self._gate.check(session, command, now_ms, not batch.has_current_users)
                if result is UNDECIDED:
                    session.clearance.await_users()
                    self._gate.new_waiters.append(session)
                    break
                batch.position += 1
                checked.append(result)
                if result is not command:
                    self._node.stats.denied(command)
                    denials += 1
                    closes = isinstance(result, Refused) and result.closes
                if closes or denials >= DENIALS_AT_ONCE or changes_user(result[0]):
                    session.clearance.hold()
            if not checked:
                return
            if batch.position == len(batch.commands):
                take_first(session.input.unchecked)
                size = batch.size
            else:
                size = min(batch.size, sum([sum(map(len, command)) for command in checked]))
                batch.size -= size
            passed = RequestBatch(checked, self._sessions.deadlines.for_input(session), size)
            if self._watching:
                self._monitors.add(session, passed)  # Safety: Monitors see only what has passed the gate.
            session.batches.append(passed)
            if closes:
                session.is_ending, session.input.unparsed = True, None
                session.input.unchecked.clear()

    def on_held_done(self, session: Session) -> None:
        session.clearance.release()
        self._check_input(session)
        if session.login.permissions is None and not session.is_ending:
            self._limit_unauthenticated(session)

    def _limit_unauthenticated(self, session: Session) -> None:
        """A pipeline that starts with AUTH is paused at the limit instead of being cut."""
        if not session.clearance.is_held:
            if not session.is_ending and session.input.requests.buffered_bytes > UNAUTHENTICATED_BYTES_MAX:
                self._end_partial(session, TOO_MUCH_INPUT)
        elif session.input.queued_bytes + session.input.requests.buffered_bytes > UNAUTHENTICATED_BYTES_MAX:
            self._sessions.pause(session)

    def _sweep_unauthenticated(self) -> None:
        now_ms, sessions = self._turn.now_ms, self._sessions
        for session in [session for session in sessions.clients.values() if session.login.permissions is None]:
            if now_ms >= session.login.authenticate_by_ms:  # No error is sent, because it would answer no request.
                sessions.close_when_answered(session)
                self._turn.outputs.client_aborts += (session.id,)
        access = self._gate.access
        failures = access.denials.totals[AUTH]
        if failures > self._failures_logged and now_ms >= self._warning_due_ms:
            host, name = access.throttle.last_source
            user = name.decode(errors="replace") or "(unknown)"  # An unknown name may be a password.
            fields: dict[str, object] = {"host": host, "user": user, "times": failures - self._failures_logged}
            self._turn.log_event("warning", log_events.AUTHENTICATION_FAILED, **fields)
            self._failures_logged, self._warning_due_ms = failures, now_ms + FAILURE_WARNING_INTERVAL_MS

    # Incomplete requests

    def _end_old_partial_requests(self) -> None:
        since, self._partial_since = self._partial_since, {}
        for session in list(self._sessions.clients.values()):
            requests = session.input.requests
            if not requests.is_partial or session.is_ending or session.input.is_paused or session.output.is_backed_up:
                continue  # a client cannot finish its request while reading is paused
            number, since_ms = since.get(session.id, (0, 0.0))
            if number != requests.number:
                since_ms = self._turn.now_ms
            elif self._turn.now_ms - since_ms >= self.config.partial_request_ms:
                limit_ms = self.config.partial_request_ms
                self._end_partial(session, f"ERR timed out reading the request ({limit_ms} ms: partial_request_ms)")
                continue
            self._partial_since[session.id] = (requests.number, since_ms)

    def _end_partial(self, session: Session, text: str) -> None:
        session.input.requests.fail(text)
        self._parse(session, b"")
