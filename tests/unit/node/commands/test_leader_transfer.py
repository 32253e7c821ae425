"""Tests FAILOVER and SENTINEL FAILOVER: transfers that an operator requests, and every reason to refuse one."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node.peers import wire
from kvnode.node.peers.compatibility import PeerInfo
from kvnode.raft import messages as m
from tests.support.small_cluster import Cluster, led_by

TO = {id: f"FAILOVER TO host {3000 + place}" for place, id in enumerate("ABCDE")}
SENTINEL = "SENTINEL FAILOVER mymaster"


def check_refused(cluster: Cluster, request: str, error: str, nodes: str = "AB") -> None:
    """Check that each node replies without time passing, and that A still serves in the same term."""
    term = cluster["A"].raft.term
    for node in nodes:
        assert cluster.client(node).ask(request) == error
        assert cluster.client("A").ask("SET still serving") == b"OK"
    assert (cluster.leaders, cluster["A"].raft.term) == (["A"], term)


@pytest.mark.parametrize("node", "ABC")
def test_any_node_transfers_leadership_to_the_chosen_member(node: str) -> None:
    cluster = led_by("A")
    for target in "CBA":
        assert cluster.client(node).ask(TO[target]) == b"OK"
        assert cluster.leaders == [target]
    assert cluster["A"].raft.term == 4
    assert ("info", "handing over leadership", {"to": "C", "because": "requested"}) in cluster.hosts["A"].log_events


@pytest.mark.parametrize("request_", ["FAILOVER", SENTINEL])
@pytest.mark.parametrize("node", "AB")
def test_without_a_target_the_most_up_to_date_follower_takes_over(node: str, request_: str) -> None:
    cluster = led_by("A")
    cluster.stop_disk("B")
    assert cluster.client("A").ask("SET k v") == b"OK"
    assert cluster.client(node).ask(request_) == b"OK"
    assert cluster.leaders == ["C"]


def test_a_transfer_to_the_leader_succeeds_and_changes_nothing() -> None:
    cluster = led_by("A")
    assert [cluster.client(node).ask(TO["A"]) for node in "AB"] == [b"OK", b"OK"]
    assert (cluster.leaders, cluster["A"].raft.term) == (["A"], 1)


@pytest.mark.parametrize("node", "ABC")
def test_a_pipeline_around_the_request_runs_once_and_changes_the_leader_once(node: str) -> None:
    cluster = led_by("A")
    cluster.stop_disk("A", "C")  # B has the whole log, but nothing commits, so the next write stays in the open batch.
    other = cluster.client("A").send("INCR other")
    cluster.settle()
    client = cluster.client(node).send("INCR n", "FAILOVER", "INCR n", "GET n")
    cluster.settle()
    cluster.start_disk("A", "C")
    cluster.run(200)
    assert (client.take(), other.take()) == ([1, b"OK", 2, b"2"], [1])
    assert cluster["A"].raft.term == 2


def test_writes_wait_while_the_target_catches_up() -> None:
    cluster = led_by("A")
    cluster.stop_disk("C")
    assert cluster.client("A").ask("INCR n") == 1
    assert cluster.client("A").ask(TO["C"]) == b"OK"
    clients = [cluster.client(node).send("INCR n") for node in "ABC"]
    cluster.run(200)
    assert (cluster.leaders, [client.replies for client in clients]) == (["A"], [[], [], []])
    cluster.start_disk("C")
    cluster.run(200)
    assert (cluster.leaders, sorted(client.take() for client in clients)) == (["C"], [[2], [3], [4]])


def test_simultaneous_requests_change_the_leader_once() -> None:
    cluster = led_by("A")
    cluster.hold("C>A")
    late = cluster.client("C").send(SENTINEL)
    assert cluster.client("A").ask(TO["B"]) == b"OK"
    cluster.heal()
    assert late.take() == ["-INPROG A has just lost leadership"]
    assert (cluster.leaders, cluster["A"].raft.term) == (["B"], 2)


# Refusals


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ("FAILOVER TO host 1", "host:1 is not a member of the cluster, whose client addresses are host:3000, host"),
        ("FAILOVER TO host port", "value is not an integer"),
        ("FAILOVER TO host", "syntax error"),
        ("FAILOVER B", "syntax error"),
        ("FAILOVER TO host 3001 FORCE", "ABORT, FORCE and TIMEOUT are not supported"),
        ("SENTINEL FAILOVER other", "No such master with that name"),
    ],
)
def test_invalid_arguments_are_refused(request_: str, error: str) -> None:
    cluster = led_by("A")
    assert cluster.client("B").ask(request_).startswith(f"-ERR {error}")
    assert cluster.leaders == ["A"]


def test_a_transaction_cannot_transfer_leadership() -> None:
    cluster = led_by("A")
    client = cluster.client("A").send("MULTI", "FAILOVER", SENTINEL, "EXEC")
    cluster.settle()
    assert [reply[:4] for reply in client.take()] == [b"OK", "-ERR", "-ERR", "-EXE"]
    assert cluster.leaders == ["A"]


def test_the_leader_refuses_a_peers_request_for_an_unknown_member() -> None:
    cluster = led_by("A")
    cluster.hold("A>B")
    cluster.inject("B", "A", wire.TransferRequest(1, 7, "Z"))
    cluster.settle()
    refusal = wire.TransferReply(7, "'Z' is not a member of the cluster", is_in_progress=False)
    assert cluster.messages("A>B", wire.TransferReply) == [refusal]


def test_a_member_that_is_down_is_refused() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    cluster.settle()
    check_refused(cluster, TO["C"], "-ERR C is down or unreachable")


def test_a_frozen_member_is_refused() -> None:
    cluster = led_by("A")
    cluster.hold("C")
    cluster.run(600)
    check_refused(cluster, TO["C"], "-ERR C is down or unreachable")


def test_a_member_that_lags_by_more_than_the_window_is_refused() -> None:
    cluster = led_by("A", catch_up_window_bytes=65536)
    cluster.stop_disk("C")
    assert cluster.client("A").ask([b"SET", b"k", bytes(70_000)]) == b"OK"
    check_refused(cluster, TO["C"], "-ERR C is lagging behind the leader")


@pytest.mark.parametrize("stalled_ms", [600, 1200])
def test_a_member_with_a_stalled_disk_is_refused_until_it_recovers(stalled_ms: int) -> None:
    cluster = led_by("A")
    cluster.stop_disk("C")
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.run(stalled_ms)
    check_refused(cluster, TO["C"], "-ERR C is lagging behind the leader")
    cluster.start_disk("C")
    cluster.settle()
    assert cluster.client("A").ask(TO["C"]) == b"OK"
    assert cluster.leaders == ["C"]


def test_a_non_voter_is_refused() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    cluster.wipe("C")
    cluster.hold("B-C")  # C cannot become a voter without a reply from B.
    cluster.start("C")
    cluster.run(300)
    check_refused(cluster, TO["C"], "-ERR C is a non-voter")


def test_a_member_that_is_shutting_down_is_refused_until_it_restarts() -> None:
    cluster = led_by("A")
    cluster.hosts["C"].post(ev.SHUTDOWN)
    cluster.settle()
    check_refused(cluster, TO["C"], "-ERR C is shutting down")
    cluster.crash("C")
    cluster.start("C")
    cluster.run(200)
    assert cluster.client("A").ask(TO["C"]) == b"OK"
    assert cluster.leaders == ["C"]


def test_a_leader_that_shuts_down_avoids_a_successor_that_does_too() -> None:
    cluster = led_by("A")
    for node in "BA":
        cluster.hosts[node].post(ev.SHUTDOWN)
        cluster.settle()
    assert cluster.leaders == ["C"]


def fill(cluster: Cluster, node: str) -> None:
    cluster.fill_disk(node)
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.run(200)


def test_a_member_with_a_full_disk_is_refused() -> None:
    cluster = led_by("A")
    fill(cluster, "C")
    check_refused(cluster, TO["C"], "-ERR C has a full disk")


def test_without_a_fit_follower_the_error_names_each_cause() -> None:
    cluster = led_by("A")
    fill(cluster, "C")
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.settle()
    check_refused(cluster, SENTINEL, "-NOGOODSLAVE B is shutting down; C has a full disk", nodes="AC")


def test_a_single_node_refuses() -> None:
    cluster = Cluster("A")
    cluster.run(100)
    check_refused(cluster, "FAILOVER", "-ERR A is the only member of the cluster", nodes="A")
    check_refused(cluster, SENTINEL, "-NOGOODSLAVE A is the only member of the cluster", nodes="A")


def test_a_leader_that_has_just_lost_its_quorum_refuses() -> None:
    cluster = led_by("A", "ABCDE")
    cluster.crash("C", "D", "E")
    cluster.settle()
    for node in "AB":
        assert cluster.client(node).ask(TO["B"]).startswith("-ERR there is no quorum: C is down or unreachable; D is")
    assert cluster.leaders == ["A"]


def test_a_node_without_a_quorum_refuses() -> None:
    cluster = led_by("A")
    cluster.crash("A", "C")
    cluster.settle()
    assert cluster.client("B").ask(SENTINEL) == "-NOGOODSLAVE B cannot reach the leader A"
    cluster.run(3000)
    assert cluster.client("B").ask(SENTINEL).startswith("-NOGOODSLAVE there is no leader: B cannot reach A, C")


def test_an_election_counts_as_a_failover_in_progress() -> None:
    assert Cluster().client("B").ask(SENTINEL).startswith("-INPROG there is no leader: B is waiting for an election")


def test_a_second_request_is_refused_until_the_first_transfer_has_timed_out() -> None:
    cluster = led_by("A")
    cluster.hold("C")
    assert cluster.client("A").ask(TO["C"]) == b"OK"
    writer = cluster.client("B").send("INCR n")
    reason = "a leadership transfer to C is already in progress"
    for node in "AB":
        assert cluster.client(node).ask(SENTINEL) == f"-INPROG {reason}"
        assert cluster.client(node).ask(TO["A"]) == f"-ERR {reason}"
    cluster.run(1200)
    assert (cluster.leaders, writer.take()) == (["A"], [1])
    assert cluster.client("A").ask(TO["B"]) == b"OK"
    assert cluster.leaders == ["B"]


def test_a_transfer_is_abandoned_at_once_if_the_target_fails_while_it_catches_up() -> None:
    cluster = led_by("A")
    cluster.stop_disk("C")
    assert cluster.client("A").ask("SET k v") == b"OK"
    assert cluster.client("A").ask(TO["C"]) == b"OK"
    cluster.hold("A>C")
    cluster.hosts["C"].post(ev.SHUTDOWN)
    cluster.settle()
    cluster.start_disk("C")
    assert cluster.client("A").ask("INCR n") == 1
    assert not cluster.messages("A>C", m.TimeoutNow)


def test_a_follower_reports_a_leader_that_does_not_reply() -> None:
    cluster = led_by("A")
    cluster.hold("B>A")
    client, gone = cluster.client("B").send("FAILOVER", "PING"), cluster.client("B").send("FAILOVER")
    cluster.settle()
    gone.close()
    cluster.run(1100)
    assert client.take() == ["-ERR the leader A did not reply; the transfer may or may not have started", b"PONG"]


def test_no_new_message_is_sent_to_a_leader_of_release_0_2_0() -> None:
    cluster = led_by("A")
    cluster["B"].peers.links.dialed["A", wire.CONTROL].info = PeerInfo.parse([])  # That release's handshake.
    error = "-ERR the leader A runs release 0.2.0 or earlier, which transfers leadership only on SIGTERM"
    check_refused(cluster, "FAILOVER", error, nodes="B")
    cluster.hold("B")
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.settle()
    assert (cluster.messages("B>A"), cluster.messages("B>C")) == ([], [wire.ShuttingDown()])
