"""Tests for handshake validation, and that records are sent to peers complete, in order and in the right term."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.log.identity import cluster_id
from kvnode.log.record import encode as encode_record
from kvnode.net.frames import Frames, frame, unpack
from kvnode.node import events as ev
from kvnode.node.peers import tail as tails
from kvnode.node.peers import wire
from kvnode.node.peers.tail import Tail
from kvnode.raft import messages as m
from kvnode.versions import SUPPORTED
from tests.support.small_cluster import Cluster, led_by

OURS = cluster_id("ABC")
GOOD = [wire.MAGIC, wire.VERSION, OURS, "B", "A", "data"]


def handshake(hello: list[Any], *, pieces: int = 1) -> tuple[list[Any], bool]:
    """Return A's reply to the handshake, and whether A closes the connection."""
    host = Cluster("ABC", down="BC").hosts["A"]
    host.post(ev.LINK_ACCEPTED, 99, "somewhere")
    data = frame(hello)
    step = -(-len(data) // pieces)
    for start in range(0, len(data), step):
        host.post(ev.LINK_BYTES, 99, data[start : start + step])
    host.turn()
    written = b"".join(data for link, data in host.outputs.link_writes if link == 99)
    answers = [unpack(body) for body in Frames(1000).feed(written)]
    return (answers[0] if answers else []), host.outputs.link_closes == [99]


@pytest.mark.parametrize("pieces", [1, 2, 1000])
def test_valid_handshake_is_accepted(pieces: int) -> None:
    assert handshake(GOOD, pieces=pieces) == (["welcome", wire.VERSION], False)


@pytest.mark.parametrize(
    ("position", "value", "reason"),
    [
        (0, "kvnode", "not a kvnode peer handshake"),
        (0, None, "not a kvnode peer handshake"),
        (1, 2, "unsupported protocol version 2: this node uses 1"),
        (1, "1", "protocol version"),
        (2, cluster_id("ABC", "other name"), "another cluster"),
        (2, cluster_id("ABCD"), "another set of members"),
        (2, 7, "another cluster"),
        (3, "A", "is not a known peer"),
        (3, "D", "is not a known peer"),
        (3, 1, "is not a known peer"),
        (4, "C", "meant for member 'C', but reached A"),
        (5, "bulk", "is not a known channel"),
        (5, None, "is not a known channel"),
    ],
)
def test_invalid_handshake_is_refused_with_the_reason(position: int, value: Any, reason: str) -> None:
    hello = [*GOOD]
    hello[position] = value
    answer, is_closed = handshake(hello)
    assert is_closed
    assert answer[0] == "refused"
    assert reason in answer[1]


@pytest.mark.parametrize("hello", [GOOD[:5], [], [[1]], [wire.MAGIC]])
def test_a_short_hello_is_refused(hello: list[Any]) -> None:
    answer, is_closed = handshake(hello)
    assert (answer[0], is_closed) == ("refused", True)


def test_extra_handshake_fields_are_ignored() -> None:
    assert handshake([*GOOD, "more"]) == (["welcome", wire.VERSION], False)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\0\0\0\0",
        b"\0\0\0\1\xc1",
        b"\0\0\0\2\x91\xc1",
        b"\xff\xff\xff\xff",
        frame([0] * 1000),
    ],
)
def test_garbage_in_place_of_a_handshake_closes_the_connection(data: bytes) -> None:
    host = Cluster("ABC", down="BC").hosts["A"]
    host.post(ev.LINK_ACCEPTED, 99, "somewhere")
    host.post(ev.LINK_BYTES, 99, data * 3)
    host.turn()
    assert host.outputs.link_closes == [99]


def test_handshake_timeout_drops_the_connection() -> None:
    cluster = Cluster("ABC", down="BC")
    host = cluster.hosts["A"]
    host.post(ev.LINK_ACCEPTED, 99, "somewhere")
    cluster.run(4900)
    assert [line[1] for line in host.log_events].count("link dropped") == 0
    cluster.run(200)
    assert [line[1] for line in host.log_events].count("link dropped") == 1


@pytest.mark.parametrize("channel", wire.CHANNELS)
def test_a_malformed_message_drops_the_link_and_not_the_node(channel: str) -> None:
    cluster = led_by("A")
    link = cluster.links["B", "A", channel]
    link.in_flight[cluster.hosts["A"]].append(frame([99, 1]))
    cluster.settle()
    assert ("warning", "link dropped") in [line[:2] for line in cluster.hosts["A"].log_events]
    cluster.run(50)
    assert cluster.client("B").ask("SET k 1") == b"OK"


def test_message_on_the_wrong_channel_drops_the_link() -> None:
    cluster = led_by("A")
    link = cluster.links["B", "A", "data"]
    link.in_flight[cluster.hosts["A"]].append(wire.encode(m.HeartbeatReply(1, 1, True, True)))
    cluster.settle()
    assert "HeartbeatReply on the data channel" in str(cluster.hosts["A"].log_events)


def test_peer_is_down_while_its_data_channel_is_closed() -> None:
    cluster = led_by("A")
    cluster.hold_link(cluster.links["A", "B", "data"])
    cluster.links["A", "B", "data"].close()
    cluster.settle()
    assert "B" not in cluster["A"].raft.links
    cluster.heal()
    assert "B" in cluster["A"].raft.links


def test_accepted_connection_survives_the_close_of_the_one_it_replaced() -> None:
    """The close event of the old connection arrives after the new handshake."""
    cluster = led_by("A")
    host = cluster.hosts["A"]
    link = cluster.links["B", "A", "data"]
    host.post(ev.LINK_ACCEPTED, 99, "B again")
    host.post(ev.LINK_BYTES, 99, frame([*GOOD, None, None, SUPPORTED, None, SUPPORTED, ""]))
    host.turn()
    assert host.outputs.link_closes == [link.ids[host]]
    host.post(ev.LINK_CLOSED, link.ids[host])
    host.turn()
    assert cluster["A"].peers.links.accepted["B", "data"].id == 99


def test_redialed_connection_survives_the_close_of_the_one_it_replaced() -> None:
    cluster = led_by("A")
    host = cluster.hosts["A"]
    old = cluster.links["A", "B", "data"].ids[host]
    host.post(ev.LINK_DIALED, 98, "B", "data", "B again")
    host.post(ev.LINK_BYTES, 98, frame(["welcome", wire.VERSION, SUPPORTED, ""]))
    host.post(ev.LINK_CLOSED, old)
    host.turn()
    assert cluster["A"].peers.is_up("B")
    assert "B" in cluster["A"].raft.links


# Records from the disk


def restarted(*, records: int = 4, missing: str = "C", segment_bytes: int = 0) -> Cluster:
    """Return a cluster in which C rejoins and needs records that the restarted leader A has only on disk."""
    cluster = led_by("A", segment_bytes=segment_bytes)
    cluster.crash(missing)
    for number in range(records):
        assert cluster.client("A").ask(f"SET k{number} {number}") == b"OK"
    cluster.crash("A", "B")
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.hosts["A"].reader_is_stopped = True
    cluster.start(missing)
    cluster.run(300)
    assert cluster.hosts["A"].reads
    return cluster


@pytest.mark.parametrize("segment_bytes", [1, 250, 4096])
def test_rejoining_member_gets_missing_records_from_disk(segment_bytes: int) -> None:
    """Each disk read stops at the end of a segment."""
    cluster = restarted(segment_bytes=segment_bytes)
    cluster.hosts["A"].reader_is_stopped = False
    cluster.run(300)
    assert cluster.log("C") == cluster.log("A")
    assert cluster["C"].peers.catch_up.entries_received == cluster["A"].raft.index.last_seq - 1


def test_nothing_overtakes_records_that_are_read_from_the_disk() -> None:
    cluster = restarted()
    cluster.client("A").ask("SET later 1")
    cluster.hold("A>C")
    cluster.run(20)
    assert [a for a in cluster.messages("A>C", m.Append) if a.last_seq > a.prev_seq] == []
    cluster.hosts["A"].reader_is_stopped = False
    cluster.settle()
    sent = [a for a in cluster.messages("A>C", m.Append) if a.last_seq > a.prev_seq]
    assert [a.prev_seq for a in sent[1:]] == [a.last_seq for a in sent[:-1]]
    assert sent[-1].last_seq == cluster["A"].raft.index.last_seq
    cluster.release("A>C")
    cluster.run(100)
    assert cluster.local("C", "later") == b"1"


def test_disk_read_from_an_earlier_term_is_discarded() -> None:
    cluster = restarted()
    host = cluster.hosts["A"]
    old = host.reads[0]
    cluster.elect("B")
    cluster.elect("A")
    host.reads = type(host.reads)(read for read in host.reads if read.token > old.token)
    cluster.hold("A>C")
    host.events.append(old.perform(host.log))
    cluster.settle()
    for append in cluster.messages("A>C", m.Append):
        assert append.prev_seq >= 5 or append.last_seq == append.prev_seq
    cluster.release("A>C")
    host.reader_is_stopped = False
    cluster.run(1500)
    assert cluster.log("C") == cluster.log("A")


def test_short_disk_read_is_retried() -> None:
    cluster = restarted()
    host = cluster.hosts["A"]
    lost = host.reads.popleft()
    host.post(ev.RECORDS_READ, lost.peer, lost.token, b"")
    host.turn()
    assert "records could not be read for a member" in [line[1] for line in host.log_events]
    host.reader_is_stopped = False
    cluster.run(1500)
    assert cluster.log("C") == cluster.log("A")


def test_disk_read_for_a_closed_link_is_not_sent_on_its_replacement() -> None:
    cluster = restarted()
    host = cluster.hosts["A"]
    old = list(host.reads)
    host.reads.clear()
    cluster.lose("A>C")
    cluster.run(10)
    cluster.hold("A>C")
    for read in old:
        host.events.append(read.perform(host.log))
    cluster.settle()
    assert all(append.last_seq == append.prev_seq for append in cluster.messages("A>C", m.Append))
    cluster.release("A>C")
    host.reader_is_stopped = False
    cluster.run(1500)
    assert cluster.log("C") == cluster.log("A")


def test_pending_disk_read_does_not_delay_heartbeats() -> None:
    cluster = restarted()
    cluster.hold("A>C")
    cluster.run(250)
    assert len(cluster.messages("A>C", m.Heartbeat)) >= 2


def test_each_peer_has_at_most_one_pending_disk_read() -> None:
    cluster = restarted()
    cluster.run(5000)
    assert len(cluster.hosts["A"].reads) == 1


# The tail


def fill(tail: Tail, count: int, value: bytes = b"v") -> list[Any]:
    records = []
    checksum = 0
    for seq in range(1, count + 1):
        record = encode_record(checksum, seq, 1, 0, 0, [("SET", b"k", value)])
        checksum = record.checksum
        tail.append(record)
        records.append(record)
    return records


def test_tail_returns_exactly_the_requested_range() -> None:
    tail = Tail(0)
    records = fill(tail, 5)
    for after in range(6):
        for last in range(after, 6):
            assert tail.read(after, last) == b"".join(record.raw for record in records[after:last])


def test_tail_never_evicts_records_that_are_not_durable() -> None:
    tail = Tail(0)
    records = fill(tail, 5, b"x" * (tails.TAIL_BYTES_MAX // 3))
    assert tail.begins_after() == 0
    tail.durable_seq = 4
    tail.append(encode_record(records[-1].checksum, 6, 1, 0, 0, [("NOOP",)]))
    assert tail.begins_after() == 3
    assert tail.read(2, 6) is None
    assert tail.read(3, 5) == records[3].raw + records[4].raw


def test_tail_drops_truncated_records() -> None:
    tail = Tail(5)
    records = fill(tail, 5)
    tail.truncate_suffix(3)
    assert tail.durable_seq == 3
    tail.append(encode_record(records[2].checksum, 4, 2, 0, 0, [("NOOP",)]))
    assert tail.read(3, 4) not in (None, records[3].raw)
    assert tail.read(4, 5) is None
