"""Tests that a leader with a slow disk transfers leadership to a faster member, or continues if there is none."""

from __future__ import annotations

import pytest

from tests.support.forms import size
from tests.support.node.failovers import drop_timeout_now
from tests.support.small_cluster import Cluster, led_by

TRANSFER = "handing over leadership"


def stalled_ms(cluster: Cluster, member_id: str) -> int:
    text = cluster.client(member_id).ask("INFO persistence").decode()
    return int(text.split("disk_stalled_ms:")[1].split()[0])


def write_behind_a_stalled_disk(cluster: Cluster, at: str = "A") -> None:
    cluster.stop_disk(at)
    cluster.client(at).send("SET k 1")
    cluster.settle()


def test_leader_with_a_stalled_disk_transfers_leadership_after_an_election_timeout() -> None:
    cluster = led_by("A")
    write_behind_a_stalled_disk(cluster)
    assert cluster.client("A").ask("GET k") == b"1"  # B and C have stored the write.
    cluster.run(480)
    assert cluster.leaders == ["A"]
    assert 470 <= stalled_ms(cluster, "A") <= 480
    cluster.run(90)
    assert cluster.leaders == ["B"]
    (fields,) = cluster.hosts["A"].logged(TRANSFER)
    assert fields["to"] == "B"
    assert 500 < fields["ms"] <= 560
    assert "the disk is slow" in fields["because"]
    assert [cluster.client(at).ask("INCR n") for at in "ABC"] == [1, 2, 3]


def test_an_operation_with_many_fsyncs_is_stalled_only_once_they_stop() -> None:
    cluster = led_by("A")
    write_behind_a_stalled_disk(cluster)
    for _ in range(10):
        cluster.run(300)
        cluster.hosts["A"].up._log_counters.fsyncs += 1
    assert cluster.leaders == ["A"]
    cluster.run(650)
    assert cluster.leaders == ["B"]


def test_slow_disk_that_makes_progress_is_not_stalled() -> None:
    """The disk is always busy and behind, but it keeps completing operations."""
    cluster = led_by("A")
    cluster.slow_disk(400, "A")
    for _ in range(100):
        cluster.client("A").send("INCR n")
        cluster.run(50)
    assert cluster.leaders == ["A"]
    assert cluster["A"].raft.durable_seq < cluster["A"].raft.index.last_seq


def test_an_idle_disk_is_not_stalled() -> None:
    cluster = led_by("A")
    write_behind_a_stalled_disk(cluster)
    cluster.run(400)
    cluster.start_disk("A")
    cluster.run(2000)
    cluster.stop_disk("A")
    cluster.run(2000)
    assert stalled_ms(cluster, "A") == 0
    write_behind_a_stalled_disk(cluster)
    cluster.run(400)
    assert cluster.leaders == ["A"]
    assert stalled_ms(cluster, "A") == 400


def test_leader_keeps_serving_reads_when_all_disks_stall() -> None:
    """No follower would be a better leader, so there is no transfer."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 0")
    cluster.stop_disk("A", "B", "C")
    write = cluster.client("A").send("SET other 1")
    for _ in range(30):
        cluster.run(100)
        assert [cluster.client(at).ask("GET k") for at in "ABC"] == [b"0"] * 3
    assert cluster.leaders == ["A"]
    assert cluster["A"].raft.term == 1
    assert cluster.hosts["A"].logged(TRANSFER) == []
    cluster.start_disk("B")
    cluster.run(300)
    assert cluster.leaders == ["A"]  # An election needs a second working disk to save its vote.
    cluster.start_disk("C")
    cluster.run(60)
    assert write.take() == [b"OK"]
    assert cluster.leaders == ["B"]


def test_commands_during_a_stall_are_applied_once_and_in_order() -> None:
    cluster = led_by("A")
    cluster.stop_disk("A")
    clients = [cluster.client(at) for at in "ABC"]
    for _ in range(100):
        for client in clients:
            client.send("INCR n")
        cluster.run(10)
    assert cluster.leaders == ["B"]
    replies = [client.take() for client in clients]
    assert replies == [sorted(each) for each in replies]
    assert sorted(reply for each in replies for reply in each) == list(range(1, 301))


def test_every_disk_stall_causes_a_transfer() -> None:
    cluster = led_by("A")
    for _ in range(2):
        write_behind_a_stalled_disk(cluster)
        cluster.run(600)
        assert cluster.leaders == ["B"]
        cluster.start_disk("A")
        cluster.run(100)
        cluster.elect("A")
    assert len(cluster.hosts["A"].logged(TRANSFER)) == 2
    assert cluster.hosts["A"].logged("stepping down") == []


def test_stalled_leader_steps_down_if_the_transfer_fails() -> None:
    cluster = led_by("A")
    drop_timeout_now(cluster)
    write_behind_a_stalled_disk(cluster)
    cluster.run(1500)
    assert cluster.leaders == ["A"]
    cluster.run(100)
    assert cluster.leaders == []
    (fields,) = cluster.hosts["A"].logged("stepping down")
    assert fields["ms"] > 1500
    cluster.run(1100)
    assert cluster.leaders in (["B"], ["C"])
    assert cluster["A"].raft.term == 2
    assert cluster.client("A").ask("INCR n") == 1


@pytest.mark.parametrize("stalled", ["B", ""])
def test_follower_with_a_stalled_disk_delays_its_campaign(stalled: str) -> None:
    """B is the only running node, so no other election interferes with its timer."""
    cluster = led_by("A")
    if stalled:
        cluster.stop_disk(stalled)
    cluster.client("A").ask("SET k 1")
    cluster.run(600)
    assert [cluster[at].raft.is_disk_stalled for at in "ABC"] == [False, bool(stalled), False]
    cluster.crash("A", "C")
    cluster.run(1100)
    assert cluster["B"].raft.role == ("follower" if stalled else "candidate")
    assert cluster["B"].raft.leader is None
    cluster.run(3100)
    assert cluster["B"].raft.role == "candidate"  # There may be no better candidate.


@pytest.mark.parametrize("ms", size([700], [300, 700, 1500, 3000]))
@pytest.mark.parametrize("ids", ["A", "ABC", "ABCDE"])
def test_leadership_is_stable_when_all_disks_are_slow(ms: int, ids: str) -> None:
    cluster = Cluster(ids, request_timeout_ms=60_000)
    cluster.slow_disk(ms, *ids)
    cluster.run(2000 + 4 * ms)
    (leader,) = cluster.leaders
    term = cluster[leader].raft.term
    client = cluster.client(ids[-1])
    for count in range(1, 6):
        client.send("INCR n")
        cluster.run(2 * ms + 100)
        assert client.take() == [count]
    assert cluster.leaders == [leader]
    assert cluster[leader].raft.term == term
    cluster.crash(leader)
    cluster.run(6000 + 6 * ms)
    assert len(cluster.leaders) == (len(ids) > 1)


@pytest.mark.parametrize("slow", ["A", "AB", "BC", "AC"])
def test_mixed_disk_speeds_cause_at_most_one_transfer(slow: str) -> None:
    """No write may take longer than the disks of its quorum do."""
    cluster = led_by("A", request_timeout_ms=60_000)
    cluster.slow_disk(2000, *slow)
    for count in range(1, 8):
        client = cluster.client("A").send("INCR n")
        cluster.run(2100 if len(slow) > 1 else 600)
        assert client.take() == [count]
    assert cluster.leaders == (["B"] if slow == "A" else ["A"])
    assert cluster[cluster.leaders[0]].raft.term == 1 + (slow == "A")


def test_full_disk_does_not_count_as_stalled() -> None:
    cluster = led_by("A")
    cluster.fill_disk("A", "B", "C")
    cluster.client("A").send("SET k 1")
    cluster.run(3000)
    assert cluster.leaders == ["A"]
    assert [stalled_ms(cluster, at) for at in "ABC"] == [0, 0, 0]
    cluster.stop_disk("A", "B", "C")
    cluster.free_disk("A", "B", "C")
    cluster.run(3000)
    assert cluster.leaders == ["A"]


def test_a_large_record_may_take_longer_than_an_election_timeout() -> None:
    cluster = led_by("A")
    cluster.stop_disk("A")
    assert cluster.client("A").ask([b"SET", b"k", bytes(8_000_000)]) == b"OK"
    cluster.run(950)
    assert cluster.leaders == ["A"]
    cluster.run(200)
    assert cluster.leaders == ["B"]
