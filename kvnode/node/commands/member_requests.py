"""Takes an operator's change of members to the leader, from any node, and repeats it until it is committed or refused.

Repeating is harmless, because an id is added once and removed once. A request therefore outlives a change of leader.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kvnode import versions
from kvnode.node.cluster.member_changes import MemberChanges
from kvnode.node.context import NodeContext
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.peers import wire
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.cluster import MemberReply, MemberRequest
from kvnode.node.sessions.session import PendingReply
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import OK, CommandError, Reply


@dataclass(slots=True)
class _PendingChange:
    """A client that waits for a change of members."""

    pending: PendingReply
    member: str
    is_removal: bool
    awaited_term: int = 0
    """The term whose leader has yet to reply. Safety: a second copy in flight could succeed after a refusal."""


class MemberRequests:
    def __init__(
        self, node: NodeContext, sessions: Sessions, peers: Peers, status: NodeStatus, changes: MemberChanges
    ) -> None:
        self._node = node
        self._sessions = sessions
        self._raft = node.raft
        self._peers = peers
        self._status = status
        self._changes = changes
        self._last_id = node.nonces.request
        self._requests: dict[int, _PendingChange] = {}  # by id; at most one per client, because it blocks the session
        self._received: list[tuple[str, MemberRequest]] = []

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {MemberRequest: lambda *received: self._received.append(received), MemberReply: self._on_reply}

    def request(self, pending: PendingReply, member: str, *, is_removal: bool) -> None:
        """Answer `pending` with OK once `ID=address` is added as a learner, or once `ID` is removed."""
        self._last_id += 1
        self._requests[self._last_id] = _PendingChange(pending, member, is_removal)

    def sweep(self) -> None:
        """Send and decide requests. This happens between commands, because a change ends the open batch."""
        for request_id, request in list(self._requests.items()):
            if not request.pending.is_wanted:
                del self._requests[request_id]
            elif request.pending.deadline_ms <= self._node.turn.now_ms:
                reason = self._status.why_no_writes() or "the leader has not confirmed the change in time"
                self._answer(request_id, self._error(request, reason))
            elif request.awaited_term != self._raft.term and self._raft.leader is not None:
                self._send(self._raft.leader, request_id, request)
        received, self._received = self._received, []
        for peer, message in received:
            self._peers.send(peer, self._decide(message))
        if self._raft.leading is not None:
            self._changes.maybe_promote()
            self._changes.maybe_finish_replacement()

    def fail_all(self) -> None:
        """Answer before a restart, which would report even a request that the leader has as not applied."""
        for request_id, request in list(self._requests.items()):
            self._answer(request_id, self._error(request, "this node is reopening its log"))

    def _send(self, leader: str, request_id: int, request: _PendingChange) -> None:
        """`is_logged` keeps a leader that steps down from retrying the command as if it had had no effect."""
        message = MemberRequest(self._raft.term, request_id, request.member, request.is_removal)
        if leader == self._raft.id:
            request.pending.is_logged, request.awaited_term = True, message.term
            self._on_reply(leader, self._decide(message))
        elif reason := self._node.evaluation.host.why_not_version(versions.MEMBERSHIP):
            self._answer(request_id, CommandError(f"TRYAGAIN {reason}"))
        elif self._peers.can_forward_to(leader):
            request.pending.is_logged, request.awaited_term = True, message.term
            self._peers.send(leader, message)

    def _decide(self, request: MemberRequest) -> MemberReply:
        try:
            is_done = request.term == self._raft.term and self._changes.advance(request.member, request.is_removal)
        except CommandError as error:
            return MemberReply(request.term, request.request_id, False, str(error)[: wire.REASON_CHARS_MAX])
        return MemberReply(request.term, request.request_id, is_done, "")

    def _on_reply(self, peer: str, reply: MemberReply) -> None:
        request = self._requests.get(reply.request_id)
        if request is None or request.awaited_term != reply.term:
            return
        request.awaited_term = 0
        if reply.is_committed or reply.reason:
            self._answer(reply.request_id, OK if reply.is_committed else CommandError(reply.reason))

    def _error(self, request: _PendingChange, reason: str) -> CommandError:
        if request.pending.is_logged:
            return CommandError(f"UNKNOWN {reason}; the change may still take effect, and is safe to repeat")
        return CommandError(f"CLUSTERDOWN {reason}; the command was not applied")

    def _answer(self, request_id: int, reply: Reply) -> None:
        pending = self._requests.pop(request_id).pending
        if pending.is_wanted:
            self._sessions.answer(pending, reply)
