"""Tests clusters of 1, 2 and 5 nodes, and logs with many segments."""

from __future__ import annotations

import pytest

from kvnode.log.directory import segment_paths
from kvnode.node import events as ev
from tests.support.node.clients import Writers, check_converged, info
from tests.support.small_cluster import DIRECTORY, Cluster, led_by


def test_a_single_node_serves_at_once_and_keeps_its_writes_after_a_crash() -> None:
    cluster = Cluster("A", may_vote=False)
    writers = Writers(cluster, "AAAA")
    writers.write(40)
    assert writers.longest_ms <= 100
    cluster.stop_disk("A")
    writers.send()
    cluster.settle()
    cluster.crash("A")
    writers.finish()
    assert len(writers.unknown) == 4
    cluster.start("A")
    cluster.run(100)
    writers.check("A")
    client = cluster.client("A").send("WAIT 1 100", "INCR counter", "GET counter")
    cluster.run(200)
    assert client.take() == [0, 1, b"1"]
    cluster.hosts["A"].post(ev.SHUTDOWN)
    cluster.run(300)
    assert cluster["A"].is_drained


def test_two_nodes_acknowledge_no_write_while_one_is_down() -> None:
    cluster = led_by("A", "AB")
    client = cluster.client("A")
    assert client.ask("SET key value") == b"OK"
    assert client.ask("WAIT 1 3000") == 1
    check_converged(cluster)
    cluster.crash("B")
    writers = Writers(cluster, "AAAA")
    for _ in range(2):
        writers.send()
        writers.finish()
        assert cluster.leaders == []
    assert (len(writers.acknowledged), len(writers.unknown), len(writers.refused)) == (0, 4, 4)
    cluster.start("B")
    check_converged(cluster, 3000)
    writers.check("B")
    assert client.ask("GET key") == b"value"


def test_five_nodes_survive_the_loss_of_the_leader_and_a_follower() -> None:
    cluster = led_by("A", "ABCDE")
    writers = Writers(cluster, "BBCC")
    writers.write(20)
    writers.send()
    cluster.crash("A", "E")
    writers.write(20)
    writers.finish()
    cluster.start("A", "E")
    check_converged(cluster)
    for id in "ABCDE":
        writers.check(id, local=True)
    assert cluster.client(cluster.leaders[0]).ask("WAIT 4 3000") == 4


@pytest.mark.parametrize("crashed", ["A", "C"], ids=["leader", "follower"])
def test_a_node_that_missed_many_segments_receives_only_the_missing_entries(crashed: str) -> None:
    cluster = led_by("A", segment_bytes=4096)
    writers = Writers(cluster, "B" * 10, value="x" * 500)
    writers.write(50)
    last_seq = info(cluster, crashed)["last_seq"]
    cluster.crash(crashed)
    writers.write(150)
    writers.finish()
    assert len(segment_paths(cluster.hosts["B"].disk, DIRECTORY)) > 10
    cluster.start(crashed)
    check_converged(cluster)
    fields = info(cluster, crashed)
    assert fields["catch_up_entries_received"] == fields["last_seq"] - last_seq >= 150
    writers.check(crashed, local=True)
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.run(3000)
    writers.check(crashed)
