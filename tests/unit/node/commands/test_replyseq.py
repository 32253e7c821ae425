"""Tests for CLIENT REPLYSEQ: the reported seq is committed, never decreases, and is consistent with the reply."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.forms import size
from tests.support.small_cluster import Client, Cluster, led_by


def replyseq_client(cluster: Cluster, at: str) -> Client:
    client = cluster.client(at)
    (_, reply) = client.ask("CLIENT REPLYSEQ ON")
    assert reply == b"OK"
    return client


def test_write_reports_its_own_seq_and_failed_write_the_seq_that_it_read() -> None:
    cluster = led_by("A")
    for at in "AB":
        client = replyseq_client(cluster, at)
        last_seq = cluster["A"].raft.index.last_seq
        assert client.ask(f"SET {at} 1") == [last_seq + 1, b"OK"]
        assert client.ask(f"INCR {at}") == [last_seq + 2, 2]
        assert client.ask("UPD none 1") == [last_seq + 2, "-ERR no such key"]
        assert client.ask(f"GET {at}") == [last_seq + 2, b"2"]
        assert client.ask("PING")[1] == b"PONG"


def test_replyseq_can_be_turned_off() -> None:
    client = replyseq_client(led_by("A"), "A")
    assert client.ask("CLIENT REPLYSEQ OFF") == b"OK"
    assert client.ask("PING") == b"PONG"


def test_read_after_a_pipelined_write_reports_no_earlier_seq() -> None:
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    client.send("SET k 1")
    cluster.settle()
    client.send("GET other")
    cluster.settle()
    cluster.start_disk("B", "C")
    cluster.settle()
    assert client.take() == [[2, b"OK"], [2, None]]


def test_read_after_an_uncommitted_read_reports_no_earlier_seq() -> None:
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 1")
    cluster.settle()
    client.send("GET k")
    cluster.settle()
    client.send("GET other")
    cluster.settle()
    cluster.start_disk("B", "C")
    cluster.settle()
    assert client.take() == [[2, b"1"], [2, None]]


def test_read_unaffected_by_the_open_batch_reports_the_committed_seq() -> None:
    """The open batch may never be logged, and another entry would then get its seq."""
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET a 1")
    cluster.settle()
    cluster.client("A").send("SET b 1")
    cluster.settle()
    client.send("GET other")
    cluster.settle()
    assert client.take() == [[1, None]]


def test_read_of_the_open_batch_reports_its_seq_after_the_commit() -> None:
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET a 1")
    cluster.settle()
    cluster.client("A").send("SET b 1")
    cluster.settle()
    client.send("GET b", "GET a", "GET other")
    cluster.settle()
    assert client.replies == []
    cluster.start_disk("B", "C")
    cluster.settle()
    seqs = [seq for seq, _ in client.take()]
    assert seqs[0] == 3
    assert seqs == sorted(seqs)


def test_multi_key_command_uses_one_seq() -> None:
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    assert client.ask("MSET a 1 b 2 c 3") == [2, b"OK"]
    assert client.ask("DEL a b") == [3, 2]


@pytest.mark.parametrize("at", size(["B"], ["A", "B"]))
def test_long_read_reports_the_seq_of_its_snapshot(at: str) -> None:
    """New entries are applied during the read."""
    cluster = led_by("A")
    writer = cluster.client("A")
    for start in range(0, 40_000, 4_000):
        words = (word for number in range(start, start + 4_000) for word in (b"%d" % number, b"v"))
        assert writer.ask([b"MSET", *words]) == b"OK"
    reader = replyseq_client(cluster, at).send("KEYS *")
    added = 0
    while cluster._step():
        if not reader.replies:
            writer.send(f"SET new{added} v")
            added += 1
    ((seq, keys),) = reader.take()
    assert len(keys) == 40_000 + max(0, seq - 11)  # After the no-op and ten MSETs, each seq adds one key.
    assert added > 3


REQUESTS = st.sampled_from(["INCR a", "GET a", "INCR b", "GET b", "UPD c 1", "DBSIZE", "PING"])


@settings(max_examples=size(15, 15, long=60))
@given(
    steps=st.lists(st.tuples(st.integers(0, 2), st.lists(REQUESTS, min_size=1, max_size=3), st.booleans()), max_size=8)
)
def test_reported_seqs_never_decrease_and_match_the_values(steps: list[Any]) -> None:
    """Two clients use the leader and one uses a follower. The disks of B and C stall at random."""
    cluster = led_by("A")
    clients = [replyseq_client(cluster, "A"), replyseq_client(cluster, "A"), replyseq_client(cluster, "B")]
    sent: list[list[str]] = [[], [], []]
    for number, pending, is_stopped in steps:
        (cluster.stop_disk if is_stopped else cluster.start_disk)("B", "C")
        clients[number].send(*pending)
        sent[number] += pending
        cluster.settle()
    cluster.start_disk("B", "C")
    cluster.run(100)
    history = _history(cluster)
    for client, requests in zip(clients, sent, strict=True):
        replies = client.take()
        assert len(replies) == len(requests)
        seqs = [seq for (seq, _), request in zip(replies, requests, strict=True) if request != "PING"]
        assert seqs == sorted(seqs)
        for (seq, value), request in zip(replies, requests, strict=True):
            verb, *key = request.split()
            if verb == "GET":
                assert value == history[seq].get(key[0].encode())
            elif verb == "INCR":
                assert b"%d" % value == history[seq][key[0].encode()]
            elif verb == "DBSIZE":
                assert value == len(history[seq])


def _history(cluster: Cluster) -> list[dict[bytes, bytes]]:
    """Return the keyspace at each seq."""
    states: list[dict[bytes, bytes]] = [{}]
    for entry in cluster.log("A"):
        state = dict(states[-1])
        if entry[0] == "SET":
            state[entry[1]] = entry[2]
        states.append(state)
    return states


def test_read_after_an_unknown_outcome_reports_a_committed_seq() -> None:
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    client.send("SET k 1")
    cluster.run(4500)
    (answer,) = client.take()
    assert answer[1].startswith("-UNKNOWN")
    (seq, reply) = client.ask("GET other")
    assert (seq, reply) == (1, None)
    assert cluster["A"].raft.commit_seq == 1


def test_pipelined_read_waits_for_the_preceding_write() -> None:
    """The read reports the seq of the write, so the write must commit first."""
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    client.send("SET k 1", "GET other")
    cluster.settle()
    client.send("GET another")
    cluster.run(1000)
    assert client.take() == []
    cluster.start_disk("B", "C")
    cluster.settle()
    assert client.take() == [[2, b"OK"], [2, None], [2, None]]


def test_error_after_an_unknown_outcome_reports_a_committed_seq() -> None:
    """An unknown command reads no data, but the seq in its reply must still be committed."""
    cluster = led_by("A")
    client = replyseq_client(cluster, "A")
    cluster.stop_disk("B", "C")
    client.send("SET k 1")
    cluster.settle()
    client.send("NONSENSE")
    cluster.run(4500)
    (_, unknown), *others = client.take()
    assert unknown.startswith("-UNKNOWN")
    assert all(seq <= 1 for seq, _ in others)
