"""Deterministically counts the work that an in-process cluster does for a series of pipelines.

    counts = count_pipelines(led_by("A"), pipelines)
    counts["A"].events    # The total for node A over all pipelines.

One connection sends each pipeline after the previous one is answered, so each pipeline becomes one record. The cluster
is the one from the unit tests, with in-memory disks.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from benchmarks.keys import key_name, value_length
from tests.support.small_cluster import Cluster, Host

LEADER = "A"


@dataclass(slots=True)
class Counts:
    """One node's counts."""

    turns: int = 0
    events: int = 0
    appends: int = 0
    records: int = 0
    log_bytes: int = 0
    peer_writes: int = 0
    peer_bytes: int = 0
    client_writes: int = 0
    client_bytes: int = 0


def count_pipelines(cluster: Cluster, pipelines: Sequence[bytes], replies: int, at: str = LEADER) -> dict[str, Counts]:
    """Send the pipelines to a node and return each node's counts. Each pipeline must get `replies` replies."""
    counts = {id: Counts() for id in cluster.hosts}
    client = cluster.client(at)
    cluster.settle()
    with _watched(cluster, counts):
        for pipeline in pipelines:
            client.send_bytes(pipeline)
            cluster.settle()
            assert len(client.take()) == replies, "a pipeline was not answered at once"
    return counts


def retained_blocks(cluster: Cluster, pipelines: Sequence[bytes], replies: int) -> int:
    """Return how many more memory blocks the interpreter holds after these pipelines, for all nodes together."""
    count_pipelines(cluster, pipelines[:1], replies)
    before = _blocks(cluster)
    count_pipelines(cluster, pipelines, replies)
    return _blocks(cluster) - before


def request(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join([b"$%d\r\n%b\r\n" % (len(item), item) for item in arguments])


def key(number: int, kind: str = "key") -> bytes:
    return key_name(number, kind).encode()


def value(number: int) -> bytes:
    return b"%0*d" % (value_length(number), number)


def set_pipeline(first: int, commands: int) -> bytes:
    """Encode SETs of consecutive keys. As in the benchmarks, lengths vary around 16 bytes (key) and 64 (value)."""
    return b"".join(request(b"SET", key(number), value(number)) for number in range(first, first + commands))


def get_pipeline(first: int, commands: int) -> bytes:
    """Encode GETs of the keys that `set_pipeline` writes."""
    return b"".join(request(b"GET", key(number)) for number in range(first, first + commands))


def _blocks(cluster: Cluster) -> int:
    for host in cluster.hosts.values():
        host.disk.calls.clear()  # This list belongs to the test's disk and must not count.
        host.log_events.clear()
    gc.collect()
    return sys.getallocatedblocks()


@contextmanager
def _watched(cluster: Cluster, counts: dict[str, Counts]) -> Iterator[None]:
    """Count the hosts' work for the duration of the block."""
    turn = Host.turn
    appends = {id: host.log.append for id, host in cluster.hosts.items()}

    def watched_turn(host: Host) -> None:
        count = counts[host.id]
        count.turns += 1
        count.events += len(host.events)
        turn(host)
        count.peer_writes += len(host.outputs.link_writes)
        count.peer_bytes += sum(len(data) for _, data in host.outputs.link_writes)
        count.client_writes += len(host.outputs.client_writes)
        count.client_bytes += sum(len(data) for _, data in host.outputs.client_writes)

    def watched_append(id: str, records: Sequence[Any]) -> None:
        counts[id].appends += 1
        counts[id].records += len(records)
        counts[id].log_bytes += sum(record.size for record in records)
        appends[id](records)

    try:
        Host.turn = watched_turn  # type: ignore[method-assign]
        for id, host in cluster.hosts.items():
            host.log.append = lambda records, id=id: watched_append(id, records)
        yield
    finally:
        Host.turn = turn  # type: ignore[method-assign]
        for host in cluster.hosts.values():
            del host.log.append
