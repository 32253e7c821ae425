"""Safety tests: a loss of leadership never causes a reply from uncommitted data, a repeated command or reordering."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from unittest.mock import ANY

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.forms import size
from tests.support.small_cluster import Client, Cluster, led_by


def test_write_that_the_new_leader_commits_is_acknowledged_once() -> None:
    cluster = led_by("A")
    cluster.hold("B>A C>A")
    client = cluster.client("A").send("INCR n")
    cluster.settle()
    cluster.elect("B")
    assert client.replies == []
    cluster.release("B>A C>A")
    cluster.settle()
    assert client.take() == [1]
    assert cluster.log("B").count(("SET", b"n", b"1")) == 1


def test_truncated_write_is_retried_after_a_newer_term_commits() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("INCR n")
    cluster.settle()
    cluster.elect("B")
    cluster.client("B").ask("SET n 10")
    cluster.lose("A")
    cluster.heal()
    cluster.run(200)
    assert client.take() == [11]
    assert ("SET", b"n", b"1") not in cluster.log("A")


def test_truncated_write_stays_pending_until_a_newer_term_commits() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("INCR n")
    cluster.settle()
    cluster.hold("C>B")
    cluster.campaign("B")
    cluster.settle()
    cluster.stop_disk("B", "C")  # Only A will store B's records.
    cluster.release("C>B")
    cluster.settle()
    cluster.lose("A")
    cluster.release("A-B")
    cluster.run(150)
    assert cluster.log("A") == [("IDENTITY", ANY, ANY), ("NOOP",)]
    cluster.run(100)
    assert len(cluster["B"].sessions.waiting) == 0  # Nothing has been forwarded.
    assert client.replies == []
    cluster.start_disk("B", "C")
    cluster.heal()
    cluster.run(100)
    assert client.take() == [1]


def test_truncated_write_that_a_later_leader_restores_is_applied_once() -> None:
    """B truncates A's records. C still has them, is elected, commits them and sends them to A in two parts.

    After the first part, A knows of a commit, but not of one in a newer term.
    """
    cluster = led_by("A", "ABCDE", batch_bytes_max=1000)
    cluster.hold("A-B A-D A-E C>A")
    cluster.client("A").send([b"SET", b"large", bytes(300_000)])
    cluster.settle()
    client = cluster.client("A").send("INCR n")
    cluster.client("A").send([b"SET", b"pad", bytes(973), b"GET"])  # This closes the batch with the INCR.
    cluster.settle()
    cluster.hold("D>B E>B C")
    cluster.campaign("B")
    cluster.settle()
    cluster.hold("B>D B>E")
    cluster.release("D>B E>B B>A")
    cluster.settle()
    assert [cluster[id].raft.index.last_seq for id in "ABCDE"] == [2, 2, 3, 1, 1]
    assert cluster["A"].raft.commit_seq == 1
    cluster.crash("B")
    cluster.release("C-D C-E")
    cluster.campaign("C")  # C loses term 2, in which the others have voted for B.
    cluster.elect("C")
    cluster.run(10)
    assert cluster["C"].raft.commit_seq == 4
    cluster.heal()
    cluster.run(300)
    assert cluster.log("C").count(("SET", b"n", b"1")) == 1
    assert client.take() == [1]
    assert cluster.local("C", "n") == b"1"


def test_truncated_writes_are_invisible_after_reelection() -> None:
    """The new log may be shorter than the truncated one. The old values must not reappear under their old seqs."""
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("SET k lost", "SET l lost", "SET m lost", "SET n lost")
    cluster.settle()
    client.close()  # This prevents a retry.
    cluster.elect("B")
    cluster.lose("A")
    cluster.heal()
    cluster.run(100)
    cluster.elect("A")
    cluster.run(10)
    assert cluster["A"].raft.index.last_seq == 3
    assert cluster.client("A").ask("MGET k l m n") == [None] * 4
    assert cluster.client("A").ask("SET n kept NX") == b"OK"


def test_timeout_gives_unknown_for_logged_writes_and_clusterdown_for_the_rest() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    logged = cluster.client("A").send("INCR n", "GET k")
    cluster.settle()
    only_evaluated = cluster.client("A").send("INCR m")
    read = cluster.client("A").send("GET k")
    cluster.run(3950)
    assert (logged.replies, only_evaluated.replies, read.replies) == ([], [], [])
    cluster.run(150)
    write, read_behind_it = logged.take()
    assert write.startswith("-UNKNOWN the command may or may not have been applied")
    assert read_behind_it.startswith("-CLUSTERDOWN")
    for client in (only_evaluated, read):
        (reply,) = client.take()
        assert reply == "-CLUSTERDOWN no leader accepted the request before it timed out; the command was not applied"


def test_unlogged_write_is_requeued_immediately() -> None:
    """The unlogged write does not wait for the outcome of the logged one."""
    cluster = led_by("A")
    cluster.stop_disk("A", "B", "C")
    logged = cluster.client("A").send("INCR n")
    cluster.settle()
    only_evaluated = cluster.client("A").send("INCR m")
    cluster.settle()
    cluster.hold("B>A C>A")
    cluster.run(1500)
    assert cluster.leaders == []
    assert len(cluster["A"].sessions.waiting) == 1
    cluster.start_disk("A", "B", "C")
    cluster.heal()
    cluster.run(1500)
    assert (logged.take(), only_evaluated.take()) == ([1], [1])


def test_write_of_a_disconnected_client_is_not_retried() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("INCR n")
    cluster.settle()
    client.close()
    cluster.elect("B")
    cluster.lose("A")
    cluster.heal()
    cluster.run(200)
    assert cluster.log("B") == [("IDENTITY", ANY, ANY), ("NOOP",)]


# Pipelines of a single client. After any leader change, the replies must be those of running each command once, in
# order.

PIPELINES: list[list[Sequence[str]]] = [
    [["SET a 1"], ["SET b 2", "DBSIZE", "INCR b"]],  # A confirmed keyspace read waits for the open batch.
    [["SET a 1"], ["SET b 2", "PING", "INCR b"]],  # A session command follows the open batch.
    [["SET a 1"], ["SET b 2"], ["GET"], ["nonsense"], ["INCR b"]],  # The errors do not depend on any data.
    [["GET a", "SET a 1"], ["GET a", "GET b"], ["INCR a"]],  # A logged write follows an unconfirmed read.
    [["GET a"], ["SET a 1"]],
    [["INCR a"], ["GET b"], ["INCR a"], ["GET b"], ["INCR a"]],
    [["INCR a"], ["KEYS *"], ["INCR a"]],
    [["SET a 1"], ["UPD b 1", "SET a 2 NX"], ["ECHO x", "DEL a"], ["EXISTS a"]],
    [["INCR a", "FLUSHALL"], ["INCR a", "DBSIZE"], ["INCR a"]],
    [["INCR a"], ["GET b"], ["APPEND a x", "APPEND a y"], ["PING"], ["APPEND a z"]],
    [["PING", "SET a 1", "PING"], ["PING", "GET a", "PING"], ["PING"]],
]


def model(pipeline: list[Sequence[str]]) -> list[Any]:
    """Return the replies of a single node without faults."""
    cluster = Cluster("A")
    cluster.run(10)
    client = cluster.client("A")
    return [client.ask(request) for pending in pipeline for request in pending]


def send(cluster: Cluster, pipeline: list[Sequence[str]]) -> Client:
    client = cluster.client("A")
    for pending in pipeline:
        client.send(*pending)
        cluster.settle()
    return client


def failover_keeping_records(cluster: Cluster) -> None:
    cluster.hold("B>A C>A")
    cluster.start_disk("A", "B", "C")
    cluster.settle()
    cluster.elect("B")
    cluster.heal()


def failover_losing_records(cluster: Cluster) -> None:
    cluster.crash("B", "C")  # Their disks were stopped, so they lose the records.
    cluster.hold("A")
    cluster.start("B", "C")
    cluster.start_disk("A")
    cluster.elect("B")
    cluster.lose("A")
    cluster.heal()


def reelection(cluster: Cluster) -> None:
    cluster.hold("B>A C>A")
    cluster.run(1100)
    assert cluster.leaders == []
    cluster.start_disk("A", "B", "C")
    cluster.heal()
    cluster.elect("A")


LEADER_CHANGES = [failover_keeping_records, failover_losing_records, reelection]


@pytest.mark.parametrize("batch_bytes_max", size([1], [1, 1 << 20]))
@pytest.mark.parametrize("acknowledged", ["rounds", "nothing"])
@pytest.mark.parametrize("change_leader", LEADER_CHANGES)
@pytest.mark.parametrize(
    "pipeline", PIPELINES, ids=lambda pipeline: "; ".join(", ".join(pending) for pending in pipeline)
)
def test_pipeline_runs_once_and_in_order_across_a_leader_change(
    pipeline: list[Sequence[str]], change_leader: Any, acknowledged: str, batch_bytes_max: int
) -> None:
    cluster = led_by("A", batch_bytes_max=batch_bytes_max)
    cluster.stop_disk("B", "C")
    if acknowledged == "nothing":
        cluster.hold("B>A C>A")
    client = send(cluster, pipeline)
    change_leader(cluster)
    cluster.run(1500)
    assert _normalized(client.take()) == _normalized(model(pipeline))


@pytest.mark.parametrize(
    "pipeline", PIPELINES, ids=lambda pipeline: "; ".join(", ".join(pending) for pending in pipeline)
)
def test_pipeline_without_a_quorum_gets_one_reply_per_request(pipeline: list[Sequence[str]]) -> None:
    """Commands that need no leader get their usual replies, and reads never get -UNKNOWN."""
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = send(cluster, pipeline)
    cluster.hold("A")
    cluster.run(4200)
    requests = [request for pending in pipeline for request in pending]
    replies = client.take()
    assert len(replies) == len(requests)
    for request, reply in zip(requests, replies, strict=True):
        word = request.split()[0]
        if word in ("PING", "ECHO"):
            assert isinstance(reply, bytes)
        elif request in ("GET", "nonsense"):
            assert reply.startswith("-ERR")
        elif word in ("GET", "DBSIZE", "KEYS", "EXISTS"):
            assert not str(reply).startswith("-UNKNOWN")


MODES: list[list[Sequence[str]]] = [
    [["INCR a"], ["INCR a", "CLIENT REPLY SKIP", "INCR a", "INCR a"]],
    [["INCR a"], ["CLIENT REPLY SKIP", "INCR a", "INCR a"]],
    [["INCR a"], ["CLIENT REPLY OFF", "INCR a", "CLIENT REPLY ON", "INCR a"]],
    [["INCR a"], ["GET a", "INCR a"], ["READONLY", "PING"]],
    [["INCR a"], ["INCR a", "GET none"], ["HELLO 3", "PING"]],
    [["INCR a"], ["INCR a", "GET none"], ["CLIENT REPLYSEQ ON"]],
    [["INCR a"], ["CLIENT SETNAME x", "INCR a"], ["CLIENT GETNAME", "RESET", "CLIENT GETNAME"]],
]


@pytest.mark.parametrize("acknowledged", ["rounds", "nothing"])
@pytest.mark.parametrize("change_leader", LEADER_CHANGES)
@pytest.mark.parametrize("pipeline", MODES, ids=lambda pipeline: "; ".join(", ".join(pending) for pending in pipeline))
def test_mode_change_does_not_affect_earlier_commands_that_are_retried(
    pipeline: list[Sequence[str]], change_leader: Any, acknowledged: str
) -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    if acknowledged == "nothing":
        cluster.hold("B>A C>A")
    client = send(cluster, pipeline)
    change_leader(cluster)
    cluster.run(1500)
    alone = Cluster("A")
    alone.run(10)
    expected = alone.client("A").send(*(request for pending in pipeline for request in pending))
    alone.settle()
    assert [_shape(reply) for reply in client.take()] == [_shape(reply) for reply in expected.take()]


def _shape(reply: Any) -> Any:
    """Remove the parts of a reply that may differ between runs: the connection ID and the seq."""
    if isinstance(reply, dict):
        return sorted(reply)
    return ["seq", *reply[1:]] if isinstance(reply, list) and isinstance(reply[0], int) else reply


REQUESTS = st.sampled_from(
    ["INCR a", "INCR b", "GET a", "GET b", "SET a 1 NX", "UPD a 7", "DEL b", "DBSIZE", "PING", "FLUSHALL", "nonsense"]
)


@settings(max_examples=size(15, 15, long=60))
@given(
    pipeline=st.lists(st.lists(REQUESTS, min_size=1, max_size=3), min_size=1, max_size=5),
    change_leader=st.sampled_from(LEADER_CHANGES),
    delivers=st.booleans(),
    at=st.integers(0, 3),
    batch_bytes_max=st.sampled_from([1, 1 << 20]),
)
def test_random_pipeline_runs_once_and_in_order_across_a_leader_change(
    pipeline: list[Sequence[str]], change_leader: Any, delivers: bool, at: int, batch_bytes_max: int
) -> None:
    """The disks stop after `at` groups of requests. Tiny batches put many records in flight."""
    cluster = led_by("A", batch_bytes_max=batch_bytes_max)
    client = cluster.client("A")
    for number, pending in enumerate(pipeline):
        if number == at:
            cluster.stop_disk("B", "C")
            if not delivers:
                cluster.hold("B>A C>A")
        client.send(*pending)
        cluster.settle()
    change_leader(cluster)
    cluster.run(1500)
    assert _normalized(client.take()) == _normalized(model(pipeline))


def _normalized(replies: list[Any]) -> list[Any]:
    """Sort list replies, because KEYS returns keys in no particular order."""
    return [sorted(reply) if isinstance(reply, list) else reply for reply in replies]
