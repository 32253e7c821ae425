"""Tests the CPU affinity of a real node's threads, as reported by the kernel."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.load import load

pytestmark = pytest.mark.skipif(
    not hasattr(os, "sched_getaffinity") or len(os.sched_getaffinity(0)) < 2, reason="needs Linux and two CPUs"
)


def pinned_cpus(cluster: Cluster, id: str) -> list[int]:
    """Return the CPU of each of the node's threads that is pinned to a single CPU."""
    bound = []
    for path in Path(f"/proc/{cluster.pid(id)}/task").iterdir():
        with suppress(ProcessLookupError):  # The thread has exited.
            cpus = os.sched_getaffinity(int(path.name))
            if len(cpus) == 1:
                bound.append(min(cpus))
    return bound


@pytest.mark.timing
def test_event_loop_and_log_writer_are_pinned_to_one_cpu_during_writes(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster())
    leader = cluster.wait_for_leader()

    def is_unpinned(id: str = leader) -> bool:
        return not pinned_cpus(cluster, id)

    def is_pinned() -> bool:
        bound = pinned_cpus(cluster, leader)
        return len(bound) == 2 and bound[0] == bound[1]

    with load(cluster, "key", leader, clients=1):
        eventually(is_pinned, "two threads of the leader are pinned to one CPU")
        eventually(is_unpinned, "the leader's threads are unpinned", poll_s=0.0005)
    for id in cluster.ids:
        eventually(partial(is_unpinned, id), f"the threads of the idle node {id} are unpinned")


def test_cpu_pinning_can_be_disabled(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("A", {"cpu_stay_ms": 0}))
    with load(cluster, "key", "A", clients=1) as writing:
        before = writing.count
        while writing.count < before + 300:
            assert not pinned_cpus(cluster, "A")


def test_threads_do_not_inherit_pinning_after_a_repair(make_cluster: MakeCluster) -> None:
    """After repairing its log, a node starts a new writer thread."""
    cluster = started(make_cluster(options={"segment_bytes": "4KiB", "cpu_stay_ms": 1_000}))
    client = cluster.client(cluster.wait_for_leader())
    for number in range(100):
        client.set(f"key{number}", "v" * 200)
    cluster.wait_until_equal()
    damaged = cluster.followers()[0]
    cluster.stop(damaged)
    segment = sorted(cluster.data(damaged).glob("*.log"))[1]
    segment.write_bytes(segment.read_bytes().replace(b"v" * 200, b"w" * 200))
    cluster.start(damaged)
    eventually(lambda: "opening the log anew" in cluster.log_text(damaged), "the node repairs its log")
    cluster.wait_until_equal()
    eventually(lambda: len(pinned_cpus(cluster, damaged)) in (0, 2), "only the event loop and the writer are pinned")
