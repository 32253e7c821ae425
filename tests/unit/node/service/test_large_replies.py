"""Tests that replies above a session's per-turn limit arrive complete and in order, on any node."""

from __future__ import annotations

import pytest

from kvnode.config import settings
from kvnode.node import events as ev
from kvnode.node.peers import peers
from kvnode.node.sessions.session import REPLY_BYTES_MAX
from tests.support.small_cluster import led_by

SIZE = REPLY_BYTES_MAX // 2 + 1000


@pytest.mark.parametrize("mode", [[], ["READONLY"]], ids=["linearizable", "local"])
@pytest.mark.parametrize("at", ["A", "B"])
def test_a_pipeline_of_large_reads_is_answered_in_order(at: str, mode: list[str]) -> None:
    cluster = led_by("A")
    values = {f"key{number}": b"%d" % number * SIZE for number in range(4)}
    writer = cluster.client("A")
    for key, value in values.items():
        assert writer.ask([b"SET", key.encode(), value]) == b"OK"
    cluster.run(10)
    client = cluster.client(at)
    for request in mode:
        client.ask(request)
    gets = [f"GET {key}" for key in values]
    client.send(*gets, "PING", "GET none", *gets, "KEYS *", "GET key0")
    cluster.settle()
    *replies, keys, last = client.take()
    assert replies == [*values.values(), b"PONG", None, *values.values()]
    assert sorted(keys) == sorted(key.encode() for key in values)
    assert last == values["key0"]


def test_large_reads_after_a_forwarded_write_are_answered() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    client.send([b"SET", b"k", b"x" * SIZE], *["GET k"] * 5, "INCR n", "GET n")
    cluster.run(100)
    assert client.take() == [b"OK", *[b"x" * SIZE] * 5, 1, b"1"]


def test_reply_bytes_per_session_and_turn_are_bounded() -> None:
    """The node can then pause a client that does not read before its replies fill the memory."""
    cluster = led_by("A")
    cluster.client("A").ask([b"SET", b"k", b"x" * SIZE])
    host = cluster.hosts["A"]
    client = cluster.client("A").send(*["GET k"] * 10)
    host.turn()
    cluster.hosts["A"].post(ev.CLIENT_BACKED_UP, client.id, True)
    cluster.settle()
    assert len(client.take()) <= 3
    cluster.hosts["A"].post(ev.CLIENT_BACKED_UP, client.id, False)
    cluster.settle()
    assert 5 <= len(client.take()) <= 10


def test_a_client_that_sends_far_ahead_of_its_replies_is_paused_and_resumed() -> None:
    cluster = led_by("A")
    cluster.hold("A>B A>C")
    host = cluster.hosts["A"]
    client = cluster.client("A").send("DBSIZE").send([b"SET", b"k", b"x" * 1_200_000])
    host.turn()
    assert host.outputs.client_reading == {client.id: False}
    cluster.release("A>B A>C")
    reading: dict[int, bool] = {}
    while cluster._step():
        reading |= host.outputs.client_reading or {}
    assert reading == {client.id: True}
    assert client.take() == [0, b"OK"]


def test_protocol_error_closes_the_connection_after_pending_replies() -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("SET k 1", "GET k")
    client.send_bytes(b"*1\r\n$-5\r\n")
    cluster.settle()
    assert client.replies == []
    assert not client.is_closed
    cluster.start_disk("B", "C")
    cluster.settle()
    *replies, fault = client.take()
    assert replies == [b"OK", b"1"]
    assert fault.startswith("-ERR Protocol error")
    assert client.is_closed


@pytest.mark.parametrize("at", ["A", "B"])
def test_a_client_that_ends_its_input_or_quits_is_answered_then_closed(at: str) -> None:
    cluster = led_by("A")
    half_closed = cluster.client(at).send("SET k 1", "GET k")
    cluster.hosts[at].post(ev.CLIENT_EOF, half_closed.id)
    quitting = cluster.client(at).send("INCR n", "QUIT", "INCR n")
    cluster.settle()
    assert half_closed.take() == [b"OK", b"1"]
    assert quitting.take() == [1, b"OK"]
    assert half_closed.is_closed
    assert quitting.is_closed
    assert cluster.client("A").ask("GET n") == b"1"


def test_the_reply_to_a_forwarded_write_may_be_longer_than_a_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log does not hold such a reply, so the jobs that it carries would be lost with the link."""
    monkeypatch.setattr(settings, "RECORD_BYTES_MAX", 100_000)
    monkeypatch.setattr(peers, "REPLY_PART_BYTES", 100_000)
    script = b"redis.call('INCR', 'n') return {string.rep('a', 1e6), string.rep('b', 1e6), 3}"
    assert led_by("A").client("B").ask([b"EVAL", script, b"0"]) == [b"a" * 10**6, b"b" * 10**6, 3]
