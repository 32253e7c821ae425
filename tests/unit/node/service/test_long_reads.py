"""Tests for reads of the whole key space that wait for a commit or take long."""

from __future__ import annotations

import pytest

from kvnode.store import glob
from tests.support.small_cluster import led_by


def test_keys_waits_for_an_uncommitted_flush_without_busy_looping() -> None:
    """The set of keys is not known until the flush commits."""
    cluster = led_by("A")
    client, *others = [cluster.client("A") for _ in range(20)]
    client.ask("SET k v")
    for other in others:
        other.ask("READONLY")
    cluster.hold("A>B A>C")
    client.send("FLUSHALL")
    cluster.settle()
    for other in others:
        other.send("KEYS *")
    cluster.settle()  # This fails if the node keeps requesting turns.
    assert not any(other.replies for other in others)
    cluster.release("A>B A>C")
    cluster.settle()
    assert all(other.take() == [[]] for other in others)


def _run_slowly(cluster, is_done):
    """Let 200 ms pass every few turns, and return the time until `is_done`."""
    began_ms = cluster.now_ms
    while not is_done():
        cluster.now_ms += 200
        for host in cluster.hosts.values():
            host.turn()
        for _ in range(3):  # Each step delivers one message per link.
            cluster._step()
    return cluster.now_ms - began_ms


@pytest.mark.parametrize("member", ["A", "B"])
def test_a_read_that_makes_progress_does_not_time_out(member: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither do the commands behind it, in its pipeline or in its queue."""
    cluster = led_by("A")
    cluster.client("A").ask([b"MSET", *(word for number in range(900) for word in (b"%03d" % number, b"v"))])
    monkeypatch.setattr(glob, "STEPS_MAX", 20)  # Each key takes a slice.
    keys = "KEYS *399"
    first, second = cluster.client(member).send(keys, "INCR n"), cluster.client(member).send(keys)
    took_ms = _run_slowly(cluster, lambda: first.replies)
    cluster.settle()
    assert first.take() == [[b"399"], 1]
    assert second.take() == [[b"399"]]
    assert took_ms > 2 * cluster.hosts[member].up.config.request_timeout_ms


def test_a_long_read_that_was_forwarded_with_a_write_returns_to_its_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the leader it would time out, and the outcome of the write would be unknown."""
    cluster = led_by("A")
    cluster.client("A").ask([b"SADD", b"set", *(b"%03d" % number for number in range(900))])
    monkeypatch.setattr(glob, "STEPS_MAX", 20)
    client = cluster.client("B").send("INCR n", "SSCAN set 0 MATCH *399", "GET n")
    assert _run_slowly(cluster, lambda: len(client.replies) == 3) > 2 * cluster.hosts["B"].up.config.request_timeout_ms
    assert client.take() == [1, [b"0", [b"399"]], b"1"]
