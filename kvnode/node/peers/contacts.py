"""Decides which nodes this one connects to, and at which addresses. Only Raft's membership decides who counts.

An address comes from the `cluster` setting, or else from the log, or else from a visitor's handshake. A *visitor* is a
node of this cluster that is not known here yet, because this node has missed the entry that added it. It may be the
leader, and replies travel only on connections that this node dials.
"""

from __future__ import annotations

from typing import Final

from kvnode.config.config import Config
from kvnode.config.members import Member, parse_member
from kvnode.membership import Membership

VISITORS_MAX: Final = 16
VISITOR_MS: Final = 10_000.0
"""A visitor is forgotten after this long without a connection from it."""


def logged_members(membership: Membership) -> dict[str, Member]:
    """Return the members at their logged addresses. Raises ConfigError."""
    return {member: parse_member(f"{member}={address}") for member, address in membership.addresses.items()}


class Contacts:
    """The nodes that this one connects to, and their addresses.

    `peers` has the ids of the other nodes, sorted. `removed` has the ids whose removal is known to be committed."""

    def __init__(self, config: Config) -> None:
        self.peers: tuple[str, ...] = ()
        self.removed: tuple[str, ...] = ()
        self._config = config
        self._logged: dict[str, Member] = {}
        self._visitors: dict[str, tuple[Member, float]] = {}  # id -> (its declared address, when it was last connected)
        self._update()

    def addresses(self) -> dict[str, Member]:
        """Return this node and its peers by id. The runtime dials these addresses."""
        found = {member.id: member for member, _ in self._visitors.values()} | self._logged
        found |= {member.id: member for member in self._config.members}
        return {member: found[member] for member in sorted(found) if member not in self.removed}

    def follow(self, memberships: list[Membership]) -> None:
        """Take the committed membership and those after it. A member stays a peer until its removal is committed."""
        self.removed = memberships[0].removed
        self._logged = {}
        for membership in memberships:
            self._logged |= logged_members(membership)
        for member in (*self._logged, *self.removed):
            self._visitors.pop(member, None)
        self._update()

    def is_visitor(self, peer: str) -> bool:
        return peer in self._visitors

    def add_visitor(self, member: Member, now_ms: float) -> None:
        if len(self._visitors) < VISITORS_MAX:
            self._visitors[member.id] = member, now_ms
            self._update()

    def expire_visitors(self, connected: set[str], now_ms: float) -> None:
        for member, seen_ms in list(self._visitors.values()):
            if member.id in connected:
                self._visitors[member.id] = member, now_ms
            elif now_ms - seen_ms > VISITOR_MS:
                del self._visitors[member.id]
                self._update()

    def _update(self) -> None:
        self.peers = tuple(member for member in self.addresses() if member != self._config.id)
