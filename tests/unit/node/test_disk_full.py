"""Tests that a leader with a full disk transfers leadership or is read-only, with no data loss or wrong replies."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode import log_events
from kvnode.node import events as ev
from kvnode.node.disk_health import FREE_SPACE_STABLE_MS, TRANSFER_RETRY_MS
from tests.support.node.clients import info_fields
from tests.support.node.failovers import drop_timeout_now
from tests.support.small_cluster import Client, Cluster, led_by

UNKNOWN = "-UNKNOWN the command may or may not have been applied: the leader was lost or the request timed out"
NODE_A_FULL = (
    "-MISCONF Errors writing to the log: the disk of node A is full and no member with free space can lead; "
    "the command was not applied"
)
ALL_FULL = (
    "-MISCONF Errors writing to the log: the disks of nodes A, B, C are full, and without them there is no quorum; "
    "the command was not applied"
)


def fill_all(cluster: Cluster, **settings: Any) -> Client:
    """Fill all disks and let the members learn of it. Return a client whose write is stuck in the next record."""
    cluster.fill_disk("A", "B", "C", **settings)
    client = cluster.client("A").send("SET stuck new")
    cluster.run(150)
    return client


def all_full(**settings: Any) -> tuple[Cluster, Client]:
    cluster = led_by("A", **settings)
    assert cluster.client("A").ask("MSET stuck old k 1") == b"OK"
    return cluster, fill_all(cluster)


# Another member can lead


def test_leader_with_a_full_disk_transfers_leadership_without_client_errors() -> None:
    cluster = led_by("A")
    clients = [cluster.client(member_id) for member_id in "AABC"]
    cluster.fill_disk("A")
    for _ in range(5):
        for client in clients:
            client.send("INCR n", "GET n")
        cluster.run(20)
    assert cluster.leaders in (["B"], ["C"])
    replies = [client.take() for client in clients]
    assert sorted(reply for of_client in replies for reply in of_client[::2]) == list(range(1, 21))
    assert all(int(read) >= wrote for of_client in replies for wrote, read in zip(*[iter(of_client)] * 2, strict=True))
    assert cluster.hosts["A"].logged(log_events.DISK_FULL) == [{"reason": "No space left on device"}]
    assert cluster.hosts["A"].logged("handing over leadership") == [
        {"to": cluster.leaders[0], "because": "the disk is full"}
    ]


def test_unlogged_writes_are_retried_on_the_successor() -> None:
    """The first write is in the record that does not fit. The others were executed on top of it."""
    cluster = led_by("A")
    cluster.hold("A>B A>C")
    cluster.stop_disk("A")
    clients = [cluster.client("A").send("INCR n")]
    cluster.settle()
    clients += [cluster.client("A").send("INCR n") for _ in range(3)]
    cluster.settle()
    assert len(cluster["A"].services.leader.evaluation.effects) == 3
    cluster.fill_disk("A")
    cluster.start_disk("A")
    cluster.settle()
    assert len(cluster["A"].services.leader.evaluation.effects) == 0
    cluster.heal()
    cluster.run(20)
    assert cluster.leaders != ["A"]
    assert [client.take() for client in clients] == [[1], [2], [3], [4]]
    assert [entry[2] for entry in cluster.log("B") if entry[0] == "SET"] == [b"1", b"2", b"3", b"4"]


def test_successor_is_a_member_with_free_space() -> None:
    cluster = led_by("A", "ABCDE")
    cluster.fill_disk("B")
    cluster.client("A").ask("SET k 1")
    cluster.run(150)
    cluster.fill_disk("A")
    assert cluster.client("A").ask("SET k 2") == b"OK"
    assert cluster.leaders == ["C"]


def test_transfer_skips_a_successor_whose_disk_fills_up() -> None:
    """B is chosen because it had space, but it cannot store the record that it needs to catch up."""
    cluster = led_by("A", "ABCDE")
    cluster.fill_disk("A", "B")
    clients = [cluster.client(at).send("SET k 1") for at in "AE"]
    cluster.run(300)
    assert [fields["to"] for fields in cluster.hosts["A"].logged("handing over leadership")] == ["B", "C"]
    assert cluster.leaders == ["C"]
    assert [client.take() for client in clients] == [[b"OK"]] * 2


def test_writes_wait_during_the_transfer() -> None:
    """B and C have space, but the transfer has not reached them yet."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.fill_disk("A")
    cluster.hold("A>B A>C")
    cluster.client("A").send("SET stuck 1")
    cluster.settle()
    write = cluster.client("A").send("SET k 2")
    cluster.run(500)
    assert write.replies == []
    cluster.release("A>B A>C")
    cluster.run(10)
    assert write.take() == [b"OK"]


def test_failed_transfer_is_retried_after_a_delay() -> None:
    cluster = led_by("A")
    drop_timeout_now(cluster)
    cluster.fill_disk("A")
    stuck = cluster.client("A").send("SET stuck 1")
    cluster.run(1100)
    assert stuck.take() == [b"OK"]  # B and C have stored the write.
    assert cluster.leaders == ["A"]
    assert cluster.client("B").ask("SET k 1") == NODE_A_FULL
    cluster.run(TRANSFER_RETRY_MS - 500)
    assert len(cluster.hosts["A"].logged("handing over leadership")) == 1
    assert cluster.client("A").ask("SET k 1") == NODE_A_FULL
    del cluster["A"].peers.send  # type: ignore[attr-defined]
    cluster.run(500)
    assert cluster.leaders == ["B"]
    assert cluster.client("A").ask("SET k 2") == b"OK"
    assert len(cluster.hosts["A"].logged("writes are refused")) == 1


def test_writes_wait_during_a_retried_transfer() -> None:
    cluster = led_by("A")
    drop_timeout_now(cluster)
    cluster.fill_disk("A")
    cluster.client("A").send("SET stuck 1")
    cluster.run(1100 + TRANSFER_RETRY_MS)
    write = cluster.client("A").send("SET k 1")
    cluster.run(500)
    assert write.replies == []
    cluster.run(600)
    assert write.take() == [NODE_A_FULL]


def test_new_term_resets_the_transfer_retry_delay() -> None:
    cluster = led_by("A")
    drop_timeout_now(cluster)
    cluster.fill_disk("A", reserve=0)
    cluster.client("A").send("SET stuck 1")
    cluster.run(1200)
    assert cluster.client("A").ask("SET k 1") == NODE_A_FULL
    del cluster["A"].peers.send  # type: ignore[attr-defined]
    cluster.elect("B")
    cluster.campaign("A")
    cluster.settle()
    assert cluster.leaders == ["B"]
    assert cluster["B"].raft.term == 4


def test_leader_transfers_leadership_each_time_its_disk_fills_up() -> None:
    cluster = led_by("A")
    for _ in range(2):
        cluster.fill_disk("A")
        assert cluster.client("A").ask("INCR n")
        assert cluster.leaders == ["B"]
        cluster.free_disk("A")
        cluster.run(FREE_SPACE_STABLE_MS + 200)
        cluster.elect("A")
        cluster.run(120)
    assert cluster.hosts["A"].logged("writes are refused") == []


def test_write_refusal_does_not_carry_over_to_a_new_term() -> None:
    cluster, _ = all_full()
    assert cluster.client("A").ask("SET k 2") == ALL_FULL
    cluster.elect("B")
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 100)
    cluster.campaign("A")
    while not cluster["A"].raft.leading:
        cluster._step()
    cluster.hold("B>A C>A")
    write = cluster.client("A").send("SET k 2")
    cluster.settle()
    assert write.replies == []
    cluster.heal()
    assert write.take() == [b"OK"]


def test_leader_with_a_full_disk_appends_nothing_before_the_transfer() -> None:
    cluster = led_by("A")
    cluster["A"].raft.set_disk_space(has_disk_space=False)
    write = cluster.client("A").send("SET k 1")
    cluster.settle()
    assert (write.replies, cluster["A"].raft.index.last_seq) == ([], 1)
    cluster.run(60)
    assert cluster.leaders == ["B"]
    assert write.take() == [b"OK"]


# All disks are full


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize("request_", ["SET k 2", "GETDEL k", "INCR n", "UPD missing 1", "MSET a 1 b 2"])
def test_writes_are_refused_immediately_when_all_disks_are_full(at: str, request_: str) -> None:
    cluster, _ = all_full()
    assert cluster.client(at).ask(request_) == ALL_FULL
    assert cluster.leaders == ["A"]


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("GET k", b"1"),
        ("GET stuck", b"old"),
        ("MGET stuck k", [b"old", b"1"]),
        ("DBSIZE", 2),
        ("KEYS *", [b"k", b"stuck"]),
        ("PING", b"PONG"),
        ("WAIT 1 0", 2),
    ],
)
def test_reads_are_served_when_all_disks_are_full(at: str, request_: str, reply: object) -> None:
    """A key that the stuck record changes keeps its committed value until that record commits."""
    cluster, stuck = all_full()
    assert cluster.client(at).ask(request_) == reply
    assert stuck.replies == []


def test_reads_on_full_disks_are_linearizable() -> None:
    """A partitioned leader must not answer reads, even when the disks are full."""
    cluster, _ = all_full()
    cluster.hold("A>B A>C")
    client = cluster.client("A").send("GET k", "DBSIZE")
    cluster.settle()
    assert client.replies == []
    cluster.release("A>B A>C")
    cluster.run(10)
    assert client.take() == [b"1", 2]


def test_pipeline_on_full_disks_is_answered_in_order() -> None:
    cluster, _ = all_full()
    requests = ["GET k", "SET k 2", "GET k", "PING", "INCR k", "NOSUCH", "CLIENT REPLY SKIP", "SET k 3", "GET k"]
    for at in "AB":
        client = cluster.client(at).send(*requests)
        cluster.settle()
        replies = client.take()
        assert replies[:5] == [b"1", ALL_FULL, b"1", b"PONG", ALL_FULL]
        assert replies[5].startswith("-ERR unknown command")
        assert replies[6:] == [b"1"]


def test_proposed_write_times_out_with_an_unknown_outcome() -> None:
    cluster, stuck = all_full()
    cluster.run(3700)
    assert stuck.replies == []
    cluster.run(250)
    assert stuck.take() == [UNKNOWN]
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert cluster.client("A").ask("GET stuck") == b"new"
    assert stuck.replies == []


def test_proposed_write_succeeds_if_space_is_freed_in_time() -> None:
    cluster, stuck = all_full()
    cluster.run(2000)
    cluster.free_disk("B", "C")
    cluster.run(10)
    assert stuck.take() == [b"OK"]


def test_writes_in_the_open_batch_are_refused_and_rolled_back() -> None:
    """The rollback covers the writes after the stuck record, the reads that saw them, and the commands behind them."""
    cluster = led_by("A", request_timeout_ms=2000)
    cluster.client("A").ask("SET n 10")
    cluster.stop_disk("A", "B", "C")
    first = cluster.client("A").send("INCR n")
    cluster.settle()
    same = first.send("INCR n", "GET n")
    other = cluster.client("A").send("INCR n", "GET n", "WAIT 0 0")
    reader = cluster.client("A").send("GET n")
    remote = cluster.client("B").send("INCR n")
    cluster.settle()
    fill_all(cluster)
    cluster.start_disk("A", "B", "C")
    cluster.run(150)
    assert first.replies == []
    assert other.take() == [ALL_FULL, b"10", 2]
    assert reader.take() == [b"10"]
    assert remote.take() == [ALL_FULL]
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert same.take() == [11, ALL_FULL, b"11"]
    assert cluster.client("A").ask("GET n") == b"11"


def test_write_delayed_by_backpressure_is_refused_when_disks_fill_up() -> None:
    cluster = led_by("A", uncommitted_bytes_max=1)
    cluster.stop_disk("A", "B", "C")
    cluster.client("A").send("SET a 1")
    cluster.settle()
    waiting = cluster.client("A").send("SET b 1")
    cluster.settle()
    fill_all(cluster)
    cluster.start_disk("A", "B", "C")
    cluster.run(150)
    assert waiting.take() == [ALL_FULL]


def test_delete_is_refused_above_the_uncommitted_limit() -> None:
    """The turn must not loop forever."""
    cluster, _ = all_full(uncommitted_bytes_max=1)
    assert cluster.client("A").ask("DEL k") == ALL_FULL
    assert cluster.client("A").ask("GET k") == b"1"


def test_reported_seqs_on_full_disks_are_committed_and_never_decrease() -> None:
    cluster, stuck = all_full()
    client = cluster.client("A").send("CLIENT REPLYSEQ ON", "SET k 2", "GET stuck")
    cluster.settle()
    assert client.take()[1:] == [[2, ALL_FULL], [2, b"old"]]
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 100)
    assert (stuck.take(), client.ask("SET k 3"), client.ask("GET k")) == ([b"OK"], [4, b"OK"], [4, b"3"])


def test_seq_of_a_rolled_back_write_is_not_reported_after_reuse() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    client = cluster.client("A").send("CLIENT REPLYSEQ ON")
    cluster.stop_disk("A", "B", "C")
    cluster.client("A").send("SET stuck 1")
    cluster.settle()
    client.send("INCR n", "GET n")  # The INCR gets seq 4.
    cluster.settle()
    fill_all(cluster)
    cluster.start_disk("A", "B", "C")
    cluster.run(150)
    assert client.take()[1:] == [[2, ALL_FULL], [2, None]]
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET other 1")  # This write gets seq 5 and does not commit.
    cluster.settle()
    assert cluster["A"].raft.index.last_seq == cluster["A"].raft.commit_seq + 1
    assert client.ask("GET k") == [cluster["A"].raft.commit_seq, b"1"]


def test_rolled_back_wait_is_registered_only_once() -> None:
    cluster = led_by("A")
    cluster.stop_disk("A", "B", "C")
    cluster.client("A").send("SET stuck 1")
    cluster.settle()
    client = cluster.client("A").send("INCR n", "WAIT 2 0")
    cluster.settle()
    fill_all(cluster)
    cluster.start_disk("A", "B", "C")
    cluster.run(150)
    assert client.take() == [ALL_FULL, 2]
    assert cluster["A"].services.replica_waits.pending == []


def test_timed_out_write_behind_an_unknown_outcome_reports_the_full_disks() -> None:
    """Replies are ordered, so the second write has timed out by the time it can be refused."""
    cluster = led_by("A")
    cluster.fill_disk("A", "B", "C")
    client = cluster.client("A").send("SET stuck 1")
    cluster.settle()
    client.send("SET k 2", "GET k")
    cluster.run(4200)
    replies = client.take()
    assert replies[:2] == [UNKNOWN, ALL_FULL]


# Space is freed


def test_writes_resume_automatically_when_space_is_freed() -> None:
    cluster, _ = all_full()
    cluster.free_disk("A", "B", "C")
    cluster.run(FREE_SPACE_STABLE_MS - 50)
    assert cluster.client("A").ask("SET k 2") == ALL_FULL
    cluster.run(200)
    assert [cluster.client(at).ask("INCR n") for at in "ABC"] == [1, 2, 3]
    assert (
        len(cluster.hosts["A"].logged(log_events.DISK_FULL))
        == len(cluster.hosts["A"].logged(log_events.DISK_HAS_SPACE))
        == 1
    )
    assert cluster.hosts["A"].logged("writes are taken again") == [{}]


def test_leadership_moves_once_a_quorum_has_free_space() -> None:
    """One member with space is not a quorum, so it could not even commit its no-op."""
    cluster, _ = all_full()
    cluster.free_disk("B")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert cluster.leaders == ["A"]
    assert cluster.client("A").ask("GET k") == b"1"
    assert "the disks of nodes A, C are full" in cluster.client("C").ask("SET k 2")
    cluster.free_disk("C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert cluster.leaders in (["B"], ["C"])
    assert cluster.client("A").ask("SET k 2") == b"OK"


def test_briefly_freed_space_causes_no_transfer() -> None:
    cluster, _ = all_full()
    for _ in range(10):
        cluster.free_disk("A", "B", "C")
        cluster.run(250)
        cluster.fill_disk("A", "B", "C")
        for host in cluster.hosts.values():
            host.post(ev.DISK_FULL, "again")
        cluster.run(100)
    assert cluster.leaders == ["A"]
    assert cluster["A"].raft.term == 1
    assert cluster.client("A").ask("SET k 2") == ALL_FULL
    assert len(cluster.hosts["B"].logged(log_events.DISK_FULL)) == 1
    assert cluster.hosts["B"].logged(log_events.DISK_HAS_SPACE) == []


def test_single_node_is_read_only_while_its_disk_is_full() -> None:
    cluster = Cluster("A")
    cluster.run(100)
    cluster.client("A").ask("SET k 1")
    cluster.fill_disk("A")
    stuck = cluster.client("A").send("SET stuck 1")
    cluster.run(10)
    refused = "-MISCONF Errors writing to the log: the disk of node A is full; the command was not applied"
    assert cluster.client("A").ask("SET k 2") == refused
    assert cluster.client("A").ask("MGET k stuck") == [b"1", None]
    cluster.free_disk("A")
    cluster.run(FREE_SPACE_STABLE_MS + 100)
    assert stuck.take() == [b"OK"]
    assert cluster.client("A").ask("SET k 2") == b"OK"


# Followers


def test_follower_with_a_full_disk_votes_and_confirms_reads_but_acknowledges_no_writes() -> None:
    cluster = led_by("A")
    cluster.fill_disk("B")
    assert cluster.client("B").ask("SET k 1") == b"OK"  # A and C store the write.
    cluster.run(150)
    cluster.hold("C")
    assert cluster.client("A").ask("GET k") == b"1"  # B confirms A's leadership.
    write = cluster.client("A").send("SET k 2")
    cluster.run(100)
    assert write.replies == []  # B does not acknowledge a record that it cannot store.
    cluster.heal()
    cluster.run(100)
    assert write.take() == [b"OK"]
    cluster.crash("A")
    cluster.run(2500)
    assert cluster.leaders == ["C"]  # B can still save its vote.
    cluster.free_disk("B")
    cluster.run(50)
    assert cluster.client("B").ask("GET k") == b"2"


def test_leader_refuses_writes_when_a_majority_of_disks_is_full() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.stop_disk("B", "C")
    stuck = cluster.client("A").send("SET stuck 1")
    cluster.settle()
    open_batch = cluster.client("A").send("SET open 1", "GET k")
    cluster.settle()
    cluster.fill_disk("B", "C")
    cluster.start_disk("B", "C")
    cluster.run(10)
    refused = (
        "-MISCONF Errors writing to the log: the disks of nodes B, C are full, and without them there is no quorum; "
        "the command was not applied"
    )
    assert open_batch.take() == [refused, b"1"]
    assert [cluster.client(at).ask("SET k 2") for at in "AB"] == [refused] * 2
    assert [cluster.client(at).ask("MGET k stuck") for at in "AB"] == [[b"1", None]] * 2
    assert cluster.hosts["A"].logged("writes are refused") == [{"answer": refused[1:]}]
    cluster.free_disk("C")
    cluster.run(FREE_SPACE_STABLE_MS + 200)
    assert stuck.take() == [b"OK"]
    assert cluster.client("B").ask("SET k 2") == b"OK"
    assert cluster.leaders == ["A"]


def test_unreachable_member_does_not_count_toward_a_writable_quorum() -> None:
    """A brief link failure must not cause writes to be refused."""
    cluster = led_by("A")
    cluster.fill_disk("B")
    cluster.client("A").ask("SET k 1")
    cluster.run(150)
    cluster.partition("C")
    write = cluster.client("A").send("SET k 2")
    cluster.run(500)
    cluster.heal()
    cluster.run(50)
    assert write.take() == [b"OK"]
    cluster.crash("C")
    cluster.run(1100)
    assert "the disk of node B is full, and without it there is no quorum" in cluster.client("A").ask("SET k 3")
    assert cluster.client("A").ask("GET k") == b"2"
    cluster.start("C")
    cluster.run(300)
    assert cluster.client("A").ask("SET k 3") == b"OK"


def test_non_voter_does_not_count_toward_a_writable_quorum() -> None:
    """D is wiped, and cannot become a voter while E is down."""
    cluster = led_by("A", "ABCDE")
    cluster.crash("D", "E")
    cluster.wipe("D")
    cluster.start("D")
    cluster.run(1100)
    assert cluster.client("A").ask("SET k 1") == b"OK"
    cluster.fill_disk("B")
    cluster.client("A").send("INCR n")
    cluster.run(200)
    assert "the disk of node B is full" in cluster.client("A").ask("SET k 2")


def test_unreachable_members_are_not_reported_as_full_disks() -> None:
    cluster = led_by("A")
    cluster.partition("B C")
    write = cluster.client("A").send("SET k 1")
    cluster.run(4100)
    assert write.take() == [UNKNOWN]


# A new leader


def test_new_leader_with_a_full_disk_logs_only_its_no_op_and_transfers_leadership() -> None:
    cluster = led_by("A", "ABCDE")
    cluster.fill_disk("B", reserve=1)
    cluster.hosts["B"].post(ev.DISK_FULL, "No space left on device")
    cluster.run(150)
    client = cluster.client("A").send("SET k 1")
    cluster.settle()
    assert client.take() == [b"OK"]
    cluster.fill_disk("B", reserve=1)
    cluster.crash("A")
    waiting = [cluster.client(at).send("SET k 2") for at in "BC"]
    cluster.campaign("B")
    cluster.run(100)
    assert cluster.leaders == ["C"]
    assert [client.take() for client in waiting] == [[b"OK"]] * 2
    of_b = [record for record in cluster.hosts["C"].records if record.term == 2]
    assert [tuple(entry) for record in of_b for entry in record.entries] == [("NOOP",)]


def test_new_leader_with_a_full_disk_waits_a_bounded_time_for_its_peers() -> None:
    cluster = led_by("A", "ABCDE")
    cluster.fill_disk("B", reserve=1)
    cluster.hosts["B"].post(ev.DISK_FULL, "No space left on device")
    cluster.crash("A")
    cluster.hold("C>B D>B E>B")
    cluster.campaign("B")
    cluster.settle()
    cluster.release("C>B D>B E>B")
    while not cluster["B"].raft.leading:
        cluster._step()
    cluster.hold("C>B D>B E>B")
    write = cluster.client("B").send("SET k 1")
    cluster.run(400)
    assert write.replies == []
    cluster.run(200)
    assert write.take() == [NODE_A_FULL.replace("node A", "node B")]
    cluster.heal()
    cluster.run(200)
    assert cluster.leaders == ["C"]


def test_new_leader_serves_reads_when_all_disks_are_full() -> None:
    cluster, _ = all_full()
    cluster.fill_disk("B", "C", reserve=3)
    cluster.crash("A")
    cluster.run(2500)
    assert cluster.client("C").ask("GET k") == b"1"
    assert cluster.client("C").ask("SET k 2").startswith("-MISCONF ")


# Reporting


def test_info_reports_full_disks() -> None:
    cluster = led_by("A")
    cluster.fill_disk("B")
    cluster.client("A").ask("SET k 1")
    cluster.run(150)
    assert [info_fields(cluster.client(at), "persistence")["disk_full"] for at in "ABC"] == ["0", "1", "0"]
    raft = info_fields(cluster.client("A"), "raft")
    assert [raft[f"member_{at}"].split("room=")[1] for at in "ABC"] == ["1", "0", "1"]
    raft = info_fields(cluster.client("B"), "raft")
    assert raft["member_B"].endswith("room=0")
    assert "room" not in raft["member_A"]
