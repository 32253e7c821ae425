"""Tests that a restarted node catches up under load without slowing the others much."""

from __future__ import annotations

import threading
import time

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import HANG_S, PRODUCT_TIMEOUTS, Cluster, eventually
from tests.support.cluster.load import load
from tests.support.cluster.recovery import check_everywhere

LAG_MAX = 1000
"""A lag in entries, far above that of a member that keeps up."""


class Stopwatch:
    """Measures the latency of one client's sequential writes."""

    def __init__(self, cluster: Cluster, id: str) -> None:
        self._latencies: list[float] = []
        self._client = cluster.client(id)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="stopwatch")
        self._thread.start()

    def __enter__(self) -> Stopwatch:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join(HANG_S)

    def _run(self) -> None:
        while not self._stopping.is_set():
            began = time.monotonic()
            self._client.set("stopwatch", "1")
            self._latencies.append(time.monotonic() - began)

    def p99_s(self) -> float:
        """Return the 99th percentile of the latencies since the previous call."""
        latencies, self._latencies = sorted(self._latencies), []
        return latencies[len(latencies) * 99 // 100]


def test_catch_up_completes_while_clients_write_at_full_rate(make_cluster: MakeCluster, is_timed: bool) -> None:
    """Catch-up must add little write latency. In one measurement, the 99th percentile rose from 9 ms to 15 ms."""
    cluster = started(make_cluster(options=PRODUCT_TIMEOUTS if is_timed else {}))
    node = cluster.followers()[0]
    others = [id for id in cluster.ids if id != node]
    cluster.kill(node)
    with load(cluster, "missed", *others, pipeline=64, value_bytes=2000) as writers:
        writers.wait_for(10_000)
        missed = writers.stop()
    leader = cluster.wait_for_leader()
    term = cluster.info(leader)["term"]
    log_offset, timeout_s = len(cluster.log_text(node)), 30 if is_timed else HANG_S
    with load(cluster, "key", *others, clients=4) as writers, Stopwatch(cluster, leader) as stopwatch:
        writers.wait_for(3000)
        baseline_s = stopwatch.p99_s()
        cluster.start(node)
        eventually(lambda: "caught up" in cluster.log_text(node)[log_offset:], "the node catches up", timeout_s)
        catch_up_s = stopwatch.p99_s()
        eventually(lambda: cluster.info(leader)[f"member_{node}"]["lag"] < LAG_MAX, "the node keeps up")
        writers.wait_for(3000)
        outcomes = writers.stop()
    assert cluster.info(node)["catch_up_entries_received"] >= len(missed.acknowledged)
    if is_timed:
        assert catch_up_s < 10 * baseline_s + 0.2
    assert cluster.info(leader)["term"] == term
    check_everywhere(cluster, outcomes)
    check_everywhere(cluster, missed)
