"""Tests that a leader's replies wait for the commit of the data they depend on, or for a later quorum confirmation."""

from __future__ import annotations

from collections.abc import Iterator
from signal import ITIMER_VIRTUAL, SIGVTALRM, setitimer, signal
from unittest.mock import ANY

import pytest

from kvnode.node.service.batches import LINGER_MS
from kvnode.raft import messages as m
from tests.support.small_cluster import Cluster, led_by


def test_write_is_acknowledged_once_it_is_durable_on_a_quorum() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("SET k 1")
    cluster.settle()
    assert cluster["A"].raft.durable_seq == 2
    assert client.replies == []
    cluster.start_disk("C")
    cluster.settle()
    assert client.take() == [b"OK"]


def test_the_leaders_own_disk_is_not_needed_for_a_majority() -> None:
    cluster = led_by("A")
    cluster.stop_disk("A")
    assert cluster.client("A").ask("SET k 1") == b"OK"
    assert cluster["A"].raft.durable_seq == 1


@pytest.mark.parametrize("is_pipeline", [False, True], ids=["one by one", "in a pipeline"])
def test_arity_is_checked_for_each_repetition_of_a_command(is_pipeline: bool) -> None:
    commands = ("SET k 1", "SET k", "SET k 2", "GET k", "GET", "GET k k", "GET k")
    cluster = led_by("A")
    client = cluster.client("A")
    for pending in [commands] if is_pipeline else [(command,) for command in commands]:
        client.send(*pending)
        cluster.settle()
    set_, get = (f"-ERR wrong number of arguments for '{name}' command" for name in ("set", "get"))
    assert client.take() == [b"OK", set_, b"OK", b"2", get, get, b"2"]


def test_single_node_acknowledges_a_write_once_it_is_durable() -> None:
    cluster = led_by("A", "A")
    cluster.stop_disk("A")
    client = cluster.client("A").send("SET k 1")
    cluster.run(100)
    assert client.replies == []
    cluster.start_disk("A")
    cluster.settle()
    assert client.take() == [b"OK"]


def test_increments_that_are_not_committed_build_on_each_other() -> None:
    cluster = led_by("A")
    cluster.hold("A>B A>C")
    first = cluster.client("A").send("INCR n", "INCR n")
    cluster.settle()
    second = cluster.client("A").send("INCR n")
    cluster.settle()
    third = cluster.client("A").send("SET n x NX", "GET n", "DEL n", "INCR n")
    cluster.settle()
    assert (first.replies, second.replies, third.replies) == ([], [], [])
    cluster.release("A>B A>C")
    cluster.settle()
    assert (first.take(), second.take(), third.take()) == ([1, 2], [3], [None, b"3", 1, 1])


def test_uncommitted_flush_is_visible_to_later_commands() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("SET n 5")
    cluster.hold("A>B A>C")
    client.send("FLUSHALL")
    cluster.settle()
    client.send("INCR n", "EXISTS n")
    cluster.release("A>B A>C")
    cluster.settle()
    assert client.take() == [b"OK", 1, 1]


def test_read_of_uncommitted_data_waits_for_the_commit() -> None:
    """Heartbeats confirm the leader, but the record with the value could still be truncated."""
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 1")
    cluster.settle()
    in_record = cluster.client("A").send("GET k")
    cluster.client("A").send("SET open 1")
    cluster.settle()
    in_open_batch = cluster.client("A").send("GET open")
    failed = cluster.client("A").send("SET k 2 NX")
    elsewhere = cluster.client("A").send("GET other")
    cluster.settle()
    assert (in_record.replies, in_open_batch.replies, failed.replies) == ([], [], [])
    assert elsewhere.take() == [None]
    cluster.start_disk("B", "C")
    cluster.run(LINGER_MS)  # The open batch waits for more writes from the clients of the previous record.
    assert (in_record.take(), in_open_batch.take(), failed.take()) == ([b"1"], [b"1"], [None])


def test_a_failed_update_is_not_logged_and_waits_for_the_deletion_that_it_saw() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("SET k 1")
    cluster.stop_disk("B", "C")
    client.send("DEL k")
    cluster.settle()
    other = cluster.client("A").send("UPD k 2")
    cluster.settle()
    assert other.replies == []
    cluster.start_disk("B", "C")
    cluster.settle()
    assert other.take() == ["-ERR no such key"]
    assert cluster.log("A") == [("IDENTITY", ANY, ANY), ("SET", b"k", b"1"), ("DEL", b"k")]


def test_read_needs_a_quorum_confirmation_that_starts_after_it() -> None:
    cluster = led_by("A")
    cluster.hold("B>A C>A")
    early = cluster.client("A").send("GET k")
    cluster.settle()
    assert early.replies == []
    assert cluster.messages("B>A", m.HeartbeatReply)
    cluster.hold("A>B A>C")  # Delay the heartbeats that would confirm the next read.
    late = cluster.client("A").send("GET k")
    cluster.settle()
    cluster.release("B>A C>A")
    cluster.settle()
    assert early.take() == [None]
    assert late.replies == []
    cluster.release("A>B A>C")
    cluster.settle()
    assert late.take() == [None]


def deposed() -> Cluster:
    """Return a cluster in which A still acts as the leader of term 1, although B has replaced it."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k old")
    cluster.hold("A")
    cluster.elect("B")
    assert cluster.client("B").ask("SET k new") == b"OK"
    assert cluster.leaders == ["A", "B"]
    return cluster


def test_a_deposed_leader_answers_no_read() -> None:
    cluster = deposed()
    single, whole, failed = (cluster.client("A").send(text) for text in ("GET k", "KEYS *", "UPD missing 1"))
    cluster.run(3900)
    assert (single.replies, whole.replies, failed.replies) == ([], [], [])
    cluster.run(200)
    for client in (single, whole):
        (reply,) = client.take()
        assert reply.startswith("-CLUSTERDOWN")
        assert reply.endswith("the command was not applied")


def test_requests_to_a_deposed_leader_are_retried_on_the_new_one() -> None:
    cluster = deposed()
    client = cluster.client("A").send("GET k", "UPD missing 1", "DBSIZE")
    cluster.settle()
    cluster.heal()
    cluster.run(200)
    assert client.take() == [b"new", "-ERR no such key", 1]


def test_deposed_leader_causes_no_stale_follower_read() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k old")
    cluster.hold("A>B B>A")
    cluster.hold("C>A")
    reader = cluster.client("C").send("GET k")
    cluster.settle()
    assert cluster.messages("C>A", m.ReadIndexRequest)
    cluster.campaign("B")
    cluster.hold("B>C C>B")
    cluster.release("C>A")
    cluster.lose("B>A")
    cluster.settle()  # A either answers C's ReadIndex request as the leader, or receives it with a stale term.
    cluster.release("B>C C>B")
    cluster.settle()
    writer = cluster.client("B").send("SET k new")
    cluster.settle()
    assert writer.take() == [b"OK"]
    late = cluster.client("C").send("GET k")
    cluster.settle()
    assert late.take() == [b"new"]
    assert reader.take() in ([b"old"], [b"new"])


def test_keyspace_reads_wait_for_earlier_writes_to_commit() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET logged 1")
    cluster.settle()
    cluster.client("A").send("SET evaluated 1")
    cluster.settle()
    counter, lister = cluster.client("A").send("DBSIZE"), cluster.client("A").send("KEYS *", "PING")
    cluster.settle()
    assert (counter.replies, lister.replies) == ([], [])
    cluster.start_disk("B", "C")
    cluster.settle()
    assert counter.take() == [2]
    keys, pong = lister.take()
    assert sorted(keys) == [b"evaluated", b"logged"]
    assert pong == b"PONG"


def test_replies_keep_the_order_of_requests() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("SET a 1", "GET none", "PING", "DBSIZE", "nonsense", "GET", "GET a")
    cluster.settle()
    assert client.replies == []
    cluster.start_disk("B", "C")
    cluster.settle()
    *first, unknown, arity, last = client.take()
    assert first == [b"OK", None, b"PONG", 1]
    assert unknown.startswith("-ERR unknown command")
    assert arity.startswith("-ERR wrong number")
    assert last == b"1"


def test_single_node_elects_itself_and_serves_requests() -> None:
    cluster = Cluster("A")
    cluster.run(10)
    client = cluster.client("A")
    assert client.ask("INCR n") == 1
    assert client.ask("GET n") == b"1"
    assert client.ask("DBSIZE") == 1


def test_single_node_with_a_slow_disk_keeps_its_term() -> None:
    cluster = Cluster("A")
    cluster.stop_disk("A")
    cluster.run(400)
    term = cluster["A"].raft.term
    cluster.start_disk("A")
    cluster.run(10)
    assert cluster.leaders == ["A"]
    assert cluster["A"].raft.term == term == 1


@pytest.fixture
def no_endless_turn() -> Iterator[None]:
    """Fail the test after 5 seconds of CPU time. It normally takes milliseconds."""

    def fail(*_: object) -> None:
        raise AssertionError("a turn does not end")

    signal(SIGVTALRM, fail)
    setitimer(ITIMER_VIRTUAL, 5)
    yield
    setitimer(ITIMER_VIRTUAL, 0)


@pytest.mark.usefixtures("no_endless_turn")
@pytest.mark.parametrize(
    ("known", "unknown"),
    [
        ("CLIENT ID", "CLIENT BOGUS"),
        ("CONFIG GET x", "CONFIG BOGUS x"),
        ("MEMORY USAGE x", "MEMORY BOGUS x"),
        ("PING", "PONG"),
    ],
)
def test_unknown_command_that_resembles_the_previous_one_is_refused(known: str, unknown: str) -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask(known)
    assert client.ask(unknown).startswith("-ERR unknown ")
    client.send(known, unknown, "SET k v", unknown, "GET k")
    cluster.settle()
    _, refusal, set_, again, value = client.take()
    assert (refusal, set_, value) == (again, b"OK", b"v")


def test_error_that_depends_on_data_waits_for_quorum_confirmation() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("SET k v")
    cluster.hold("A>B A>C")
    client.send("HGET k field")
    cluster.settle()
    assert client.take() == []
    cluster.release("A>B A>C")
    cluster.settle()
    assert client.take()[0].startswith("-WRONGTYPE")
