"""The health of the members. INFO, ROLE, SENTINEL, the metrics and the live page all take it from here.

A member is *reachable* if it is connected and not known to be silent. It is *available* if it is also a voter that
keeps up with the log, so that WAIT can count it and clients can be sent to it.

Followers exchange no heartbeats, so the leader tells them who is absent. Raft's decisions do not depend on this module.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.reports import AbsentMembers
from kvnode.node.sessions.sessions import Sessions

UNREACHABLE_AFTER_TIMEOUTS: Final = 2
"""Without a leader, a working peer sends or answers a vote request within this many maximum election timeouts."""
NOBODY: Final = AbsentMembers(0, [], [])


class Health:
    def __init__(self, node: NodeContext, sessions: Sessions, peers: Peers) -> None:
        self._node = node
        self._sessions, self._peers = sessions, peers
        self._turn, self._raft = node.turn, node.raft
        self._absent, self._absent_ms = NOBODY, -inf  # the last message that was sent or received

    def is_reachable(self, member: str) -> bool:
        raft, leader = self._raft, self._raft.leading
        if member == raft.id:
            return True
        if leader is not None:
            return member in leader.progress and leader.is_responsive(leader.progress[member])
        is_silent = self._peers.links.heard_ms(member) < self._expected_since_ms(member)
        return member in raft.links and not is_silent and member not in self._told().unreachable

    def is_available(self, peer: str) -> bool:
        leader = self._raft.leading
        if not self._raft.counts(peer) or not self.is_reachable(peer):
            return False
        if leader is None:
            return peer not in self._told().unavailable
        return not leader.why_unavailable(leader.progress[peer])

    def _expected_since_ms(self, peer: str) -> float:
        """Return the time since which a node that does not lead must have heard from a working peer."""
        raft, now_ms = self._raft, self._turn.now_ms
        timeout_ago_ms = now_ms - raft.options.election_timeout_ms
        if raft.leader is not None:
            return timeout_ago_ms if peer == raft.leader else -inf
        elections_ago_ms = now_ms - UNREACHABLE_AFTER_TIMEOUTS * raft.options.election_timeout_max_ms
        if self._node.disk.changed_ms < elections_ago_ms and raft.counts(peer):
            return elections_ago_ms
        return self._sessions.lost_leadership_ms - raft.options.election_timeout_ms

    def _told(self) -> AbsentMembers:
        """The leader's message expires, because the one that revokes it can be lost."""
        is_recent = self._turn.now_ms - self._absent_ms < self._raft.options.election_timeout_max_ms
        return self._absent if is_recent and self._absent.term == self._raft.term else NOBODY

    def on_absent_members(self, peer: str, message: AbsentMembers) -> None:
        if peer == self._raft.leader:
            self._absent, self._absent_ms = message, self._turn.now_ms

    def sweep(self) -> None:
        """As the leader, name the absent members for as long as there are any, and once more after that."""
        raft = self._raft
        if self._node.keyspace.version < versions.ABSENT_MEMBERS:
            return
        unavailable = [peer for peer in raft.peers if not self.is_available(peer)]
        if unavailable or self._absent.unavailable:
            unreachable = [peer for peer in unavailable if not self.is_reachable(peer)]
            self._absent, self._absent_ms = AbsentMembers(raft.term, unreachable, unavailable), self._turn.now_ms
            for peer in filter(self.is_reachable, raft.peers):
                self._peers.send(peer, self._absent)
