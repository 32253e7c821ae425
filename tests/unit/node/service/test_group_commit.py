"""Tests for group commit: when a batch waits for more writes, and when it is proposed immediately."""

from __future__ import annotations

from kvnode.node import events as ev
from kvnode.node.service.batches import LINGER_MS
from tests.support.small_cluster import Client, Cluster, led_by


def answered_together(cluster: Cluster, count: int) -> list[Client]:
    """Return clients whose writes shared a record and have just been acknowledged."""
    clients = [cluster.client("A") for _ in range(count)]
    cluster.hold("A>B A>C")
    clients[0].send("SET first 1")
    cluster.settle()
    for client in clients[1:]:
        client.send("SET other 1")
    cluster.settle()
    cluster.release("A>B A>C")
    cluster.settle()
    assert all(client.take() == [b"OK"] for client in clients)
    return clients


def test_one_client_never_waits() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    for number in range(5):
        assert client.ask(f"SET k {number}") == b"OK"  # No time passes during `ask`.


def test_batch_waits_for_the_clients_of_the_previous_batch() -> None:
    cluster = led_by("A")
    clients = answered_together(cluster, 9)
    last_seq = cluster["A"].raft.index.last_seq
    clients[0].send("INCR n")
    cluster.settle()
    assert cluster["A"].raft.index.last_seq == last_seq
    for client in clients[1:]:
        client.send("INCR n")
    cluster.settle()
    assert sorted(client.take()[0] for client in clients) == list(range(1, 10))
    assert cluster["A"].raft.index.last_seq == last_seq + 9


def test_batch_delay_is_bounded_and_backs_off_after_a_timeout() -> None:
    cluster = led_by("A")
    clients = answered_together(cluster, 9)
    clients[0].send("SET k 1")
    cluster.settle()
    assert clients[0].replies == []
    cluster.run(LINGER_MS)
    assert clients[0].take() == [b"OK"]
    for client in clients[:3]:
        client.send("SET k 2")
    cluster.settle()
    assert [client.take() for client in clients[:3]] == [[b"OK"]] * 3
    assert clients[0].ask("SET k 3") == b"OK"  # The previous batch had three clients, but this one does not wait.


def test_delayed_batch_is_retried_after_a_leader_change() -> None:
    cluster = led_by("A")
    clients = answered_together(cluster, 9)
    clients[0].send("INCR n")
    cluster.settle()
    cluster.campaign("B")
    cluster.run(50)
    assert clients[0].take() == [1]


def test_batch_that_waits_for_a_commit_does_not_busy_loop() -> None:
    """Two records are in flight. The first commits, so the open batch expects more writes from its clients."""
    cluster = led_by("A")
    leader = cluster.hosts["A"]
    clients = [cluster.client("A") for _ in range(4)]
    cluster.hold("B>A C>A")
    for value in (b"1", b"x" * 40_000):
        for client in clients:
            client.send([b"SET", b"k", value])
        cluster.settle()
    for link in cluster.links.values():
        if link.receiver is leader and link.in_flight[leader]:
            leader.post(ev.LINK_BYTES, link.ids[leader], link.in_flight[leader].popleft())
    leader.turn()
    clients[0].send("SET k 3")
    cluster.run(LINGER_MS + 1)
    assert len(clients[0].replies) == 1
    leader.turn()
    assert leader.outputs.deadline_ms > cluster.now_ms
    assert not leader.outputs.wants_turn
