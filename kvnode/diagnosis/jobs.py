"""The warnings about job queues in a cluster that lacks space."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kvclient.cluster.node_info import NodeInfo

DRAINING = (
    "With drain_when_full, workers get jobs even while writes are refused, so every job that writes or fails can be "
    "lost. Once the queues have drained, run `kvnode config set drain_when_full false`."
)
BREAK = "Workers get no jobs for up to about a minute, because the data keeps growing above maxmemory."
"""Only a leader of release 0.6.0 takes such breaks."""
REMEDIES = {"disk": "the disks have space again", "memory": "you delete keys or raise maxmemory"}
LOGIN = "Give them the configuration from `kvnode client-config LIBRARY --worker`."


def job_warnings(alive: Sequence[NodeInfo], leader: NodeInfo) -> list[str]:
    """Only the leader's `drain_when_full` applies, but any member may be elected."""
    draining = [DRAINING] if any(each.drain_when_full for each in alive) else []
    return [*why_workers_wait(leader), *_unprotected_workers(alive, leader), *draining]


def why_workers_wait(leader: NodeInfo) -> Iterator[str]:
    if leader.jobs_wait_for == "break":
        yield BREAK
    elif remedy := REMEDIES.get(leader.jobs_wait_for):
        yield (
            f"Workers get no jobs until {remedy}, because a job that cannot write is often lost. If yours never "
            "write or fail, `kvnode config set drain_when_full true` lets the workers empty the queues."
        )
        if leader.jobs_wait_for == "memory" and leader.worker_user:
            yield (
                f"The worker_user {leader.worker_user!r} may use the whole margin above maxmemory. If producers log in "
                "as that user too, they can stop the queues, so give them another one."
            )


def _unprotected_workers(alive: Sequence[NodeInfo], leader: NodeInfo) -> Iterator[str]:
    user = leader.worker_user
    if refused := sum(each.worker_writes_refused for each in alive):
        remedy = (
            f"Those clients were not logged in as the worker_user {user!r}."
            if user
            else "To protect jobs, give the workers a user of their own, and run `kvnode config set worker_user NAME`."
        )
        yield (
            f"Writes from the addresses of workers have recently been refused for lack of space ({refused:,} so far). "
            f"Unless they all came from producers, jobs have failed or been lost. {remedy}"
        )
    if leader.worker_user_missing:
        yield (
            f"The worker_user {user!r} does not exist, so no worker is protected. Create it with `kvnode user add`, or "
            "correct the name with `kvnode config set worker_user NAME`."
        )
    elif user and (count := sum(each.undeclared_workers for each in alive)):
        yield (
            f"Some connections fetch jobs without logging in as the worker_user {user!r} ({count:,} now), so they can "
            f"lose jobs when space runs out. {LOGIN}"
        )
