"""Notices requests that the cluster holds back, and clients that give up on them, for the sake of receipts.py.

A worker records its job with a request on any connection, at any node, and drops the job if that request fails. The
causes of a delay are many, so each node watches only their effect on its clients, and reports it to the other members.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import ClientsDelayed
from kvnode.node.sessions.placeholders import PLACEHOLDER
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.store.command_table import try_resolve

CHECK_MS: Final = 100.0
DELAYED_MS: Final = 200.0
"""A request is delayed once its connection has waited this long for a reply."""
STALL_MS: Final = 1_000.0
"""After this long without a check, clients may have given up on requests that the node has not even read."""
AGE_MS_MAX: Final = 2.0**40
"""The age that a report gives for a request that does not exist."""


class UnansweredRequest:
    """The first unanswered request of a session. `follows_delay`: the one before it was delayed."""

    def __init__(self, session: Session, since_ms: float, follows_delay: bool) -> None:
        self.number = session.done
        self.failed_ms = session.timeouts.failed_ms
        self.since_ms = since_ms
        self.follows_delay = follows_delay


class Delays:
    """Tracks when the delayed requests of all members arrived.

    `failed_ms` is the arrival of the newest delayed request that has failed, or whose client has left."""

    def __init__(self, node: NodeContext, sessions: Sessions, peers: Peers) -> None:
        self.failed_ms = -inf
        self._node = node
        self._sessions = sessions
        self._peers = peers
        self._turn = node.turn
        self._requests: dict[Session, UnansweredRequest] = {}
        self._spans: dict[str, tuple[float, float]] = {}  # each member's oldest and newest delayed arrival
        self._own_failed_ms = -inf
        self._checked_ms = self._turn.now_ms
        self._stall_start_ms = self._stall_end_ms = -inf

    def any_between(self, start_ms: float, end_ms: float) -> bool:
        """Whether a request that arrived in this period may still be delayed.

        Safety: A member's last report stays in force, because its delayed requests fail if it crashes."""
        return any(oldest_ms <= end_ms and newest_ms >= start_ms for oldest_ms, newest_ms in self._spans.values())

    def sweep(self) -> None:
        if self._turn.now_ms < self._checked_ms + CHECK_MS:
            return
        arrivals = [self._stall_start_ms, self._turn.now_ms] if self.follows_stall() else []
        arrivals += self._check_requests()
        self._checked_ms = self._turn.now_ms
        if arrivals:
            self._spans[self._node.config.id] = min(arrivals), max(arrivals)
            self._report()
        elif self._spans.pop(self._node.config.id, None) is not None:
            self._report()

    def follows_stall(self) -> bool:
        """Whether the node is catching up with its input after a long script, or after its process was frozen."""
        if self._turn.now_ms - self._checked_ms >= STALL_MS:
            self._stall_start_ms, self._stall_end_ms = self._checked_ms, self._turn.now_ms
        return self._turn.now_ms - self._stall_end_ms < DELAYED_MS

    def _check_requests(self) -> list[float]:
        """Return the times between which the delayed requests have arrived.

        One that waited for memory stays delayed until it is read, because a disconnect is seen only after that."""
        now_ms, before = self._turn.now_ms, self._requests
        for session, earlier in before.items():
            if session.timeouts.failed_ms != earlier.failed_ms:
                self._fail(session)
        self._requests = {}
        arrivals: list[float] = []
        for session in self._sessions.clients.values():
            request = before.get(session) if before else None
            follows_delay = request is not None and self._checked_ms - request.since_ms >= DELAYED_MS
            if not _waits_for_cluster(session) and not (follows_delay and session.input.requests.is_partial):
                continue
            if request is None or request.number != session.done:
                request = UnansweredRequest(session, max(session.input.heard_ms, self._checked_ms), follows_delay)
            self._requests[session] = request
            if request.follows_delay or now_ms - request.since_ms >= DELAYED_MS:
                arrivals += request.since_ms, session.input.heard_ms
        return arrivals

    def on_input_end(self, session: Session) -> None:
        """Safety: A client that leaves without its reply, or is evicted, may be a worker that now drops its job."""
        request = self._requests.get(session)
        was_delayed = False
        if request is not None and (request.number == session.done or session.input.requests.is_partial):
            was_delayed = request.follows_delay or self._turn.now_ms - request.since_ms >= DELAYED_MS
        was_unread = self.follows_stall() and session.input.heard_ms >= self._stall_start_ms + STALL_MS
        if was_delayed or was_unread or (session.is_gone and session.output.is_backed_up):
            self._fail(session)

    def _fail(self, session: Session) -> None:
        if session.input.heard_ms > self._own_failed_ms:
            self._own_failed_ms = session.input.heard_ms
            self.failed_ms = max(self.failed_ms, session.input.heard_ms)
            self._report()

    def _report(self) -> None:
        """Every report repeats the last failure, because an earlier report may have been lost."""
        if self._node.keyspace.version >= versions.DELAY_REPORTS:
            oldest_ms, newest_ms = self._spans.get(self._node.config.id, (-inf, -inf))
            report = ClientsDelayed(self._age(oldest_ms), self._age(newest_ms), self._age(self._own_failed_ms))
            for peer in self._node.raft.peers:
                self._peers.send(peer, report)

    def _age(self, time_ms: float) -> int:
        return int(min(max(0.0, self._turn.now_ms - time_ms), AGE_MS_MAX))

    def on_report(self, peer: str, report: ClientsDelayed) -> None:
        now_ms = self._turn.now_ms
        self._spans[peer] = now_ms - report.oldest_age_ms, now_ms - report.newest_age_ms
        self.failed_ms = max(self.failed_ms, now_ms - report.failed_age_ms)


def _waits_for_cluster(session: Session) -> bool:
    """Whether a client waits for a read or write of keys, and has neither asked to wait nor stopped reading."""
    if session.pending_replies:
        if session.pending_replies[0].is_waiter:
            return False
        command = session.pending_replies[0].commands[0]
    elif session.output.is_backed_up:
        return False
    elif session.batches:
        command = session.batches[0].commands[session.batches[0].position]
    else:
        return session.input.unparsed is not None or session.clearance.awaits_users
    if (spec := try_resolve(command)) is None:
        return False
    is_other = spec.is_local or spec.whole or spec.waits_for_replicas or spec.blocks is not None
    return spec.controls_transaction or spec is PLACEHOLDER or not is_other
