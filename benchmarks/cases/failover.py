"""Kills, partitions or stops the primary, and measures the time without writes, the lost writes and the errors.

Several kinds of client write during the same trial, and each kind gets its own sample.

A write is lost if it was acknowledged and is missing from the primary at the end of the trial. Each client sets a new
key every 5 ms, even after an error. redis-py's retries are off, because they spend several seconds on a dead Sentinel,
and a killed kvnode leader is one. Sentinel clients time out after 250 ms, because redis-py looks for a new primary only
when its connection fails. A client at a follower knows only that node, and keeps the default of 5 s.

Redis has three Sentinels with a quorum of two, none of which fails. `down-after-milliseconds` equals kvnode's shortest
election timeout, and `failover-timeout` is 2 s, so that a split vote is retried soon. kvnode uses its default timeouts.

During a partition, proxies hold all traffic between the primary and the other servers, including the Sentinels. Clients
bypass the proxies, and Sentinel clients start at the old primary. The partition lasts at least until there is a new
one.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.results import Sample
from benchmarks.systems.sentinel import Cluster, ProxiedKvnode, RedisWithSentinels
from benchmarks.writers import Writer, direct_client, sentinel_client, summarize

WRITERS = 3
"""The number of writers of each kind. Each Sentinel client asks a different Sentinel first."""
QUIET_SECONDS = 0.5
"""How long the writers run before the fault, and again after the cluster has recovered."""
PARTITION_SECONDS_MIN = 3.0
POLL_SECONDS = 0.1
SIGNALS = {"sigkill": signal.SIGKILL, "sigterm": signal.SIGTERM}

Writers = Mapping[str, Sequence[Writer]]
"""The writers of a trial, by the label of their kind in the results."""


def measure(bench: Bench) -> Measured:
    yield from measure_kvnode(bench)
    if "redis" in bench.peers:
        yield from measure_redis(bench)


def measure_kvnode(bench: Bench) -> Measured:
    """Run all trials on one cluster. The old leader rejoins before the next trial."""
    with ProxiedKvnode(bench.home / "kvnode", bench.tools) as kvnode:
        for number in range(bench.trials):
            for fault in ("sigkill", "partition", "sigterm"):
                leader, followers = kvnode.leader(), kvnode.followers()
                direct = [Writer(direct_client(kvnode.ports[in_turn(followers, at)[0]])) for at in range(WRITERS)]
                writers = {"kvnode": sentinel_writers(kvnode), "kvnode follower": direct}
                yield from trial(kvnode, fault, writers, number)
                if leader not in kvnode.processes:
                    kvnode.launch(leader)
                kvnode.settle()
        yield kvnode.prove()


def measure_redis(bench: Bench) -> Measured:
    """Run each trial on a new cluster. SIGTERM is left out, because Redis does not hand over before it exits."""
    for number in range(bench.trials):
        for fault in ("sigkill", "partition"):
            with RedisWithSentinels(bench.home / f"redis-{fault}-{number}", bench.tools) as redis:
                writers = {"redis": sentinel_writers(redis), "redis wait": sentinel_writers(redis, waits=True)}
                yield from trial(redis, fault, writers, number)


def sentinel_writers(cluster: Cluster, *, waits: bool = False) -> list[Writer]:
    return [Writer(sentinel_client(in_turn(cluster.sentinel_ports, at)), waits=waits) for at in range(WRITERS)]


def trial(cluster: Cluster, fault: str, writers: Writers, number: int) -> list[Sample]:
    """Apply the fault under load, wait until every writer reaches a single primary, and look for the writes there."""
    everyone = [writer for group in writers.values() for writer in group]

    def wait_for_writes() -> None:
        since = time.monotonic()
        cluster.wait_for("a write by every client", lambda: all(writer.has_written(since) for writer in everyone))
        time.sleep(QUIET_SECONDS)

    old = cluster.leader()
    with ExitStack() as stack:
        for writer in everyone:
            stack.enter_context(writer)
        wait_for_writes()
        if fault == "partition":
            partition(cluster, old)
        else:
            cluster.end(old, number=SIGNALS[fault])
        cluster.wait_for("a single primary", lambda: len(cluster.primaries()) == 1, POLL_SECONDS)
        wait_for_writes()
    cluster.acknowledged |= {writer.run: writer.acknowledged for writer in everyone}
    with direct_client(cluster.ports[cluster.leader()]) as primary:
        return [Sample(fault, label, number, summarize(group, primary)) for label, group in writers.items()]


def partition(cluster: Cluster, primary: str) -> None:
    """Cut the primary off for PARTITION_SECONDS_MIN, or until another server has replaced it if that is later."""
    proxies = cluster.proxies(primary)
    for proxy in proxies:
        proxy.partition()
    time.sleep(PARTITION_SECONDS_MIN)
    cluster.wait_for("a new primary", lambda: set(cluster.primaries()) - {primary}, POLL_SECONDS)
    for proxy in proxies:
        proxy.heal()
