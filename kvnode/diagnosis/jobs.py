"""The warnings about job queues in a cluster that lacks space."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.cluster.node_info import NodeInfo

DRAINING = (
    "With drain_when_full, workers get jobs even while writes are refused, so every job that writes or fails can be "
    "lost. Once the queues have drained, run `kvnode config set drain_when_full false`."
)
REMEDIES = {"disk": "the disks have space again", "memory": "you delete keys or raise maxmemory"}


def job_warnings(alive: Sequence[NodeInfo], leader: NodeInfo) -> list[str]:
    """Only the leader's `drain_when_full` applies, but any member may be elected."""
    return [*_why_workers_wait(leader), *([DRAINING] if any(each.drain_when_full for each in alive) else [])]


def _why_workers_wait(leader: NodeInfo) -> list[str]:
    if leader.jobs_wait_for == "break":
        return ["Workers get no jobs for up to about a minute, because the data keeps growing above maxmemory."]
    if remedy := REMEDIES.get(leader.jobs_wait_for):
        return [
            f"Workers get no jobs until {remedy}, because a job that cannot write is often lost. If yours never "
            "write or fail, `kvnode config set drain_when_full true` lets the workers empty the queues."
        ]
    return []
