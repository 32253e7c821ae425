"""Tests that a follower confirms a read after earlier writes complete, and runs it before forwarding later writes."""

from __future__ import annotations

import pytest

from kvnode.node import applying
from kvnode.node.peers.wire import Forward
from kvnode.raft import messages as m
from tests.support.forms import size
from tests.support.small_cluster import led_by


def test_follower_read_sees_writes_acknowledged_by_any_node() -> None:
    cluster = led_by("A")
    cluster.hold("A>B")
    assert cluster.client("C").ask("SET k 1") == b"OK"
    reader = cluster.client("B").send("GET k", "MGET k none", "DBSIZE")
    cluster.settle()
    assert cluster.local("B", "k") is None
    assert reader.replies == []
    cluster.release("A>B")
    cluster.settle()
    assert reader.take() == [b"1", [b"1", None], 1]


def test_follower_read_waits_for_the_records_up_to_its_read_index() -> None:
    """The ReadIndex reply uses the control channel, and overtakes the records on the data channel."""
    cluster = led_by("A")
    data = cluster.links["A", "B", "data"]
    cluster.hold_link(data)
    cluster.client("A").ask("SET k 1")
    reader = cluster.client("B").send("GET k")
    cluster.settle()
    assert cluster.messages("A>B", m.ReadIndexReply) == []
    assert cluster["B"].services.reads._applying
    assert reader.replies == []
    cluster.release_link(data)
    cluster.run(10)
    assert reader.take() == [b"1"]


def test_follower_read_waits_until_committed_entries_are_applied(monkeypatch: pytest.MonkeyPatch) -> None:
    """B receives four records together, three of them committed, and applies one per turn."""
    monkeypatch.setattr(applying, "ENTRIES_PER_TURN", 1)
    cluster = led_by("A")
    data = cluster.links["A", "B", "data"]
    cluster.hold_link(data)
    for value in "123":
        cluster.client("A").ask(f"SET k {value}")
    reader = cluster.client("B").send("GET k")
    cluster.settle()
    cluster.client("A").ask("SET k 4")
    queue = data.in_flight[cluster.hosts["B"]]
    together = b"".join(queue)
    queue.clear()
    queue.append(together)
    cluster.release_link(data)
    while cluster["B"].raft.commit_seq < 4:
        assert cluster._step()
    assert cluster["B"].applier.applied_seq == 2
    assert reader.replies == []
    cluster.settle()
    assert reader.take() == [b"3"]


def test_read_index_is_requested_after_earlier_writes_complete() -> None:
    cluster = led_by("A")
    cluster.hold("A>B")
    client = cluster.client("B").send("SET k 1", "KEYS *")
    cluster.settle()
    cluster.hold("B>A")
    cluster.run(10)
    assert cluster.messages("B>A", m.ReadIndexRequest) == []
    cluster.release("A>B")
    cluster.settle()
    assert client.take() == [b"OK"]
    assert len(cluster.messages("B>A", m.ReadIndexRequest)) == 1
    cluster.release("B>A")
    cluster.settle()
    assert client.take() == [[b"k"]]


def test_later_write_is_forwarded_only_after_a_large_read_executes() -> None:
    cluster = led_by("A")
    cluster.client("B").ask(f"SET k {'1' * 20_000}")
    cluster.run(200)
    cluster.hold("A>B B>A")
    client = cluster.client("B").send("GET k", "SET k 2")
    cluster.settle()
    assert cluster.messages("B>A", Forward) == []
    cluster.release("A>B B>A")
    cluster.settle()
    assert client.take() == [b"1" * 20_000, b"OK"]


def test_concurrent_reads_share_a_read_index_request() -> None:
    cluster = led_by("A")
    cluster.hold("B>A")
    for _ in range(3):
        cluster.client("B").send("GET k")
    cluster.settle()
    assert len(cluster.messages("B>A", m.ReadIndexRequest)) == 1
    cluster.hold("A>B")
    cluster.release("B>A")
    cluster.settle()
    late = [cluster.client("B").send("GET k") for _ in range(3)]
    cluster.hold("B>A")
    cluster.settle()
    assert cluster.messages("B>A", m.ReadIndexRequest) == []
    cluster.release("A>B")
    cluster.settle()
    assert len(cluster.messages("B>A", m.ReadIndexRequest)) == 1
    assert [client.replies for client in late] == [[], [], []]
    cluster.release("B>A")
    cluster.settle()
    assert [client.take() for client in late] == [[None], [None], [None]]


def test_earlier_read_index_reply_does_not_confirm_a_later_read() -> None:
    cluster = led_by("A")
    cluster.hold("A>B")
    early = cluster.client("B").send("GET k")
    cluster.settle()
    cluster.hold("B>A")
    cluster.client("C").ask("SET k 1")
    late = cluster.client("B").send("GET k")
    cluster.settle()
    cluster.release("A>B")
    cluster.settle()
    assert early.take() in ([None], [b"1"])
    assert late.replies == []
    cluster.release("B>A")
    cluster.settle()
    assert late.take() == [b"1"]


def test_follower_reads_are_retried_after_a_leader_change() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.hold("B>A")
    reader = cluster.client("B").send("GET k", "DBSIZE")
    cluster.settle()
    cluster.elect("C")
    cluster.run(100)
    assert reader.take() == [b"1", 1]


def test_readonly_skips_confirmation_until_readwrite() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("SET k 1")
    cluster.run(10)
    cluster.hold("B")
    assert client.ask("READONLY") == b"OK"
    assert client.ask("GET k") == b"1"
    assert client.ask("DBSIZE") == 1
    assert client.ask("READWRITE") == b"OK"
    client.send("GET k")
    cluster.run(100)
    assert client.replies == []


def test_local_reads_on_the_leader_need_no_confirmation() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("SET k 1")
    cluster.hold("A")
    client.send("READONLY", "GET k", "SET k 2", "GET k")
    cluster.settle()
    assert client.take() == [b"OK", b"1"]


@pytest.mark.parametrize("at", ["A", "B"])
def test_client_reply_skip_and_off_suppress_replies(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at).send("CLIENT REPLY SKIP", "INCR n", "INCR n", "CLIENT REPLY SKIP", "GET n", "GET n")
    client.send("CLIENT REPLY OFF", "INCR n", "GET n", "PING", "CLIENT REPLY ON", "INCR n")
    cluster.run(20)
    assert client.take() == [2, b"2", b"OK", 4]


@pytest.mark.parametrize("at", size(["B"], ["A", "B"]))
def test_pipeline_resumes_immediately_after_a_long_read(at: str) -> None:
    """The commands behind an incremental read must not wait for a timer."""
    cluster = led_by("A")
    writer = cluster.client("A")
    for start in range(0, 60_000, 4_000):
        writer.send([b"MSET", *(word for n in range(start, start + 4_000) for word in (b"key:%d" % n, b"v"))])
        cluster.settle()
    client = cluster.client(at).send("KEYS nothing*", "PING", "GET key:1")
    cluster.settle()
    assert client.take() == [[], b"PONG", b"v"]


def test_reads_that_time_out_leave_their_barrier():
    cluster = led_by("A", request_timeout_ms=400)
    cluster.hold("B>A")
    client = cluster.client("B").send("GET k")
    cluster.run(600)
    assert client.take()[0].startswith("-CLUSTERDOWN")
    assert [barrier.pending_replies for barrier in cluster["B"].read_barriers._unconfirmed] == [[]]
