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


@pytest.mark.parametrize("member", ["A", "B"])
def test_a_read_that_makes_progress_does_not_time_out(member: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither do the commands behind it, in its pipeline or in its queue."""
    cluster = led_by("A")
    cluster.client("A").ask([b"MSET", *(word for number in range(400) for word in (b"%03d" % number, b"v"))])
    monkeypatch.setattr(glob, "STEPS_MAX", 20)  # Each key takes a slice.
    keys = "KEYS *399"
    first, second = cluster.client(member).send(keys, "INCR n"), cluster.client(member).send(keys)
    began_ms = cluster.now_ms
    while not first.replies:
        cluster.now_ms += 200
        for host in cluster.hosts.values():
            host.turn()
        cluster._step()
    cluster.settle()
    assert first.take() == [[b"399"], 1]
    assert second.take() == [[b"399"]]
    assert cluster.now_ms - began_ms > 2 * cluster.hosts[member].up.config.request_timeout_ms
