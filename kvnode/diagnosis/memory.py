"""The warnings that precede OOM errors, or evictions that lose jobs."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.cluster.node_info import NodeInfo
from kvclient.diagnosis import size

WARNING_SHARE = 0.9
"""The threshold of the alert KvnodeNearMaxmemory."""
NO_LIMIT = "The cache grows without limit, because maxmemory is not set. Run `kvnode config set maxmemory SIZE`."

START_WORKERS = " If waiting jobs fill it, start their workers instead, which may exceed the limit by a margin."


def _kept_bytes(member: NodeInfo) -> int:
    """Return the size of the data that cannot be evicted."""
    return member.dataset_bytes - member.cache_bytes


def memory_warnings(alive: Sequence[NodeInfo], leader: NodeInfo) -> list[str]:
    """Only the leader's limit applies. Another release may count more for the same data, and may be elected."""
    used, limit = _kept_bytes(leader), leader.maxmemory_bytes
    if not limit:
        return []
    if used <= WARNING_SHARE * limit:
        return [
            f"On {member.node}, the data takes {100 * _kept_bytes(member) // limit}% of maxmemory, because its "
            "release needs more memory than the leader's. It may run out of memory, or refuse writes if it is elected. "
            "Delete keys, or run the leader's release on it."
            for member in alive
            if _kept_bytes(member) > WARNING_SHARE * limit
            and member.cluster_version_supported != leader.cluster_version_supported
        ]
    data = "The data outside the cache" if leader.cache_bytes else "The data"
    return [
        f"{data} takes {100 * used // limit}% of maxmemory, and writes stop at 100%. `kvnode usage` shows what fills "
        "it. Delete keys, declare a cache, or raise the limit with `kvnode config set maxmemory SIZE` if every member "
        f"has the memory.{'' if leader.jobs_wait_for else START_WORKERS}"
    ]


def cache_warnings(alive: Sequence[NodeInfo], leader: NodeInfo) -> list[str]:
    warnings = []
    if ids := [member.node for member in alive if member.cache_queues]:
        warnings.append(
            f"Clients of {', '.join(ids)} wait for queues that are declared as cache, so jobs can be evicted. Find the "
            "queues with `kvnode usage`, and narrow the declaration that `kvnode config list` shows."
        )
    if leader.cache_bytes and not leader.maxmemory_bytes:
        warnings.append(NO_LIMIT)
    return warnings


def machine_warnings(alive: Sequence[NodeInfo], leader: NodeInfo) -> list[str]:
    """Each member must hold what the leader's limit allows, and what its own allows once it is elected."""
    groups: dict[str, list[str]] = {}
    for member in alive:
        limit = max(leader.maxmemory_bytes, member.maxmemory_bytes)
        if 0 < member.machine_memory_bytes < limit:
            groups.setdefault(f"{size(limit)} > {size(member.machine_memory_bytes)}", []).append(member.node)
    return [
        f"maxmemory exceeds the memory in the machine or container of {', '.join(ids)} ({sizes}), so the kernel would "
        "kill the node before the limit stops writes. Add memory, or lower the limit to less than half of the memory "
        "with `kvnode config set maxmemory SIZE`."
        for sizes, ids in groups.items()
    ]
