"""Tests that the leader's fast path for pipelined GETs returns the same replies as individual GETs."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node.sessions.session import REPLY_BYTES_MAX
from tests.support.small_cluster import Client, Cluster, led_by

VALUES = {"empty": b"", "k": b"v", "almost": b"x" * 1023, "just": b"y" * 1024, "long": b"z" * 100_000}
WRONG = "-ERR wrong number of arguments for 'get' command"


def with_values() -> tuple[Cluster, Client]:
    """Return a leader that has just run a GET, so that the next GETs take the fast path."""
    cluster = led_by("A")
    client = cluster.client("A")
    for key, value in VALUES.items():
        assert client.ask([b"SET", key.encode(), value]) == b"OK"
    cluster.run(10)
    assert client.ask("GET k") == b"v"
    return cluster, client


@pytest.mark.parametrize("hello", [[], ["HELLO 3"]], ids=["RESP2", "RESP3"])
def test_pipelined_gets_return_values_of_any_length_and_nil(hello: list[str]) -> None:
    cluster, client = with_values()
    client.send(*hello, "GET k")
    cluster.settle()
    client.take()
    client.send("GET none", *(f"GET {key}" for key in VALUES), "GET none", "GET k", "GET none")
    cluster.settle()
    assert client.take() == [None, *VALUES.values(), None, b"v", None]


@pytest.mark.parametrize(
    ("other", "reply"),
    [("get k", b"v"), ("GET", WRONG), ("GET k k", WRONG), ("STRLEN k", 1), ("PING", b"PONG"), ("SET k w", b"OK")],
)
@pytest.mark.parametrize("place", [0, 1, 3])
def test_other_commands_may_be_mixed_with_pipelined_gets(other: str, reply: object, place: int) -> None:
    cluster, client = with_values()
    commands, replies = ["GET k"] * 3, [b"v"] * 3
    commands.insert(place, other)
    replies.insert(place, reply)  # type: ignore[arg-type]
    if other == "SET k w":
        replies[place + 1 :] = [b"w"] * (3 - place)
    client.send(*commands)
    cluster.settle()
    assert client.take() == replies


def test_gets_of_an_uncommitted_value_wait_for_its_commit() -> None:
    cluster, client = with_values()
    cluster.stop_disk("B", "C")
    writer = cluster.client("B").send("SET k w")
    cluster.settle()
    cluster.client("A").send("GET none")  # Make GET the leader's last command again.
    cluster.settle()
    client.send("GET k", "GET empty", "GET k")
    cluster.settle()
    assert writer.replies == client.replies == []
    cluster.start_disk("B", "C")
    cluster.settle()
    assert (writer.take(), client.take()) == ([b"OK"], [b"w", b"", b"w"])


def test_unconfirmed_gets_are_retried_after_a_leader_change() -> None:
    cluster, client = with_values()
    cluster.hold("A>B A>C")
    client.send("GET k", "GET k")
    cluster.settle()
    assert client.replies == []
    cluster.elect("B")
    assert cluster.client("B").ask("SET k w") == b"OK"
    cluster.release("A>B A>C")
    cluster.run(1000)
    assert client.take() == [b"w", b"w"]


def test_local_gets_need_no_confirmation() -> None:
    cluster, client = with_values()
    client.ask("READONLY")
    cluster.client("A").ask("GET k")
    cluster.hold("A>B A>C")
    client.send("GET k", "GET none")
    cluster.settle()
    assert client.take() == [b"v", None]


def test_large_get_replies_are_spread_over_turns() -> None:
    cluster, client = with_values()
    host = cluster.hosts["A"]
    client.send(*["GET long"] * 40)
    host.turn()
    host.post(ev.CLIENT_BACKED_UP, client.id, True)
    cluster.settle()
    assert len(client.take()) == REPLY_BYTES_MAX // 100_000 + 1
    host.post(ev.CLIENT_BACKED_UP, client.id, False)
    cluster.settle()
    assert client.take()
