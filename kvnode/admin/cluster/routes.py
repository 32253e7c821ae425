"""What a tool has learned about reaching the members of one cluster. This module does no I/O.

Tools name a member by the client address that the cluster lists, which may not work from this machine. An *entrance* is
an address that does: a member's own, a tunnel, or a load balancer, which may lead to another member each time.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvclient.cluster.node_info import NodeInfo, Roster
from kvclient.cluster.strangers import why_foreign
from kvclient.cluster.view import Answer

TUNNEL_TRIES = 4
BALANCER_TRIES = 40
"""The connections that look for one member at an entrance, before and after it has led to a second member."""
UNLIKELY_TIMEOUT_S = 1.0
"""Behind a tunnel, a listed address that has never answered gets only this long."""


class Routes:
    """The ways to the members of one cluster. Threads share it, and each of their changes is a single operation."""

    def __init__(self) -> None:
        self.ids: dict[str, str] = {}  # by listed address
        self.silent: set[str] = set()  # the addresses that failed when they were last tried
        self.is_indirect = False  # whether a given address is not the listed one of the member that answered there
        self._entrances: dict[str, set[str]] = {}  # the ids that have answered at each
        self._listed: dict[str, str] = {}  # the current members' addresses, by id
        self._cluster = Roster()  # the first roster with an identity, against which other nodes are checked

    def learn(self, roster: Roster, answers: Iterable[Answer] = ()) -> None:
        """Take the current members, and the answers that addresses have given directly."""
        if not roster.member_list:
            return
        self._listed = listed = roster.addresses
        if not self._cluster.cluster_identity:
            self._cluster = roster
        for answer in answers:
            address = answer.address
            if address in self.ids or address in self._entrances:
                continue  # The answer may have come another way.
            if answer.is_up:
                self.add_entrance(address, answer.id)
                self.is_indirect |= not _is_same(address, listed.get(answer.id, address))
            elif not (answer.is_denied or answer.is_stranger):
                self.silent.add(address)
        self.ids = self.ids | {address: id for id, address in listed.items()}

    def add_entrance(self, address: str, id: str) -> None:
        self._entrances.setdefault(address, set()).add(id)
        self.silent.discard(address)

    def reached(self) -> set[str]:
        """Return the ids of the members that this machine has connected to."""
        return set().union(*self._entrances.values())

    def address_of(self, id: str, default: str) -> str:
        return self._listed.get(id, default)

    def ways_to(self, address: str, *, skips_listed: bool) -> list[str]:
        """Return the addresses that may lead to the member with this listed one, with the most promising first."""
        id, known = self.ids[address], self._entrances.copy()
        ways = sorted(known, key=lambda at: (at in self.silent, id not in known[at]))
        if skips_listed:
            return [at for at in ways if not (self._is_own(at) and (at == address or at in self.silent))]
        return list(dict.fromkeys([address, *ways] if self.is_direct(address) else [*ways, address]))

    def is_direct(self, address: str) -> bool:
        """Whether a listed address is expected to lead to its member."""
        return address not in self.silent and (self._is_own(address) or not self.is_indirect)

    def _is_own(self, address: str) -> bool:
        """Whether the member that is listed at an address has answered there, and no other."""
        return self._entrances.get(address) == {self.ids.get(address)}

    def timeout_at(self, address: str, timeout: float) -> float:
        return min(timeout, UNLIKELY_TIMEOUT_S) if self.is_indirect and address not in self._entrances else timeout

    def tries_at(self, address: str) -> int:
        if address not in self._entrances or self._is_own(address):
            return 1
        return BALANCER_TRIES if len(self._entrances[address]) > 1 else TUNNEL_TRIES

    def why_foreign(self, node: NodeInfo) -> str:
        return why_foreign(node, self._cluster)


def _is_same(one: str, other: str) -> bool:
    return one.replace("localhost:", "127.0.0.1:") == other.replace("localhost:", "127.0.0.1:")
