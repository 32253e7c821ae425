"""The leader's side of forwarding: each request becomes a session, and a fence ends a member's earlier sessions."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from kvnode.access.permissions import UNRESTRICTED, Permissions
from kvnode.access.rules import AclError, parse_permissions
from kvnode.node.cluster.cluster_users import ClusterUsers
from kvnode.node.context import NodeContext
from kvnode.node.forwarding.scripts import ForwardedScripts
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.forwarding import Fence, Forward, LoggedForward
from kvnode.node.protocol.tracking import StampsWanted
from kvnode.node.queues.workers import read_tag
from kvnode.node.service.batches import Batches
from kvnode.node.sessions.parts import ClientInfo
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import RemoteSession
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.tracking.stamps import StampSender


@lru_cache(maxsize=16_384)  # This is more than the users that a cluster can store.
def _permissions(rules: bytes) -> Permissions | None:
    """Safety: Rules that this release cannot read allow nothing."""
    try:
        return parse_permissions(rules)
    except AclError:
        return None


class ForwardReceiver:
    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        peers: Peers,
        scripts: ForwardedScripts,
        batches: Batches,
        users: ClusterUsers,
        can_log: Callable[[], bool],
    ) -> None:
        """`can_log` is `LeaderService.can_serve`."""
        self._sessions = sessions
        self._raft = node.raft
        self._turn = node.turn
        self._peers = peers
        self._scripts = scripts
        self._batches = batches
        self._users = users
        self._can_log = can_log
        self._fences: dict[str, Fence] = {}  # each member's latest fence
        self.unlogged_fences: set[str] = set()  # the members whose latest fence is not logged yet
        self._stamps_wanted: dict[str, set[int]] = {}  # request ids in each member's next Forward

    def on_stamps_wanted(self, peer: str, message: StampsWanted) -> None:
        self._stamps_wanted[peer] = set(message.request_ids)

    def on_forward(self, peer: str, forward: Forward) -> None:
        """Accept or refuse the requests that `peer` forwarded.

        Safety: Only the leader of the request's term accepts it. Any other node refuses it without running it, so the
        sender can safely retry."""
        if self._raft.leading is None or forward.term != self._raft.term:
            for request in forward.requests:
                self._sessions.outcome(peer, [request[0], 0, b"", 0])
            return
        logs_outcome, info = isinstance(forward, LoggedForward), ClientInfo(f"member {peer}")
        stamped = self._stamps_wanted.pop(peer, None) if self._stamps_wanted else None
        for request_id, protocol, tells_seq, last_write_seq, left_ms, commands, *more in forward.requests:
            session = RemoteSession(peer, info, request_id, forward.term, self._turn.now_ms)
            reply = self._scripts.resolve(session, more[0]) if more and more[0] else None
            if reply is not None:
                self._peers.send(peer, reply)
                if reply.is_refused:
                    continue
            session.logs_outcome = logs_outcome
            session.protocol = protocol
            session.database = more[1] if len(more) > 1 else 0
            session.login.permissions = UNRESTRICTED  # The follower has checked all but the calls of scripts.
            if len(more) > 5:
                session.worker_role, session.connection_id = read_tag(more[5:])
            if len(more) > 4 and more[4]:
                if more[4] not in self._users.fingerprints:  # Safety: The follower's check may have used old rules.
                    self._sessions.outcome(peer, [request_id, 0, b"", 0])
                    continue
                session.login.fingerprint = more[4]
            if len(more) > 2 and more[2]:
                session.login.username, session.login.permissions = more[2], _permissions(more[3])
            if stamped is not None and request_id in stamped:
                session.tracker = StampSender(self._peers, peer, request_id)
            session.tells_seq = tells_seq
            session.last_write_seq = last_write_seq
            size = sum(sum(map(len, command)) for command in commands)
            session.batches.append(RequestBatch(commands, self._turn.now_ms + left_ms, size))
            session.input.queued_bytes = size
            self._turn.allocated += size
            self._sessions.take_remote(session)

    def on_fence(self, peer: str, fence: Fence) -> None:
        """Safety: Discard the commands of the fenced requests that have not run, because their sender will resend them.

        The sender repeats a fence until it sees it in the log."""
        if self._raft.leading is not None and fence.term == self._raft.term and self._fences.get(peer) != fence:
            self._sessions.drop_remote(peer, fence.request_id)
            self._fences[peer] = fence
            self.unlogged_fences.add(peer)

    def log_fences(self) -> None:
        """Safety: A fence is logged after all writes of its requests, so it waits for a long write in progress."""
        if self._can_log():
            for peer in sorted(self.unlogged_fences):
                self._batches.propose_fence(peer, self._fences[peer].request_id)
            self.unlogged_fences.clear()

    def on_change(self) -> None:
        """Forget the fences after a change of term or leader. The next leader's first record replaces them."""
        self._fences.clear()
        self.unlogged_fences.clear()
