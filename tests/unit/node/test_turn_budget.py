"""Tests that expensive work is spread over turns, so that it does not block heartbeats, votes or clients."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from kvnode.node import applying
from kvnode.node import events as ev
from kvnode.node.sessions import intake
from kvnode.node.sessions.session import OUTCOMES_BYTES_MAX
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from tests.support.forms import size
from tests.support.key_space import content
from tests.support.small_cluster import Client, Cluster, led_by

KEYS = [b"key:%06d" % number for number in range(10 * ARGUMENTS_PER_SLICE)]


def pairs(value: bytes) -> list[bytes]:
    return [b"MSET", *(word for key in KEYS for word in (key, value))]


def turns_until(client: Client, replies: int) -> Iterable[int]:
    """Step the cluster until the client has `replies` replies, and yield the node's turn number after each step."""
    host = client.host
    while len(client.replies) < replies:
        host.cluster._step()
        yield host.up.current_turn.number


@pytest.mark.parametrize("at", size(["B"], ["A", "B"]))
def test_commands_with_many_keys_return_correct_replies(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    assert client.ask(pairs(b"v")) == b"OK"
    assert client.ask("DBSIZE") == len(KEYS)
    assert client.ask([b"EXISTS", *KEYS, b"nothing", KEYS[0]]) == len(KEYS) + 1
    assert client.ask([b"MGET", *KEYS, b"nothing"]) == [b"v"] * len(KEYS) + [None]
    assert client.ask([b"DEL", b"nothing", *KEYS[:-1]]) == len(KEYS) - 1
    assert client.ask([b"DEL", *KEYS[:-1]]) == 0
    assert client.ask("KEYS *") == [KEYS[-1]]
    cluster.run(100)
    assert len({repr(sorted(content(cluster[member].applier.keyspace))) for member in "ABC"}) == 1


def test_invalid_large_write_changes_nothing() -> None:
    cluster = led_by("A", key_bytes_max=20)
    client = cluster.client("A")
    assert client.ask([*pairs(b"v"), b"k" * 21, b"v"]).startswith("-ERR key is too long")
    assert client.ask([*pairs(b"v"), b"odd"]).startswith("-ERR wrong number of arguments")
    assert client.ask("DBSIZE") == 0
    assert client.ask("SET k v") == b"OK"


def test_large_write_spans_several_turns_and_later_commands_wait_for_it() -> None:
    cluster = led_by("A")
    slow, reader, writer = (cluster.client("A") for _ in range(3))
    writer.ask("SET k 0")
    slow.send(pairs(b"v"))
    before = cluster["A"].current_turn.number
    while cluster["A"].services.leader.long_writes.running is None:
        cluster._step()
    reader.send("PING", [b"EXISTS", KEYS[0], KEYS[-1]])
    writer.send("SET k 1")
    for _ in turns_until(reader, 1):
        assert writer.replies == slow.replies == []
    cluster.run(10)
    assert reader.take() == [b"PONG", 2]
    assert (writer.take(), slow.take()) == ([b"OK"], [b"OK"])
    assert cluster["A"].current_turn.number - before >= len(KEYS) * 2 // ARGUMENTS_PER_SLICE // 5


def large_write() -> tuple[Cluster, Client]:
    cluster = led_by("A")
    client = cluster.client("A")
    assert client.ask("INCR n") == 1
    client.send(pairs(b"v"), "INCR n")
    while cluster["A"].services.leader.long_writes.running is None:
        cluster._step()
    return cluster, client


def test_partly_executed_write_is_retried_on_the_new_leader() -> None:
    cluster, client = large_write()
    cluster.elect("B")
    cluster.run(100)
    assert client.take() == [b"OK", 2]
    assert cluster.client("C").ask("DBSIZE") == len(KEYS) + 1


def test_partly_executed_write_is_rolled_back_when_all_disks_fill_up() -> None:
    cluster, client = large_write()
    cluster.fill_disk("A", "B", "C")
    cluster.hosts["A"].post(ev.DISK_FULL, "No space left on device")
    cluster["A"].disk._refuse("MISCONF the disks are full")
    cluster.run(5000)
    replies = client.take()
    assert all(str(reply).startswith(("-MISCONF", "-UNKNOWN")) for reply in replies), replies
    assert len(cluster["A"].services.leader.evaluation.effects) == 0


def test_reads_never_see_a_partly_applied_record(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each member applies 1,000 effects per turn, and gets a read after each turn."""
    monkeypatch.setattr(applying, "ENTRIES_PER_TURN", 1000)
    cluster = led_by("A")
    readers = [cluster.client(member) for member in "ABC"]
    for reader in readers:
        reader.ask("READONLY")
    cluster.client("A").send(pairs(b"v"))
    seen: set[int] = set()
    parts = 0
    while any(cluster[member].applier.applied_seq < 2 for member in "ABC"):
        for reader in readers:
            reader.send([b"EXISTS", KEYS[0], KEYS[-1]], "DBSIZE")
        cluster._step()
        cluster.now_ms += 1
        for host in cluster.hosts.values():
            if host.outputs.deadline_ms <= cluster.now_ms:
                host.turn()
        parts += any(cluster[member].applier.is_halfway for member in "ABC")
    cluster.settle()
    for reader in readers:
        seen.update(reader.take())
    assert seen == {0, 2, len(KEYS)}
    assert parts >= len(KEYS) // 1000 - 1  # The leader has already applied all effects.


def test_excessively_repeated_option_is_a_syntax_error() -> None:
    client = led_by("A").client("A")
    assert client.ask([b"SET", b"k", b"v", *[b"NX"] * 200_000]) == "-ERR syntax error"


def test_client_input_per_turn_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intake, "WORK_PER_TURN", 1000)
    cluster = led_by("A")
    clients = [cluster.client("A").send([b"MSET", *[b"k%d" % number, b"v"] * 60]) for number in range(10)]
    leader = cluster.hosts["A"]
    leader.turn()
    assert 2 <= cluster["A"].clients.commands_received < 10
    cluster.run(10)
    assert [client.take() for client in clients] == [[b"OK"]] * 10


# Incomplete requests


def test_incomplete_request_times_out_and_closes_its_connection() -> None:
    cluster = led_by("A", partial_request_ms=10_000)
    slow, half, busy = (cluster.client("A") for _ in range(3))
    half.send_bytes(b"PING\r\n*2\r\n$3\r\nGET\r\n$1\r\n")
    for _ in range(12):
        slow.send_bytes(b"x")  # This extends an inline command.
        busy.send_bytes(b"k\r\n" * bool(busy.replies) + b"PING\r\n*2\r\n$3\r\nGET\r\n$1\r\n")
        cluster.run(1000)
    assert half.take()[0] == b"PONG"
    assert (slow.is_closed, half.is_closed, busy.is_closed) == (True, True, False)
    assert slow.take()[0].startswith("-ERR timed out reading the request")


@pytest.mark.parametrize(("at", "request_"), [("A", "EVAL return(1) 0"), ("A", "BITCOUNT k"), ("B", "BITCOUNT k")])
def test_pipeline_of_slow_commands_is_spread_over_turns(at: str, request_: str) -> None:
    cluster = led_by("A")
    cluster.hosts[at].work_ms = 10
    before = cluster[at].current_turn.number
    client = cluster.client(at).send(*[request_] * 90)
    cluster.settle()
    assert len(client.take()) == 90
    assert cluster[at].current_turn.number - before >= 30


def test_forwarded_replies_stay_within_the_frame_limit() -> None:
    cluster = led_by("A")
    value = bytes(OUTCOMES_BYTES_MAX // 2)
    cluster.client("A").ask([b"SET", b"k", value])
    for link in cluster["B"].peers.links.accepted.values():
        link.frames.frame_bytes_max = min(link.frames.frame_bytes_max, 3 * OUTCOMES_BYTES_MAX)
    clients = [cluster.client("B").send(*[f"INCR {name}", "GET k"] * 7) for name in "abc"]
    cluster.run(100)
    for client in clients:
        replies = client.take()
        assert (replies[::2], replies.count(value)) == ([1, 2, 3, 4, 5, 6, 7], 7)
