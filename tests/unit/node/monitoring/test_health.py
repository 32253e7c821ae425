"""Tests for the reasons that a node reports when it cannot serve requests."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvnode import log_events
from kvnode.runtime.http.routes import why_not_ready
from tests.support.node.stale_directories import rolled_back_cluster
from tests.support.small_cluster import Cluster, led_by


def test_healthy_cluster_reports_no_problem() -> None:
    cluster = led_by("A")
    for status in (cluster[at].status for at in "ABC"):
        assert (status.state(), status.why_no_leader(), status.why_no_writes()) == ("", "", "")


def test_full_disks_refuse_writes_and_keep_the_leader() -> None:
    cluster = led_by("A")
    cluster.fill_disk("A", "B")
    cluster.client("A").send("SET k 1")
    cluster.run(2000)
    (leader,) = cluster.leaders
    assert [cluster[at].status.state() for at in "ABC"] == ["disk full", "disk full", ""]
    assert cluster[leader].status.why_no_leader() == ""
    why = "the disks of nodes A, B are full, and without them there is no quorum"
    assert cluster[leader].status.why_no_writes() == why


def test_slow_disks_on_a_majority_are_reported() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 1")
    cluster.run(2000)
    assert [cluster[at].status.state() for at in "ABC"] == ["", "slow disk", "slow disk"]
    assert "nothing has been committed for" in cluster["A"].status.why_no_writes()
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert cluster["A"].status.why_no_writes() == ""


def test_node_without_a_quorum_lists_the_unreachable_members() -> None:
    cluster = led_by("A")
    cluster.crash("A", "B")
    cluster.run(3000)
    assert cluster["C"].status.state() == "cut off"
    why = "C cannot reach A, B, and a quorum is 2 of 3: start the missing nodes"
    assert cluster["C"].status.why_no_leader().startswith(why)
    assert cluster["C"].status.why_no_writes() == cluster["C"].status.why_no_leader()


def test_follower_partitioned_only_from_the_leader_is_not_healthy() -> None:
    cluster = led_by("A")
    cluster.hold("A-B")
    cluster.run(4000)
    assert [cluster[member].status.state() for member in "ABC"] == ["", "no leader", ""]
    assert cluster["B"].status.why_no_leader() == "B has no leader and cannot reach A: check the network"
    cluster.heal()
    cluster.run(200)
    assert cluster["B"].status.state() == ""


def test_a_new_cluster_waits_for_all_members() -> None:
    cluster = Cluster(may_vote=False, down="C")
    cluster.run(3000)
    assert cluster["A"].status.state() == "no vote"
    why = "A is a non-voter until it gets a reply from C: start any nodes that are down"
    assert cluster["A"].status.why_no_leader() == why


def test_diverged_member_is_reported() -> None:
    cluster = rolled_back_cluster("AB")
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.start("C")
    while cluster["C"].raft.divergence is None:
        cluster.run(20)
    assert cluster["C"].status.state() == "strays"
    assert why_not_ready(SimpleNamespace(running_node=lambda: cluster["C"])) == "diverged"
    assert "but leader A has different or no entries" in cluster["C"].status.why_no_writes()
    cluster.crash("B")
    cluster.run(1500)
    assert cluster.leaders == ["A"]
    why = "the leader A has no quorum: B, C may be unreachable, behind or non-voting"
    assert cluster["A"].status.why_no_writes() == why


def logged(cluster: Cluster, member: str, prefix: str) -> list[dict[str, object]]:
    return [fields for _, event, fields in cluster.hosts[member].log_events if event.startswith(prefix)]


def test_missing_leader_is_logged_once_per_outage() -> None:
    cluster = Cluster(down="BC")
    cluster.run(20_000)
    (line,) = logged(cluster, "A", "waiting: there is no leader")
    assert line["reason"] == cluster["A"].status.why_no_leader()
    cluster.start("B", "C")
    cluster.run(3000)
    cluster.crash("B", "C")
    cluster.run(20_000)
    assert len(logged(cluster, "A", "waiting: there is no leader")) == 2


def test_future_log_timestamps_are_logged_once() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.client("A").ask("SET k 1")
    assert logged(cluster, "A", log_events.LOG_TIME_AHEAD) == []
    cluster.crash("A", "B", "C")
    for host in cluster.hosts.values():
        host.wall_offset_ms = -3 * 365 * 86_400_000
    cluster.start("A", "B", "C")
    cluster.run(5000)
    assert [logged(cluster, id, log_events.LOG_TIME_AHEAD) for id in "ABC"] == [[{"days": 1095}]] * 3


@pytest.mark.parametrize("fault", ["restart", "slow link", "needs a checkpoint"])
def test_a_node_is_not_serving_while_it_catches_up(fault: str) -> None:
    cluster = led_by("A", catch_up_window_bytes=1024, retain_bytes=0)
    if fault == "slow link":
        cluster.hold("A>C")
    else:
        cluster.crash("C")
    for _ in range(3):
        for number in range(4):
            cluster.client("A").ask([b"SET", b"%d" % number, bytes(100_000)])
        if fault == "needs a checkpoint":
            cluster.client("A").send("BGSAVE")
            cluster.run(2000)
    if fault == "slow link":
        cluster.release("A>C")
        while cluster["C"].raft.index.last_seq < 4:
            cluster._step()
    cluster.stop_disk("C")
    if fault != "slow link":
        cluster.start("C")
    cluster.run(200)
    assert cluster["C"].raft.leader == "A"
    assert cluster["C"].repair.checkpoint_receiver.is_active == (fault == "needs a checkpoint")
    assert b"serving:0" in cluster.client("C").ask("INFO replication")
    assert cluster["C"].status.state() == "catching up"
    assert b"serving:1" in cluster.client("B").ask("INFO replication")
    cluster.start_disk("C")
    cluster.run(3000)
    assert b"serving:1" in cluster.client("C").ask("INFO replication")
