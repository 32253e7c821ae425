"""Tests when a follower defers applying committed entries to write records first, and that clients cannot see this."""

from __future__ import annotations

from kvnode.node.applying import DEFER_ENTRIES_MIN, DEFER_MS_MAX
from tests.support.small_cluster import led_by

MANY = DEFER_ENTRIES_MIN


def sets(count: int = MANY) -> list[str]:
    return [f"SET k{number} {number}" for number in range(count)]


def test_small_batch_is_applied_immediately() -> None:
    cluster = led_by("A")
    client = cluster.client("A").send(*sets(MANY - 1))
    while not client.replies:
        assert cluster._step()
    assert cluster.local("A", "k3") == b"3"


def test_follower_briefly_defers_applying_while_it_writes_records() -> None:
    cluster = led_by("A")
    cluster.client("A").send(*sets())
    cluster.settle()
    cluster.client("A").send(*sets())
    cluster.stop_disk("B")
    for _ in range(20):
        cluster._step()
    node = cluster["B"]
    assert node.raft.durable_seq < node.raft.index.last_seq, "a disk write is pending"
    assert node.applier.applied_seq < node.raft.commit_seq
    cluster.run(DEFER_MS_MAX)
    assert node.applier.applied_seq == node.raft.commit_seq, "the delay is bounded"


def test_local_reads_at_a_follower_see_all_that_is_committed() -> None:
    cluster = led_by("A")
    cluster.client("A").send(*sets())
    cluster.settle()
    cluster.client("A").send("SET k3 new", *sets())
    cluster.stop_disk("B")
    for _ in range(20):
        cluster._step()
    node = cluster["B"]
    assert node.applier.applied_seq < node.raft.commit_seq
    client = cluster.client("B").send("READONLY", "GET k3", "DBSIZE")
    cluster.hosts["B"].turn()
    assert client.take() == [b"OK", b"3", MANY]
    assert node.applier.applied_seq == node.raft.commit_seq


def test_a_read_at_a_follower_does_not_wait_for_its_disk() -> None:
    cluster = led_by("A")
    cluster.client("A").send(*sets())
    cluster.settle()
    cluster.stop_disk("B")
    cluster.client("A").send(*sets())
    reader = cluster.client("B").send("GET k3")
    cluster.settle()  # No time passes.
    assert reader.take() == [b"3"]


def test_large_batch_is_proposed_while_one_record_is_in_flight() -> None:
    cluster = led_by("A")
    cluster.hold("A>B A>C")
    node = cluster["A"]
    cluster.client("A").send("SET k 1")
    cluster.settle()
    last_seq = node.raft.index.last_seq
    cluster.client("A").send("SET small 1")
    cluster.settle()
    assert node.raft.index.last_seq == last_seq
    cluster.client("A").send(f"SET large {'v' * 40_000}")
    cluster.settle()
    assert node.raft.index.last_seq == last_seq + 2
    cluster.client("A").send(f"SET large {'w' * 40_000}")
    cluster.settle()
    assert node.raft.index.last_seq == last_seq + 2, "at most two records are in flight"
