"""Decides whether a peer with the right cluster id may exchange data with this node.

A member's origin names the state that its history starts from: an empty cluster, or the state that `kvnode restore`
wrote. Raft compares logs only by term and seq, so a member restored from a later state would win an election and
overwrite writes that the others have acknowledged.

The cluster identity is a random value that a leader logs once (node/cluster/cluster_version.py). It tells apart
clusters that have the same name, member ids and origin. A node has none below cluster version 3, or until it has
learned it.

Safety: members with different identities never connect. A node takes only a committed identity, from its log or from
its leader, so a crash cannot leave the members of one cluster with two.
Safety: members with different origins never connect. Releases before 0.3.0 record no origin and are accepted.
Safety: from cluster version 2 on, a member whose release does not support the version is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kvnode import log_events, versions
from kvnode.node.turn import Turn

ORIGIN_CHARS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """What a handshake says about a member: the highest cluster version that it supports, and its origin.

    `run_id` is a random name for its process, and `identity` is its cluster identity. Both may be empty.
    `members_seq` is the seq of its last committed change of members. Releases before 0.5.0 do not send it."""

    supported: int = 1
    origin: str = ""
    run_id: str = ""
    identity: str = ""
    members_seq: int = 0

    @classmethod
    def parse(cls, fields: list[Any]) -> PeerInfo:
        """Releases before 0.3.0 and the command-line tools omit these fields."""
        if [type(field) for field in fields[:2]] != [int, str] or not fields[1].isprintable():
            return cls()
        run_id = fields[2] if len(fields) > 2 and type(fields[2]) is str else ""
        identity = fields[3] if len(fields) > 3 and type(fields[3]) is str and fields[3].isprintable() else ""
        members_seq = fields[5] if len(fields) > 5 and type(fields[5]) is int else 0
        return cls(fields[0], fields[1][:ORIGIN_CHARS_MAX], run_id, identity[:ORIGIN_CHARS_MAX], members_seq)

    def is_other_process(self, other: PeerInfo) -> bool:
        """Whether two handshakes are known to come from different processes."""
        return bool(self.run_id and other.run_id) and self.run_id != other.run_id


class Compatibility:
    """Checks peers' handshakes. `conflicts` maps each refused member to the reason, until it connects again."""

    def __init__(
        self, turn: Turn, node_id: str, run_id: str, origin: str, identity: str, cluster_version: Callable[[], int]
    ) -> None:
        self.origin = origin
        self.identity = identity
        self.run_id = run_id
        self.conflicts: dict[str, str] = {}
        self._turn = turn
        self._node_id = node_id
        self.cluster_version = cluster_version

    def fields(self) -> list[Any]:
        """Return this node's part of a handshake."""
        if self.identity:
            return [versions.SUPPORTED, self.origin, self.run_id, self.identity]
        return [versions.SUPPORTED, self.origin, *([self.run_id] if self.run_id else [])]

    def has_other_identity(self, info: PeerInfo) -> bool:
        return bool(self.identity and info.identity) and self.identity != info.identity

    def check(self, peer: str, info: PeerInfo) -> str:
        """Return why the member must be refused, or "". Each new reason is logged once."""
        return self.report(peer, self._conflict(peer, info))

    def report(self, peer: str, reason: str) -> str:
        """Record and return why a member cannot be used. An empty reason means that it can."""
        if not reason:
            self.conflicts.pop(peer, None)
        elif self.conflicts.get(peer) != reason:
            self.conflicts[peer] = reason
            self._turn.log_event("error", log_events.MEMBER_INCOMPATIBLE, member=peer, reason=reason)
        return reason

    def describe_stranger(self, peer: str) -> str:
        return (
            f"The node that {self._node_id} lists as {peer} belongs to another cluster with the same name and member "
            "ids: its cluster identity differs. Check the member list and the data directories."
        )

    def _conflict(self, peer: str, info: PeerInfo) -> str:
        if self.has_other_identity(info):
            return self.describe_stranger(peer)
        if self.origin and info.origin and self.origin != info.origin:
            (a, origin_a), (b, origin_b) = sorted([(self._node_id, self.origin), (peer, info.origin)])
            return (
                f"{a} and {b} were not restored from the same state: {a} started from {origin_a}, {b} from {origin_b}. "
                "Stop the wrong member and move its data directory away. If the others have accepted writes, start it "
                "empty; otherwise repeat the right restore there."
            )
        version = self.cluster_version()
        if info.supported < version:
            return f"The cluster is at version {version}, which the kvnode release on {peer} lacks. Upgrade {peer}."
        return ""
