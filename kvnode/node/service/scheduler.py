"""Dispatches each runnable session to the leader service or the follower service."""

from __future__ import annotations

from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.forwarding import ForwardReplies, ForwardScripts
from kvnode.node.service.follower import FollowerService
from kvnode.node.service.leader import LeaderService
from kvnode.node.sessions.intake import SHORT_BYTES
from kvnode.node.sessions.session import Attempt, RemoteSession, Session
from kvnode.node.sessions.sessions import Sessions

FEW_COMMANDS: Final = 8
FEW_SESSIONS: Final = 32


def _has_much_work(session: Session) -> bool:
    batch = session.batch
    return batch is not None and (len(batch.commands) > FEW_COMMANDS or batch.size > SHORT_BYTES)


def _reordered(runnable: list[Session], turn_number: int) -> list[Session]:
    """Let different sessions go first in successive turns of an overloaded node. Each may take a whole turn.

    Pipelines alternate with the others. Short commands can be expensive too, so the newest sometimes overtake them."""
    much: list[Session] = []
    little: list[Session] = []
    for session in runnable:
        (much if _has_much_work(session) else little).append(session)
    if len(little) > FEW_SESSIONS:
        little.sort(key=lambda session: session.input.heard_ms, reverse=turn_number % 4 == 1)
    return little + much if turn_number % 2 else much + little


class Scheduler:
    def __init__(
        self, node: NodeContext, sessions: Sessions, leading: LeaderService, following: FollowerService, peers: Peers
    ) -> None:
        self._node = node
        self._sessions = sessions
        self._raft = node.raft
        self._leading = leading
        self._following = following
        self._peers = peers

    def run(self) -> None:
        sessions = self._sessions
        while sessions.runnable:
            runnable, sessions.runnable = sessions.runnable, []
            if self._node.turn.follows_full_turn:
                runnable = _reordered(runnable, self._node.turn.number)
            serves = self._leading.can_serve()
            for session in runnable:
                session.is_queued = False
                if self._node.turn.budget <= 0:
                    sessions.run_next_turn(session, is_reached=False)
                elif isinstance(session, Attempt) and session.is_canceled:
                    session.batches.clear()  # Safety: No pop starts for a client that has stopped waiting.
                    sessions.release(session)
                elif serves and (not isinstance(session, RemoteSession) or self._is_current(session)):
                    self._leading.run(session)
                elif isinstance(session, RemoteSession):
                    self._run_remote(session)
                else:
                    self._following.run(session)
                if session.input.is_paused:
                    sessions.maybe_resume(session)

    def _is_current(self, session: RemoteSession) -> bool:
        """Whether the forwarded request may go on. This node must still be the leader of the request's term."""
        return session.term == self._raft.term and self._raft.leading is not None and not session.is_cut_short

    def _run_remote(self, session: RemoteSession) -> None:
        """Handle a forwarded request that cannot run now.

        Hold it while this leader may still serve it. Otherwise report its remaining commands as not run."""
        leader = self._raft.leading
        is_late = session.batch is not None and session.batch.deadline_ms <= self._node.turn.now_ms
        if self._is_current(session) and leader and not leader.is_transferring and not is_late:
            self._following.run(session)  # refuses the writes or makes the session wait
        elif not session.pending_replies:
            self._sessions.finish(session)

    def send_outcomes(self) -> None:
        if self._sessions.outcomes:
            for session in self._sessions.script_flushes:
                used_since = list(session.scripts.sources.values())
                self._peers.send(session.peer, ForwardScripts(session.request_id, False, True, used_since))
            self._sessions.script_flushes.clear()
            outcomes, self._sessions.outcomes = self._sessions.outcomes, {}
            for peer, of_peer in outcomes.items():
                self._peers.send(peer, ForwardReplies(of_peer))
