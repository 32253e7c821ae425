"""Clusters that scrub their logs, and ways to corrupt their records."""

from __future__ import annotations

from typing import Any

from kvnode.log.record import Record
from kvnode.node.peers.tail import TAIL_BYTES_MAX
from tests.support.small_cluster import Cluster, led_by

PAUSE_MS = 1000
VALUE = "v" * 900


def scrubbing_cluster(leader: str = "A", **settings: Any) -> Cluster:
    return led_by(leader, **{"scrub_pause_ms": PAUSE_MS, **settings})


def fill(cluster: Cluster, count: int = 30) -> None:
    client = cluster.client("A")
    for number in range(count):
        assert client.ask(f"SET key{number} {VALUE}") == b"OK"


def evict_tail(cluster: Cluster, member: str) -> None:
    """Evict the member's recent records from memory, as several MiB of later writes would."""
    tail = cluster[member].peers.tail
    tail._bytes += TAIL_BYTES_MAX
    while tail._records:
        tail._forget(last=False)


def corrupt(cluster: Cluster, member: str, seq: int) -> Record:
    return cluster.hosts[member].corrupt(seq)


def disable_scrub(cluster: Cluster, member: str) -> None:
    """Disable the member's scrubbing, so that it does not detect changes to its log."""
    cluster.hosts[member].log.scrub = lambda *_: ([], 1)


def events(cluster: Cluster, member: str) -> list[str]:
    return [event for _, event, _ in cluster.hosts[member].log_events]
