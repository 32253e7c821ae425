"""Tests that a client's protocol error is reported in reply order and does not affect other clients."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node import turn
from tests.support.small_cluster import led_by

FAULT = b"*x\r\n"


def test_protocol_error_follows_pending_replies_and_closes_the_connection() -> None:
    cluster = led_by("A")
    for member in "AB":
        client = cluster.client(member)
        client.send("SET k 1", "GET k")
        client.send_bytes(b"PING\r\n" + FAULT + b"PING\r\n")
        cluster.settle()
        assert client.take() == [b"OK", b"1", b"PONG", "-ERR Protocol error: invalid multibulk length"]
        assert client.is_closed


def test_protocol_error_waits_for_a_command_that_is_retried_on_a_new_leader() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    cluster.hold("A-B")
    client.send_bytes(b"GET k\r\n" + FAULT)
    cluster.settle()
    assert client.replies == []
    cluster.crash("A")
    cluster.run(3000)
    assert client.take() == [None, "-ERR Protocol error: invalid multibulk length"]
    assert client.is_closed


def test_leader_accepts_writes_after_a_commit_a_local_read_and_a_protocol_error_in_one_turn() -> None:
    cluster = led_by("A")
    writer, reader, faulty = (cluster.client("A") for _ in range(3))
    reader.ask("READONLY")
    cluster.hold("B>A C>A")
    writer.send("SET k 1")
    cluster.settle()
    leader = cluster.hosts["A"]
    for link in cluster.links.values():
        while link.receiver is leader and link.in_flight[leader]:  # Deliver the acknowledgments.
            leader.post(ev.LINK_BYTES, link.ids[leader], link.in_flight[leader].popleft())
    reader.send("GET k")
    faulty.send_bytes(b"GET / HTTP/1.1\r\nHost: a\r\n")
    leader.turn()
    cluster.release("B>A C>A")
    cluster.settle()
    assert writer.take() == [b"OK"]
    for number in range(3):
        assert writer.ask(f"SET k {number}") == b"OK"


@pytest.mark.parametrize("at", ["A", "B"])
def test_flooding_client_does_not_starve_others(at: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """More of the flood arrives in each turn, ahead of the other client's request."""
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", 10)
    cluster = led_by("A")
    host = cluster.hosts[at]
    flood, other = cluster.client(at), cluster.client(at)
    cluster.settle()
    flood.send(*["NOSUCH"] * 20)
    other.send("ECHO x")
    for _ in range(3):
        host.turn()
        flood.send(*["NOSUCH"] * 20)
    assert other.take() == [b"x"]
