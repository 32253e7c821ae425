"""Keeps the faults within what kvnode promises to survive while its members change.

In every membership that is or may come into effect, a quorum keeps its data, and a quorum has correct clocks. A fault
is skipped if it would break that. A removal is held back only for a fault that no leader can know of, because the
result would be the same as if the fault came after the removal. The cluster itself must refuse all other unwise ones.
"""

from __future__ import annotations

from kvnode.log.identity import decode_identity
from kvnode.log.record import BadRecord
from tests.simulation.host import DIRECTORY, Host
from tests.simulation.member_checks import MemberChecks, Members


class FaultModel:
    """Decides which faults a cluster with changing members must survive.

    `removals` has an id for each MEMBER REMOVE that may still take effect. `dead` hosts never run again."""

    def __init__(self, hosts: dict[str, Host], members: MemberChecks) -> None:
        self.members = members
        self.removals: list[str] = []
        self.dead: set[str] = set()
        self.final_members: Members | None = None
        """Set once disks are copied for a rollback. The operator then makes no further change."""
        self._hosts = hosts

    def may_lose_data(self, host: Host) -> bool:
        return self._is_minority(self._lost() | {host.id}, self.removals)

    def may_skew(self, host: Host) -> bool:
        return self._is_minority(self._skewed() | self.dead | {host.id}, self.removals)

    def may_remove(self, member: str) -> bool:
        removals, lost, skewed = [*self.removals, member], self._lost(), self._skewed()
        if skewed and not self._is_minority(skewed | self.dead, removals):
            return False
        return self._is_minority(lost, removals) or not any(self._looks_intact(self._hosts[id]) for id in lost)

    def _lost(self) -> set[str]:
        """Return the hosts that lack their data or may lose it. A learner counts only if it could be promoted so."""
        voters = {voter for each in (self.members.committed, *self.members.open) for voter in each.voters}
        return {
            id
            for id, host in self._hosts.items()
            if host.is_corrupted or id in self.dead or not may_vote(host)
            if id in voters or self._looks_intact(host)
        } - self.members.committed.removed

    def _skewed(self) -> set[str]:
        skewed = {id for id, host in self._hosts.items() if host.wall_offset_ms or host.wall_clock_drifts}
        return skewed - self.members.committed.removed

    def _looks_intact(self, host: Host) -> bool:
        """Whether the loss may be unnoticed: corruption is latent, or a peer has not seen an earlier process end."""
        return host.is_corrupted or any(
            other.is_paused
            or any(
                host in each.ends and (not host.is_up or each.lives[each.side_of(host)] != host.life)
                for each in other.connections.values()
            )
            for other in self._hosts.values()
            if other.is_up and other is not host
        )

    def _is_minority(self, faulty: set[str], removals: list[str]) -> bool:
        """Assume the worst: all faulty nodes are promoted, and only the removals of the others succeed."""
        return all(
            len(each.voters.difference(faulty, removals)) > len(faulty - each.removed) or faulty <= each.removed
            for each in (self.members.committed, *self.members.open)
        )


def may_vote(host: Host) -> bool:
    """Whether the host's durable metadata gives it the right to vote."""
    directory = host.disk.synced.get(str(DIRECTORY), {})
    file = directory.get("identity")
    try:
        return file is not None and decode_identity(file.synced).may_vote
    except BadRecord:
        return False
