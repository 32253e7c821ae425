"""Decides whether a peer with the right cluster id may exchange data with this node.

A member's origin names the state that its history starts from: an empty cluster, or the state that `kvnode restore`
wrote. Raft compares logs only by term and seq, so a member restored from a later state would win an election and
overwrite writes that the others have acknowledged.

Safety: members with different origins never connect. Releases before 0.3.0 record no origin and are accepted.
Safety: from cluster version 2 on, a member whose release does not support the version is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kvnode import versions
from kvnode.node.turn import Turn

ORIGIN_CHARS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """What a handshake says about a member: the highest cluster version that it supports, and its origin.

    `run_id` is a random name for its process, or "" if it sent none."""

    supported: int = 1
    origin: str = ""
    run_id: str = ""

    @classmethod
    def parse(cls, fields: list[Any]) -> PeerInfo:
        """Releases before 0.3.0 and the command-line tools omit these fields."""
        if [type(field) for field in fields[:2]] != [int, str] or not fields[1].isprintable():
            return cls()
        run_id = fields[2] if len(fields) > 2 and type(fields[2]) is str else ""
        return cls(fields[0], fields[1][:ORIGIN_CHARS_MAX], run_id)

    def is_other_process(self, other: PeerInfo) -> bool:
        """Whether two handshakes are known to come from different processes."""
        return bool(self.run_id and other.run_id) and self.run_id != other.run_id


class Compatibility:
    """Checks peers' handshakes. `conflicts` maps each refused member to the reason, until it connects again."""

    def __init__(self, turn: Turn, node_id: str, origin: str, cluster_version: Callable[[], int]) -> None:
        self.origin = origin
        self.run_id = ""  # The runtime sets it before the first handshake.
        self.conflicts: dict[str, str] = {}
        self._turn = turn
        self._node_id = node_id
        self._cluster_version = cluster_version

    def fields(self) -> list[Any]:
        """Return this node's part of a handshake."""
        return [versions.SUPPORTED, self.origin, *([self.run_id] if self.run_id else [])]

    def check(self, peer: str, info: PeerInfo) -> str:
        """Return why the member must be refused, or "". Each new reason is logged once."""
        reason = self._conflict(peer, info)
        if not reason:
            self.conflicts.pop(peer, None)
        elif self.conflicts.get(peer) != reason:
            self.conflicts[peer] = reason
            self._turn.log_event("error", "incompatible member", {"member": peer, "reason": reason})
        return reason

    def _conflict(self, peer: str, info: PeerInfo) -> str:
        if self.origin and info.origin and self.origin != info.origin:
            (a, origin_a), (b, origin_b) = sorted([(self._node_id, self.origin), (peer, info.origin)])
            return (
                f"{a} and {b} were not restored from the same state: {a} started from {origin_a}, {b} from {origin_b}. "
                "Stop the wrong member and move its data directory away. If the others have accepted writes, start it "
                "empty; otherwise repeat the right restore there."
            )
        version = self._cluster_version()
        if info.supported < version:
            return f"The cluster is at version {version}, which the kvnode release on {peer} lacks. Upgrade {peer}."
        return ""
