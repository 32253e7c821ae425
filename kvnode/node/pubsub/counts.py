"""Counts the subscribers of the whole cluster. Each member reports its own to all others, so any node can answer.

The leader gets changes at once, and the others periodically, which saves a message for short-lived subscriptions. The
counts only affect the replies to PUBLISH and PUBSUB, never the delivery of messages.
"""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.wire import DATA
from kvnode.node.protocol.pubsub import CHANNEL, KINDS, PATTERN, SHARD_CHANNEL, SubscriberCounts
from kvnode.node.pubsub.patterns import Patterns
from kvnode.store.evaluation import Evaluation

ROWS_PER_MESSAGE: Final = 500
CHANGES_PER_PULSE: Final = 4_096

Counts = dict[tuple[int, bytes], int]
"""Maps a kind and a name to a number of subscribers, which is never 0."""


class ClusterCounts:
    """The subscriber counts of all members.

    `totals[kind]` maps each name that has subscribers on any member to their number."""

    def __init__(self, peers: Peers, evaluation: Evaluation) -> None:
        self.totals: list[dict[bytes, int]] = [{} for _ in KINDS]
        self.patterns = Patterns(evaluation.pulse)
        self.has_changes = False
        self._peers = peers
        self._evaluation = evaluation
        self._changes = 0
        self._id = peers.raft.id
        self._by_member: dict[str, Counts] = {self._id: {}}
        self._unsent: dict[str, dict[tuple[int, bytes], None]] = {}
        self._informed: dict[str, int] = {}  # for each peer, the id of the link that has carried all earlier counts

    def receivers(self, channel: bytes, is_shard: bool) -> int:
        """Return the reply to PUBLISH or SPUBLISH."""
        if is_shard:
            return self.totals[SHARD_CHANNEL].get(channel, 0)
        count, by_pattern = self.totals[CHANNEL].get(channel, 0), self.totals[PATTERN]
        if by_pattern:
            for pattern in self.patterns.matching(channel):
                count += by_pattern[pattern]
        return count

    def set_local(self, kind: int, name: bytes, count: int) -> None:
        self._set(self._id, kind, name, count)
        for unsent in self._unsent.values():
            unsent[kind, name] = None
        self.has_changes = True

    def on_counts(self, peer: str, message: SubscriberCounts) -> None:
        for kind, name, count in message.counts:
            self._set(peer, kind, name, count)

    def forget(self, peer: str) -> None:
        """Drop the counts of a peer whose connection has closed. It reports them again on its next one."""
        for kind, name in list(self._by_member.get(peer, ())):
            self._set(peer, kind, name, 0)

    def _set(self, member: str, kind: int, name: bytes, count: int) -> None:
        self._changes += 1
        if not self._changes % CHANGES_PER_PULSE:
            self._evaluation.pulse()  # A disconnect can change very many counts at once.
        counts, totals = self._by_member.setdefault(member, {}), self.totals[kind]
        before = totals.get(name, 0)
        total = before + count - counts.pop((kind, name), 0)
        if count:
            counts[kind, name] = count
        if total:
            totals[name] = total
        elif before:
            del totals[name]
        if kind == PATTERN and total and not before:
            self.patterns.add(name)
        elif kind == PATTERN and before and not total:
            self.patterns.remove(name)

    def flush(self) -> None:
        """Send the changed counts to the leader."""
        self.has_changes = False
        leader = self._peers.raft.leader
        if leader is not None and leader != self._id:
            self._send(leader)

    def sweep(self) -> None:
        """Send the changed counts to all peers."""
        for peer in dict.fromkeys([*self._peers.contacts.peers, *self._unsent]):
            if self._unsent.get(peer) or self._by_member[self._id]:
                self._send(peer)

    def _send(self, peer: str) -> None:
        """Send the changed counts, or all counts over a new link."""
        links, local, unsent = self._peers.links, self._by_member[self._id], self._unsent.setdefault(peer, {})
        link = links.dialed.get((peer, DATA))
        if link is not None and links.version_for(peer) >= versions.MESSAGES:
            names = list(unsent if self._informed.get(peer) == link.id else local)
            self._informed[peer] = link.id
            for start in range(0, len(names), ROWS_PER_MESSAGE):
                some = names[start : start + ROWS_PER_MESSAGE]
                self._peers.send(peer, SubscriberCounts([[*name, local.get(name, 0)] for name in some]))
        unsent.clear()
        if link is None:
            del self._unsent[peer]
