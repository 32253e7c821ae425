"""Tests that every request gets a reply by its timeout, and that a command reported as "not applied" never is."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node.peers.wire import Forward
from tests.support.small_cluster import Cluster, led_by

REFUSED = "-CLUSTERDOWN no leader accepted the request before it timed out; the command was not applied"
UNKNOWN = "-UNKNOWN the command may or may not have been applied: the leader was lost or the request timed out"


@pytest.mark.parametrize("request_", ["SET k 1", "GET k", "KEYS *", "WAIT 1 0", "DBSIZE"])
def test_command_without_a_leader_is_refused_at_its_timeout(request_: str) -> None:
    cluster = Cluster("ABC", down="BC")
    client = cluster.client("A").send(request_)
    cluster.run(3950)
    assert client.replies == []
    cluster.run(100)
    assert client.take() == [REFUSED]


@pytest.mark.parametrize(
    ("request_", "reply"),
    [("PING", b"PONG"), ("ECHO x", b"x"), ("GET", None), ("nonsense", None), ("INFO raft", None), ("CLIENT ID", None)],
)
def test_session_commands_need_no_leader(request_: str, reply: object) -> None:
    cluster = Cluster("ABC", down="BC")
    answer = cluster.client("A").ask(request_)
    assert reply in (None, answer)
    assert not str(answer).startswith("-CLUSTERDOWN")


def test_request_timeout_is_configurable() -> None:
    cluster = Cluster("ABC", down="BC", request_timeout_ms=300)
    client = cluster.client("A").send("SET k 1")
    cluster.run(290)
    assert client.replies == []
    cluster.run(70)
    assert client.take() == [REFUSED]


def test_whole_pipeline_times_out_together() -> None:
    """The pipeline alternates between kinds of command. None of them may start after the timeout."""
    cluster = led_by("A")
    cluster.hold("B>A")
    client = cluster.client("B").send(*["SET k 1", "GET k", "KEYS *", "PING"] * 25)
    cluster.run(4100)
    replies = client.take()
    assert len(replies) == 100
    assert replies[0] == UNKNOWN  # This write was forwarded, together with the GET after it.
    assert set(replies[1:3]) == {REFUSED}
    assert {reply for reply in replies[3:] if reply != b"PONG"} == {REFUSED}
    assert sum(len(f.requests) for f in cluster.messages("B>A", Forward)) == 1


def test_leader_does_not_execute_a_timed_out_command() -> None:
    cluster = led_by("A", uncommitted_bytes_max=1)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("A").send("SET k 1", "SET k 2", "SET k 3")
    cluster.run(4049)
    cluster.now_ms += 1
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert client.take() == [REFUSED] * 3
    assert cluster.client("A").ask("EXISTS k") == 0


def test_write_in_the_open_batch_times_out_with_an_unknown_outcome() -> None:
    """The batch may still be logged and committed."""
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    first = cluster.client("A").send("SET a 1")
    cluster.settle()
    in_open_batch = cluster.client("A").send("SET b 1")
    whole = cluster.client("A").send("DBSIZE")
    cluster.run(4100)
    assert cluster.leaders == ["A"]
    assert (first.take(), in_open_batch.take()) == ([UNKNOWN], [UNKNOWN])
    assert whole.take() == [REFUSED]
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert first.replies == in_open_batch.replies == []
    assert first.ask("MGET a b") == [b"1", b"1"]


def test_an_unconfirmed_read_is_refused() -> None:
    cluster = led_by("A", election_timeout_ms=8000, election_timeout_max_ms=9000)
    cluster.hold("A>B A>C")
    reads = [cluster.client("A").send("GET k"), cluster.client("A").send("DBSIZE"), cluster.client("B").send("GET k")]
    cluster.run(4100)
    assert [read.take() for read in reads] == [[REFUSED]] * 3


def test_reads_that_share_a_confirmation_time_out_individually() -> None:
    """The oldest read that waits for the next confirmation times out. The later ones still succeed."""
    cluster = led_by("A", election_timeout_ms=8000, election_timeout_max_ms=9000)
    cluster.client("A").ask("SET k 1")
    cluster.hold("A>B A>C")
    reads = []
    for wait_ms in (10, 3000, 1100, 0):  # The first read has its own confirmation.
        reads.append(cluster.client("A").send("GET k"))
        cluster.run(wait_ms)
    assert [read.take() for read in reads[:2]] == [[REFUSED]] * 2
    assert [read.replies for read in reads[2:]] == [[], []]
    cluster.release("A>B A>C")
    cluster.run(100)
    assert [read.take() for read in reads[2:]] == [[b"1"]] * 2


def test_unconfirmed_reads_are_retried_after_a_leader_change() -> None:
    """A confirmation under the new leader may have the same number as one under the old leader."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.hold("A")
    reads = [cluster.client("A").send("GET k")]
    cluster.settle()
    reads += [cluster.client("A").send("GET k") for _ in range(3)]
    cluster.run(2000)
    assert cluster.leaders != ["A"]
    cluster.heal()
    cluster.run(1000)
    reads += [cluster.client("A").send("GET k") for _ in range(3)]
    cluster.run(100)
    assert [read.take() for read in reads] == [[b"1"]] * 7


def test_a_read_before_a_logged_write_keeps_its_own_deadline_when_leadership_is_lost() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("GET k")
    cluster.run(900)
    client.send("SET k 1")
    cluster.run(3150)
    assert cluster.leaders != ["A"]
    assert client.take() == [REFUSED]
    cluster.run(900)
    assert client.take() == [UNKNOWN]


def test_forwarded_write_times_out_as_unknown_and_its_late_reply_is_dropped() -> None:
    cluster = led_by("A", election_timeout_ms=8000, election_timeout_max_ms=9000)
    cluster.hold("A>B")
    client = cluster.client("B").send("INCR n", "GET n")
    cluster.run(4100)
    assert client.take() == [UNKNOWN, REFUSED]
    cluster.release("A>B")
    cluster.run(100)
    assert client.replies == []
    assert client.ask("INCR n") == 2


def test_leader_honors_the_timeout_of_a_forwarded_request() -> None:
    """The leader must not execute a request that has timed out on the follower."""
    cluster = led_by("A", uncommitted_bytes_max=1, election_timeout_ms=8000, election_timeout_max_ms=9000)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("B").send("SET k 1")
    cluster.run(3000)
    assert len(cluster["A"].sessions.waiting) == 1
    cluster.run(1100)
    assert len(client.take()) == 1
    assert len(cluster["A"].sessions.waiting) == 0
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert cluster["A"].raft.index.last_seq == 2


def test_connection_stays_usable_after_a_timeout() -> None:
    cluster = led_by("A")
    cluster.hold("B")
    client = cluster.client("B").send("INCR n")
    cluster.run(4100)
    assert client.take() == [UNKNOWN]
    cluster.heal()
    cluster.run(1500)
    assert not client.is_closed
    assert client.ask("ECHO here") == b"here"


def test_timeout_error_reports_a_shutdown() -> None:
    cluster = Cluster("ABC", down="BC")
    client = cluster.client("A").send("SET k 1")
    cluster.settle()
    cluster.hosts["A"].post(ev.SHUTDOWN)
    cluster.run(4100)
    assert client.take() == ["-CLUSTERDOWN this node is shutting down; the command was not applied"]
    assert cluster["A"].is_drained


def test_shutdown_transfers_leadership_and_answers_pending_requests() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("INCR n")
    cluster.settle()
    cluster.hosts["A"].post(ev.SHUTDOWN)
    cluster.settle()
    assert not cluster["A"].is_drained
    cluster.start_disk("B", "C")
    cluster.run(10)
    assert client.take() == [1]
    assert cluster.leaders in (["B"], ["C"])
    assert not cluster["A"].is_drained  # A must still refuse requests from members that do not know the new leader.
    cluster.run(200)
    assert cluster["A"].is_drained


# Backpressure from uncommitted writes


def test_uncommitted_limit_delays_only_writes() -> None:
    cluster = led_by("A", uncommitted_bytes_max=1000)
    cluster.client("A").ask("SET k 1")
    cluster.stop_disk("B", "C")
    big = cluster.client("A").send([b"SET", b"big", b"x" * 2000])
    cluster.settle()
    write = cluster.client("A").send("SET k 2")
    cluster.settle()
    assert write.replies == []
    other = cluster.client("A")
    assert other.ask("PING") == b"PONG"
    assert other.ask("GET k") == b"1"
    assert other.ask("HELLO 2")[:2] == [b"server", b"redis"]
    assert b"role:leader" in other.ask("INFO raft")
    mixed = cluster.client("A").send("GET k", "PING", "SET k 3", "PING")
    cluster.settle()
    assert mixed.take() == [b"1", b"PONG"]
    cluster.start_disk("B", "C")
    cluster.settle()  # The writes resume without waiting for a timer.
    assert (big.take(), write.take(), mixed.take()) == ([b"OK"], [b"OK"], [b"OK", b"PONG"])


def test_unknown_command_after_large_replies_is_answered_under_backpressure() -> None:
    """The reads reach the reply limit of a turn, so the next turn starts at the unknown command."""
    cluster = led_by("A", uncommitted_bytes_max=1000)
    cluster.client("A").ask([b"SET", b"large", b"x" * 600_000])
    cluster.stop_disk("B", "C")
    cluster.client("A").send([b"SET", b"big", b"x" * 2000])
    cluster.settle()
    client = cluster.client("A").send("GET large", "GET large", "NOSUCH", "PING")
    cluster.settle()
    replies = client.take()
    assert [len(value) for value in replies[:2]] == [600_000, 600_000]
    assert replies[2].startswith("-ERR unknown command 'NOSUCH'")
    assert replies[3:] == [b"PONG"]


def test_write_that_times_out_under_backpressure_is_not_applied() -> None:
    cluster = led_by("A", uncommitted_bytes_max=1000)
    cluster.stop_disk("B", "C")
    big = cluster.client("A").send([b"SET", b"big", b"x" * 2000])
    cluster.settle()
    write = cluster.client("A").send("SET k 2", "PING")
    cluster.run(4100)
    assert big.take() == [UNKNOWN]
    assert write.take() == [REFUSED, b"PONG"]
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert write.ask("EXISTS big k") == 1


def test_shutdown_closes_a_connection_after_its_last_reply() -> None:
    """A pipelining client stays connected, because more of its requests may be in flight."""
    cluster = led_by("A")
    idle, asks, pipelines = (cluster.client("A") for _ in range(3))
    cluster.settle()
    cluster.stop_disk("B", "C")
    asks.send("INCR n")
    pipelines.send("INCR m", "INCR m")
    cluster.settle()
    cluster.hosts["A"].post(ev.SHUTDOWN)
    pipelines.send("INCR m")
    cluster.settle()
    assert not asks.is_closed
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert (asks.take(), pipelines.take()) == ([1], [1, 2, 3])
    assert (idle.is_closed, asks.is_closed, pipelines.is_closed) == (False, True, False)
    assert not cluster["A"].is_drained
    cluster.run(300)
    assert cluster["A"].is_drained


def test_follower_shutdown_waits_for_requests_in_flight() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    cluster.settle()
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.settle()
    assert not cluster["B"].is_drained
    assert client.ask("INCR n") == 1
    assert client.is_closed
    assert cluster["B"].is_drained


def test_pipelining_client_does_not_prevent_shutdown() -> None:
    cluster = led_by("A")
    host = cluster.hosts["A"]
    client = cluster.client("A")
    cluster.settle()
    cluster.stop_disk("B", "C")
    client.send("INCR n", "INCR n")
    cluster.settle()
    host.post(ev.SHUTDOWN)
    cluster.run(250)  # The node stops reading from the client while its replies are still pending.
    assert host.up.sessions.clients[client.id].input.is_paused
    cluster.start_disk("B", "C")
    cluster.run(300)
    assert client.take() == [1, 2]
    assert host.up.is_drained
    assert host.up.sessions.clients[client.id].input.is_paused


def test_client_reply_skip_also_suppresses_a_timeout_error() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("CLIENT REPLY SKIP", "SET k 1", "PING")
    cluster.run(4100)
    assert client.take() == [b"PONG"]
