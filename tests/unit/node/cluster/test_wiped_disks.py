"""Tests that no acknowledged write is lost when a node returns with an empty disk."""

from __future__ import annotations

from tests.support.node.clients import Writers, check_converged
from tests.support.small_cluster import led_by


def test_a_leader_that_returns_with_an_empty_disk_catches_up_and_becomes_a_voter() -> None:
    cluster = led_by("A")
    writers = Writers(cluster, "BBCC")
    writers.write(20)
    writers.send()
    cluster.crash("A")
    cluster.wipe("A")
    cluster.start("A")
    assert not cluster["A"].raft.may_vote
    writers.write(20)
    writers.finish()
    check_converged(cluster, 1000)
    assert cluster["A"].raft.may_vote
    for id in "ABC":
        writers.check(id)


def test_a_wiped_node_that_crashes_during_catch_up_stays_a_non_voter_and_resumes() -> None:
    cluster = led_by("A")
    writers = Writers(cluster, "ABC", value="x" * 20_000)
    writers.write(120)
    cluster.crash("C")
    cluster.wipe("C")
    cluster.slow_disk(5, "C")
    cluster.start("C")
    for _ in range(1000):
        cluster.run(1)
        if cluster["C"].raft.durable_seq:
            break
    cluster.crash("C")
    cluster.hold("C")
    cluster.start("C")
    assert 0 < cluster["C"].raft.index.last_seq < cluster["A"].raft.commit_seq
    assert not cluster["C"].raft.may_vote
    cluster.heal()
    check_converged(cluster, 1000)
    assert cluster["C"].raft.may_vote
    writers.check("C", local=True)
