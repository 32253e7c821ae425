"""S43: No member leads a later term while a leader's lease lasts.

The history shows a stale read only if a client happens to read at that moment, so this looks at the leases themselves.
"""

from __future__ import annotations

from tests.simulation.host import Host
from tests.simulation.network import Network
from tests.simulation.world import Violation, World


class LeaseChecks:
    def __init__(self, world: World, network: Network) -> None:
        self._world = world
        self._hosts = network.hosts
        self._counted: dict[tuple[str, int], int] = {}  # (host, life) -> the confirmations counted so far

    def on_leader_turn(self, host: Host) -> None:
        raft = host.node.raft
        if confirmations := raft.lease_confirmations - self._counted.get((host.id, host.life), 0):
            self._counted[host.id, host.life] = raft.lease_confirmations
            self._world.count("reads confirmed by a lease", confirmations)
        leaders = [each for each in self._hosts.values() if each.node and each.node.raft.leading]
        for earlier in leaders:
            has_lease = earlier.boot_ms < earlier.node.raft.leading.lease.until_ms
            if has_lease and any(each.node.raft.term > earlier.node.raft.term for each in leaders):
                raise Violation(f"S43 the lease of {earlier.id} outlasts its leadership: {leaders}")
