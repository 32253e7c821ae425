"""Lets a follower hear of commits at once while its clients wait for them.

The leader otherwise waits `Options.commit_notice_ms` for a record that can carry the commit index, which saves a
heartbeat and its reply for each lone write. A lost request only brings back that delay.
"""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import CommitsWanted

COMMITS_WANTED_MS: Final = 1_000.0
"""How long the leader acts on a CommitsWanted message."""


class CommitNotices:
    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._turn = node.turn
        self._peers = peers
        self._raft = node.raft
        self._keyspace = node.keyspace
        self._asked_term = 0
        self._renew_ms = 0.0

    @property
    def may_ask(self) -> bool:
        """Whether this node follows a leader that supports the request, and has not asked it recently."""
        raft = self._raft
        if raft.leading is not None or (self._asked_term == raft.term and self._turn.now_ms < self._renew_ms):
            return False
        return self._keyspace.version >= versions.COMMITS_WANTED

    def ask(self) -> None:
        raft = self._raft
        if self.may_ask and raft.leader is not None:
            self._asked_term, self._renew_ms = raft.term, self._turn.now_ms + COMMITS_WANTED_MS / 2
            self._peers.send(raft.leader, CommitsWanted(raft.term))

    def on_wanted(self, peer: str, message: CommitsWanted) -> None:
        leader = self._raft.leading
        if leader is not None and message.term == self._raft.term and peer in leader.progress:
            leader.progress[peer].wants_commits_until_ms = self._turn.now_ms + COMMITS_WANTED_MS
