"""Tests that a node restores its vote and commit index from disk at startup."""

from __future__ import annotations

from kvnode.raft import messages as m
from tests.support.small_cluster import led_by


def test_restart_restores_the_term_and_vote() -> None:
    cluster = led_by("A")
    cluster.crash("B")
    cluster.start("B")
    cluster.hold("B>C")
    cluster.inject("C", "B", m.VoteRequest(1, 9, 1, transfer=True))
    cluster.settle()
    assert cluster.messages("B>C", m.VoteReply) == [m.VoteReply(1, granted=False)]


def test_restart_applies_only_entries_known_to_be_committed() -> None:
    """The last record may exist only on this node. A local read must not see a write that may never commit."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 2")
    cluster.settle()
    assert cluster.log("A")[-2:] == [("SET", b"k", b"1"), ("SET", b"k", b"2")]
    cluster.crash("A")
    cluster.hold("A")
    cluster.start("A")
    assert cluster["A"].applier.applied_seq == 2
    client = cluster.client("A")
    assert client.ask("READONLY") == b"OK"
    assert client.ask("GET k") == b"1"
