"""Tests for reads of the whole key space while there are uncommitted writes."""

from __future__ import annotations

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
