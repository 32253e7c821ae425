"""Leadership transfers that an operator requests, at any node.

A follower passes the request to the leader, which replies as soon as it has started or refused the transfer. The
request is not a forwarded command, because those wait for a transfer to end and are then retried on the next leader.
It names the leader's term instead, so it causes at most one change of leader.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kvnode import log_events, versions
from kvnode.node.context import NodeContext
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.peers import wire
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.cluster import ShuttingDown, TransferReply, TransferRequest
from kvnode.node.sessions.session import PendingReply
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import OK, CommandError, Reply


@dataclass(frozen=True, slots=True)
class ErrorCodes:
    """A command's error codes for a change of leader that is already in progress, and for any other refusal."""

    in_progress: str
    refused: str

    def reply(self, reason: str, is_in_progress: bool) -> Reply:
        return CommandError(f"{self.in_progress if is_in_progress else self.refused} {reason}") if reason else OK


@dataclass(frozen=True, slots=True)
class _PendingTransfer:
    """A client that waits for a leadership transfer."""

    pending: PendingReply
    codes: ErrorCodes
    leader: str
    deadline_ms: float


class LeaderTransfer:
    def __init__(self, node: NodeContext, sessions: Sessions, peers: Peers, status: NodeStatus) -> None:
        self._sessions = sessions
        self._turn = node.turn
        self._raft = node.raft
        self._peers = peers
        self._status = status
        self._last_id = node.nonces.request
        self._requests: dict[int, _PendingTransfer] = {}  # by id; at most one per client, because it blocks the session

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {
            TransferRequest: self.on_request,
            TransferReply: self.on_reply,
            ShuttingDown: self.on_peer_shutting_down,
        }

    def request(self, pending: PendingReply, member: str, codes: ErrorCodes) -> None:
        """Ask the leader for a transfer to `member`, or to the best follower if it is "". Answer `pending` with OK
        once the transfer has started, or with the reason for a refusal."""
        raft, leader = self._raft, self._raft.leader
        is_in_progress = False
        if leader is None:
            is_in_progress = self._status.expects_leader()
            reason = f"there is no leader: {self._status.why_no_leader()}"
        elif leader == raft.id:
            reason, is_in_progress = self._start(raft.term, member)
        elif not self._peers.can_forward_to(leader):
            reason = f"{raft.id} cannot reach the leader {leader}"
        elif not self._supports_requests(leader):
            reason = f"the leader {leader} runs release 0.2.0 or earlier, which transfers leadership only on SIGTERM"
        else:
            self._last_id += 1
            deadline_ms = self._turn.now_ms + raft.options.election_timeout_max_ms
            self._requests[self._last_id] = _PendingTransfer(pending, codes, leader, deadline_ms)
            self._peers.send(leader, TransferRequest(raft.term, self._last_id, member))
            return
        self._sessions.answer(pending, codes.reply(reason, is_in_progress))

    def _supports_requests(self, peer: str) -> bool:
        link = self._peers.links.dialed.get((peer, wire.CONTROL))
        return link is not None and link.info.supported >= versions.TRANSFER_REQUESTS

    def _start(self, term: int, member: str) -> tuple[str, bool]:
        """Start a transfer as the leader of `term`. Return why not, or "", and whether the leader is changing."""
        raft, leader = self._raft, self._raft.leading
        if leader is None or term != raft.term:
            return f"{raft.id} has just lost leadership", True
        if leader.is_transferring:
            return f"a leadership transfer to {leader.successor} is already in progress", True
        if member == raft.id:
            return "", False
        if member and member not in raft.peers:
            return f"{member!r:.80} is not a member of the cluster", False
        reason = leader.request_transfer(member or None)
        if not reason:
            self._turn.log_event("info", log_events.TRANSFERRING_LEADERSHIP, to=leader.successor, because="requested")
        return reason, False

    def on_request(self, peer: str, request: TransferRequest) -> None:
        reason, is_in_progress = self._start(request.term, request.member)
        self._peers.send(peer, TransferReply(request.request_id, reason[: wire.REASON_CHARS_MAX], is_in_progress))

    def on_reply(self, peer: str, reply: TransferReply) -> None:
        request = self._requests.get(reply.request_id)
        if request is not None and request.leader == peer:
            self._answer(reply.request_id, request.codes.reply(reply.reason, reply.is_in_progress))

    def _answer(self, request_id: int, reply: Reply) -> None:
        pending = self._requests.pop(request_id).pending
        if pending.is_wanted:
            self._sessions.answer(pending, reply)

    def sweep(self) -> None:
        """Fail the requests that the leader has not answered, and repeat the announcement of a shutdown."""
        for request_id, request in list(self._requests.items()):
            if request.deadline_ms <= self._turn.now_ms:
                text = f"ERR the leader {request.leader} did not reply; the transfer may or may not have started"
                self._answer(request_id, CommandError(text))
        if self._raft.is_shutting_down:
            self._announce_shutdown()  # A peer forgets the announcement when it reconnects.

    # Members that are shutting down

    def shut_down(self) -> None:
        """Begin a graceful shutdown, and tell the peers not to choose this node as a successor."""
        self._sessions.drain()
        self._announce_shutdown()

    def _announce_shutdown(self) -> None:
        for peer in filter(self._supports_requests, self._raft.peers):
            self._peers.send(peer, ShuttingDown())

    def on_peer_shutting_down(self, peer: str, message: ShuttingDown) -> None:
        self._raft.peers_shutting_down.add(peer)
