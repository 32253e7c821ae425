"""S32: If disks are rolled back to before the cluster's identity, their members may found a second cluster.

Once it has its own identity, the two must refuse each other until the operator empties the disks of one. Before that,
the other members cannot tell it from their own cluster, and resync as after any rollback.
"""

from __future__ import annotations

from tests.simulation.host import Host
from tests.simulation.world import Violation


def _identity(host: Host) -> str:
    return host.log.identity.cluster_identity if host.node else ""


def refused_members(hosts: list[Host]) -> list[Host]:
    """Check and return the members outside the leader's cluster."""
    leader = next((host for host in hosts if host.node and host.node.raft.leading), None)
    if leader is None or not _identity(leader):
        return []
    refused = [host for host in hosts if _identity(host) not in ("", _identity(leader))]
    for host in refused:
        for one, other in (host, leader), (leader, host):
            if "cluster identity differs" not in one.node.compatibility.conflicts.get(other.id, ""):
                raise Violation(f"S32 {one.id} does not refuse {other.id}, which has another cluster identity")
        if host.node.raft.leader or host.node.applier.keyspace.identity == _identity(leader):
            raise Violation(f"S32 {host!r} follows the other cluster")
    return refused
