"""The warnings about job queues in a cluster that lacks space."""

from __future__ import annotations

from kvnode.diagnosis import Fields

REMEDIES = {"disk": "the disks have space again", "memory": "you delete keys or raise maxmemory"}


def job_warnings(leader: Fields) -> list[str]:
    if leader.get("drain_when_full"):
        return [
            "Workers get jobs even while writes are refused, so a job that writes or fails can be lost. Once the "
            "queues have drained, run `kvnode config set drain_when_full false`."
        ]
    if remedy := REMEDIES.get(leader.get("jobs_wait_for", "")):
        return [
            f"Workers get no jobs until {remedy}, because a job that cannot write may be lost. To accept that "
            "and let them empty the queues, run `kvnode config set drain_when_full true`."
        ]
    return []
