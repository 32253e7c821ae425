"""Tests the order of commands and replies, that reads see all earlier writes, and the seqs that replies report."""

from __future__ import annotations

import random

import pytest

from tests.support.forms import size
from tests.support.node.clients import RawClient, check_converged, info
from tests.support.small_cluster import Cluster, led_by

at_leader_and_follower = pytest.mark.parametrize("at", ["A", "B"], ids=["leader", "follower"])


def bulk(value: bytes | None) -> bytes:
    return b"$-1\r\n" if value is None else b"$%d\r\n%b\r\n" % (len(value), value)


@at_leader_and_follower
def test_each_command_of_a_mixed_pipeline_sees_the_earlier_ones_and_is_answered_in_order(at: str) -> None:
    rng = random.Random(1)
    model: dict[bytes, bytes] = {}
    sent: list[bytes] = []
    expected: list[bytes] = []
    for number in range(size(250, 250, long=1000)):
        key, value = b"key%d" % rng.randrange(20), b"value%d" % number
        match rng.randrange(8):
            case 0 | 1:
                sent.append(b"SET %b %b" % (key, value))
                expected.append(b"+OK\r\n")
                model[key] = value
            case 2 | 3:
                sent.append(b"GET %b" % key)
                expected.append(bulk(model.get(key)))
            case 4:
                sent.append(b"DEL %b" % key)
                expected.append(b":%d\r\n" % (model.pop(key, None) is not None))
            case 5:
                sent.append(b"ECHO %b" % value)
                expected.append(bulk(value))
            case 6:
                sent.append(b"DBSIZE")
                expected.append(b":%d\r\n" % len(model))
            case 7:
                sent.append(b"UPD %b %b" % (key, value))
                expected.append(b"+OK\r\n" if key in model else b"-ERR no such key\r\n")
                if key in model:
                    model[key] = value
    data = b"".join(command + b"\r\n" for command in sent) + b"QUIT\r\n"
    cluster = led_by("A")
    assert RawClient(cluster, at).last_replies(data) == b"".join(expected) + b"+OK\r\n"
    check_converged(cluster)


@at_leader_and_follower
@pytest.mark.parametrize(
    ("values", "sizes"),
    [([b"x" * n for n in range(1, 80)], (1, 2, 3, 7, 100, 1000)), ([b"\r\n"], (1,))],
    ids=["any size", "single bytes"],
)
def test_requests_may_arrive_in_fragments(values: list[bytes], sizes: tuple[int, ...], at: str) -> None:
    rng = random.Random(2)
    cluster = led_by("A")
    client = RawClient(cluster, at)
    data = b"".join(b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n%b\r\nGET key\r\n" % bulk(value) for value in values)
    while data:
        length = rng.choice(sizes)
        client.send_bytes(data[:length])
        data = data[length:]
        cluster.settle()
    assert client.received == b"".join(b"+OK\r\n" + bulk(value) for value in values)


def test_an_acknowledged_write_is_read_on_every_other_node() -> None:
    """The reader's node receives nothing from the leader until the read has arrived."""
    rng = random.Random(3)
    cluster = led_by("A")
    clients = {id: cluster.client(id) for id in "ABC"}
    for number in range(size(30, 30, long=300)):
        writer, reader = rng.sample("ABC", 2)
        cluster.hold(f"A>{reader}")
        assert clients[writer].ask(f"SET key {number}") == b"OK"
        clients[reader].send("GET key")
        cluster.settle()
        cluster.heal()
        assert clients[reader].take() == [b"%d" % number]


def delay_a_random_link(cluster: Cluster, rng: random.Random) -> None:
    """Release the delayed messages, delay those of one direction of one link, and let 1 ms pass."""
    cluster.release("A B C")
    cluster.hold(rng.choice(["A>B", "A>C", "B>A", "C>A"]))
    cluster.run(1)


def test_no_read_returns_less_than_an_earlier_reply_on_any_node() -> None:
    rng = random.Random(4)
    cluster = led_by("A")
    writer = cluster.client("B")
    highest, last = writer.ask("INCR counter"), size(40, 40, long=500)
    writer.send("INCR counter")
    floors = {cluster.client(id).send("GET counter"): highest for id in "ABC" * 2}
    while highest < last:
        delay_a_random_link(cluster, rng)
        for count in writer.take():
            highest = max(highest, count)
            writer.send("INCR counter")
        for reader, floor in floors.items():
            for value in map(int, reader.take()):
                assert value >= floor
                floors[reader] = highest = max(highest, value)
                reader.send("GET counter")
    assert min(floors.values()) > last // 2, "every reader has kept reading"


@at_leader_and_follower
def test_replyseq_advances_with_each_write_that_has_an_effect(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    client.ask("CLIENT REPLYSEQ ON")
    first, reply = client.ask("SET key 1")
    assert reply == b"OK"
    assert client.ask("SET key 2") == [first + 1, b"OK"]
    assert client.ask("GET key") == [first + 1, b"2"]
    assert client.ask("MSET a 1 b 2") == [first + 2, b"OK"]
    assert client.ask("INCR a") == [first + 3, 2]
    assert client.ask("UPD missing x") == [first + 3, "-ERR no such key"]
    assert client.ask("DEL missing") == [first + 3, 0]
    assert client.ask("SET key 3 NX") == [first + 3, None]
    assert client.ask("DBSIZE") == [first + 3, 3]
    assert client.ask("PING")[1] == b"PONG"
    assert info(cluster, "A")["last_seq"] == first + 3
    client.send(*(request for number in range(50) for request in (f"SET key {number}", "GET key")))
    cluster.run(10)
    writes, reads = client.replies[::2], client.replies[1::2]
    assert [seq for seq, _ in writes] == list(range(first + 4, first + 54))
    assert [value for _, value in reads] == [b"%d" % number for number in range(50)]
    assert all(write[0] <= read[0] for write, read in zip(writes, reads, strict=True))


def test_replyseq_of_concurrent_writes_is_their_position_in_the_log() -> None:
    rng = random.Random(5)
    cluster = led_by("A")
    clients = {id: cluster.client(id) for id in "ABC"}
    count = size(20, 20, long=200)
    for client in clients.values():
        client.ask("CLIENT REPLYSEQ ON")
    for number in range(count):
        for id, client in clients.items():
            client.send(f"SET {id}{number} v")
        delay_a_random_link(cluster, rng)
    cluster.heal()
    check_converged(cluster)
    log = cluster.log("A")
    assert len(log) == 1 + 3 * count
    for id, client in clients.items():
        assert [reply for _, reply in client.replies] == [b"OK"] * count
        assert [log[seq - 1][1] for seq, _ in client.replies] == [f"{id}{number}".encode() for number in range(count)]


@at_leader_and_follower
def test_wait_for_more_replicas_than_exist_returns_at_its_timeout(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    client.ask("SET key value")
    assert client.ask("WAIT 1 3000") >= 1
    assert client.ask("WAIT 2 3000") == 2
    client.send("WAIT 3 300")
    cluster.run(290)
    assert client.replies == []
    cluster.run(70)
    assert client.take() == [2]


@at_leader_and_follower
def test_wait_counts_a_crashed_follower_only_after_it_has_caught_up(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    assert client.ask("WAIT 2 1000") == 2
    cluster.crash("C")
    client.send("SET key value", "WAIT 1 2000", "WAIT 2 300")
    cluster.run(400)
    assert client.take() == [b"OK", 1, 1]
    client.send("WAIT 2 3500")
    cluster.start("C")
    cluster.run(200)
    assert client.take() == [2]


def test_info_reports_the_liveness_and_lag_of_each_member() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    cluster.client("A").send(*(f"SET key{number} v" for number in range(50)))
    cluster.run(200)
    fields = info(cluster, "A")
    assert fields["member_A"] == fields["member_B"] == {"alive": 1, "lag": 0, "room": 1}
    assert fields["member_C"]["alive"] == 0
    assert fields["member_C"]["lag"] >= 50
    cluster.start("C")
    check_converged(cluster)
    assert info(cluster, "A")["member_C"] == {"alive": 1, "lag": 0, "room": 1}
