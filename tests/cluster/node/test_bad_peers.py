"""Tests that a node drops a connection with invalid peer messages, logs one line, and keeps running."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest

from kvnode.log.identity import cluster_id
from kvnode.net.frames import frame
from kvnode.node.peers.wire import MAGIC, VERSION
from kvnode.versions import SUPPORTED
from tests.support.cluster.harness import Cluster, eventually, links_dropped
from tests.support.cluster.wire import Wire

MIB = 1024 * 1024
IDENTITY = cluster_id(("A", "B", "C"), "")
DROPPED: list[int] = []
"""The sum is the number of dropped links that A must have logged after the last test."""


def length(size: int) -> bytes:
    return struct.pack(">I", size)


def body(data: bytes) -> bytes:
    return length(len(data)) + data


def hello(
    magic: Any = MAGIC,
    version: Any = VERSION,
    cluster: Any = IDENTITY,
    sender: Any = "C",
    receiver: Any = "A",
    channel: Any = "data",
) -> bytes:
    return frame([magic, version, cluster, sender, receiver, channel, None, None, 0, None, SUPPORTED, ""])


INVALID_HANDSHAKES = {
    "RESP": b"*1\r\n$4\r\nPING\r\n",
    "inline": b"PING\r\n",
    "HTTP": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "zeros": b"\x00" * 64,
    "length 2**32-1": b"\xff\xff\xff\xff",
    "length 64 MiB": length(64 * MIB),
    "no array": body(msgpack.packb({"a": 1})),
    "empty array": body(b"\x90"),
    "more than one": body(b"\x90\x90"),
    "less than one": body(b"\x96\xa1"),
    "never used": body(b"\xc1"),
    "nesting": body(b"\x91" * 1000),
    "announced array": body(b"\xdd\x00\x0f\xff\xff" * 100),
    "announced map": body(b"\xdf\xff\xff\xff\xff"),
    "announced bytes": body(b"\xc6\xff\xff\xff\xff"),
    "announced extension": body(b"\xc9\xff\xff\xff\xff\x01"),
    "timestamp": body(b"\x91\xd6\xff\x00\x00\x00\x00"),
    "invalid UTF-8": body(b"\x91\xa2\xff\xfe"),
    "pickle": body(b"\x80\x04\x95\x10\x00\x00\x00"),
    "wrong magic": hello(magic="other peer"),
    "wrong version": hello(version=2**40),
    "no version": hello(version=None),
    "another cluster": hello(cluster="0" * 32),
    "cluster of another type": hello(cluster=7),
    "for another member": hello(receiver="B"),
    "from itself": hello(sender="A"),
    "from a non-member": hello(sender="Z"),
    "from a list": hello(sender=["C"]),
    "unknown channel": hello(channel="express"),
}

INVALID_MESSAGES = {
    "length 0": length(0),
    "length 2**32-1": b"\xff\xff\xff\xff",
    "no message": body(b"\x90"),
    "unknown type": frame([99, 1, 2, 3]),
    "type true": frame([True, 1, 2, 3, 4, 5, 6, 7, b""]),
    "type negative": frame([-1, 1]),
    "append without fields": frame([0, 1]),
    "append with text": frame([0, "1", 0, 0, 0, 0, 0, 0, b""]),
    "append with a float": frame([0, 1.0, 0, 0, 0, 0, 0, 0, b""]),
    "append with true": frame([0, True, 0, 0, 0, 0, 0, 0, b""]),
    "append of term 2**63": frame([0, 2**63, 0, 0, 0, 0, 0, 0, b""]),
    "append of term 2**64-1": frame([0, 2**64 - 1, 0, 0, 0, 0, 0, 0, b""]),
    "append with negative term": frame([0, -1, 0, 0, 0, 0, 0, 0, b""]),
    "append with text for records": frame([0, 1, 0, 0, 0, 0, 0, 0, "records"]),
    "heartbeat on the data channel": frame([2, 1, 0, 0, False]),
    "forward without requests": frame([18, 1]),
    "forward with nonsense": frame([18, 1, [[1, 2, 3]]]),
    "forward of nothing": frame([18, 1, [[1, 2, False, 0, 1000, []]]]),
    "forward of numbers": frame([18, 1, [[1, 2, False, 0, 1000, [[1, 2]]]]]),
    "outcomes of nonsense": frame([19, [[1]]]),
    "nesting": body(b"\x91" * 100_000),
    "announced arrays": body(b"\xdd\x00\x0f\xff\xff" * 500),
}


@pytest.fixture(scope="module")
def _pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A and B are running. C is stopped, so a test can connect to A's peer port as C."""
    cluster = Cluster(tmp_path_factory.mktemp("peers") / "cluster")
    try:
        cluster.start()
        cluster.wait_until_all_vote()
        cluster.wait_for_leader()
        cluster.stop("C")
        cluster.wait_for_leader()
        before = links_dropped(cluster.log_text("A"))
        yield cluster
        eventually(
            lambda: links_dropped(cluster.log_text("A")) >= before + sum(DROPPED), "all dropped links are logged"
        )
        assert links_dropped(cluster.log_text("A")) == before + sum(DROPPED)
    finally:
        cluster.close()


@pytest.fixture
def pair(_pair: Cluster) -> Iterator[Cluster]:
    """Check that A is still healthy after the test."""
    pid, before, term = _pair.pid("A"), _pair.resident_bytes("A"), _pair.info("A")["term"]
    yield _pair
    assert _pair.running == ["A", "B"]
    assert _pair.pid("A") == pid
    assert _pair.client("A").set("well", "1")
    assert _pair.info("A")["term"] == term, "the leader has changed"
    assert _pair.resident_bytes("A") - before < 16 * MIB
    _pair.wait_until_equal()


def check_dropped(connection: Wire, data: bytes) -> None:
    """Check that the node closes the connection. The log is checked later, because the node aggregates its lines."""
    connection.send(data)
    connection.rest()
    DROPPED.append(1)


def test_invalid_handshake_drops_the_link(pair: Cluster) -> None:
    for data in INVALID_HANDSHAKES.values():
        with pair.connect_to_peer_port("A") as connection:
            check_dropped(connection, data)
    DROPPED.append(-1)  # Two cases are cluster mismatches from one host, which are logged once an hour.


def test_invalid_message_after_the_handshake_drops_the_link(pair: Cluster) -> None:
    for name, data in INVALID_MESSAGES.items():
        with pair.connect_to_peer_port("A") as connection:
            connection.send(hello())
            size = struct.unpack(">I", connection.take(4))[0]
            assert msgpack.unpackb(connection.take(size))[0] == "welcome", name
            check_dropped(connection, data)


def test_handshake_may_be_fragmented_or_pipelined_with_a_message(pair: Cluster) -> None:
    with pair.connect_to_peer_port("A") as connection:
        for byte in hello():
            connection.send(bytes((byte,)))
        assert connection.take(4)
        check_dropped(connection, length(0))
    with pair.connect_to_peer_port("A") as connection:
        check_dropped(connection, hello() + frame([99]))


def test_declared_frame_size_allocates_no_memory(pair: Cluster) -> None:
    """A member may declare a frame as large as the largest record."""
    before = pair.resident_bytes("A")
    connections = []
    try:
        for _ in range(20):
            connections.append(pair.connect_to_peer_port("A"))
            connections[-1].send(hello())
            assert connections[-1].take(4)
            connections[-1].send(length(100 * MIB) + b"x" * 100)
        assert pair.client("A").set("key", "value")
        assert pair.resident_bytes("A") - before < 16 * MIB
    finally:
        for connection in connections:
            connection.close()


def test_node_of_another_cluster_is_refused_and_logs_it_once(
    pair: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The misconfigured node keeps redialing."""
    other = Cluster(tmp_path_factory.mktemp("other") / "cluster")
    other.peer_ports["B"] = pair.peer_ports["B"]
    other.options["cluster_name"] = "another"
    other.client_ports["B"] = pair.client_ports["B"]
    try:
        other.start("A")
        eventually(lambda: "refused by member" in other.log_text("A"), "the refusal is logged")
        assert other.log_text("A").count("refused by member") == 1
        other.wait_for_log("A", "another cluster")
    finally:
        other.close()
    pair.wait_for_log("B", "another cluster")
