"""Tests that a reply on a subscribed connection follows every message that was published before its request."""

import pytest

from kvnode.node.peers.wire import channel_of
from kvnode.node.pubsub import subscriptions
from kvnode.raft.messages import ReadIndexReply
from tests.support.node.failovers import any_fault
from tests.support.small_cluster import led_by

any_node = pytest.mark.parametrize("node", "AB")


def subscribed(cluster, node, command="SUBSCRIBE old"):
    client = cluster.client(node)
    client.ask(command)
    return client


def publish(cluster, *messages):
    for message in messages:
        cluster.client("A").ask(f"PUBLISH {message}")


def received(client):
    return [b" ".join(part for part in reply if isinstance(part, bytes)).decode() for reply in client.take()]


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("UNSUBSCRIBE", [b"unsubscribe", b"old", 0]),
        ("SUBSCRIBE new", [b"subscribe", b"new", 2]),
        ("PING", [b"pong", b""]),
        ("RESET", b"RESET"),
        ("QUIT", b"OK"),
    ],
)
@any_node
def test_a_reply_follows_a_message_whose_publish_has_returned(node, command, reply):
    cluster = led_by("A")
    client = subscribed(cluster, node)
    publish(cluster, "old 1")
    client.send(command)
    cluster.run(60)
    assert client.take() == [[b"message", b"old", b"1"], reply]


def test_a_reply_follows_a_backlog_that_takes_many_turns(monkeypatch):
    monkeypatch.setattr(subscriptions, "DELIVERY_BYTES_PER_TURN", 1)
    cluster = led_by("A")
    client = subscribed(cluster, "B")
    cluster.client("A").send(*(f"PUBLISH old {number}" for number in range(30)))
    cluster.settle()
    client.send("UNSUBSCRIBE")
    cluster.run(60)
    assert received(client) == [*(f"message old {number}" for number in range(30)), "unsubscribe old"]


def test_a_later_command_does_not_use_the_barrier_of_an_earlier_one():
    cluster = led_by("A")
    early, late = subscribed(cluster, "B", "SUBSCRIBE other"), subscribed(cluster, "B")
    cluster.hold("A>B")
    early.send("PING")
    cluster.settle()
    publish(cluster, "old 1")
    late.send("UNSUBSCRIBE")
    cluster.settle()
    cluster.heal()
    cluster.run(60)
    assert received(late) == ["message old 1", "unsubscribe old"]


@any_fault
def test_the_order_holds_through_a_failover(fault):
    cluster = led_by("A")
    client = subscribed(cluster, "B")
    cluster.hold("A>B")
    publish(cluster, "old 1")
    client.send("UNSUBSCRIBE")
    cluster.settle()
    fault(cluster)
    cluster.run(1_000)
    assert received(client) == ["message old 1", "unsubscribe old"]


def test_a_deposed_leader_does_not_answer_from_its_own_state():
    cluster = led_by("A")
    client = subscribed(cluster, "A")
    cluster.hold("A")
    cluster.elect("C")
    cluster.run(10)
    cluster.client("C").ask("PUBLISH old 1")
    client.send("UNSUBSCRIBE")
    cluster.run(100)
    cluster.heal()
    cluster.run(1_000)
    assert received(client) == ["message old 1", "unsubscribe old"]


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (["SUBSCRIBE new"], ["message old 0", "subscribe new", "message new 1", "message old 2"]),
        (["UNSUBSCRIBE old", "SUBSCRIBE new"], ["message old 0", "unsubscribe old", "subscribe new", "message new 1"]),
        (["PSUBSCRIBE n*"], ["message old 0", "psubscribe n*", "pmessage n* new 1", "message old 2"]),
    ],
)
def test_a_subscription_gets_the_messages_that_overtake_its_barrier(commands, expected):
    """Celery subscribes to a result and goes on without waiting for the confirmation."""
    cluster = led_by("A")
    client = subscribed(cluster, "B")
    publish(cluster, "old 0")
    confirmations = cluster.links["A", "B", channel_of(ReadIndexReply(0, 0, 0))]
    client.send(*commands)
    cluster.hold_link(confirmations)
    cluster.settle()
    held = confirmations.in_flight[cluster.hosts["B"]].pop()
    cluster.release_link(confirmations)
    publish(cluster, "new 1", "old 2")
    cluster.run(20)
    assert cluster["B"].applier.applied_seq == cluster["A"].applier.applied_seq
    confirmations.in_flight[cluster.hosts["B"]].append(held)
    cluster.run(60)
    assert received(client) == expected


def test_at_the_leader_a_subscription_gets_what_a_later_read_has_missed():
    cluster = led_by("A")
    client = subscribed(cluster, "A")
    client.send("SUBSCRIBE result")
    reader = cluster.client("A").send("GET result")
    cluster.client("A").send("MULTI", "SET result 1", "PUBLISH result 1", "EXEC")
    cluster.run(60)
    assert (reader.take(), received(client)) == ([None], ["subscribe result", "message result 1"])


def test_blocked_subscriber_delays_no_message():
    cluster = led_by("A")
    blocked, other = cluster.client("B"), subscribed(cluster, "B")
    blocked.ask("HELLO 3"), blocked.ask("SUBSCRIBE old")
    blocked.send("BLPOP k 0", "PING")
    cluster.settle()
    publish(cluster, "old 1")
    cluster.run(60)
    assert received(other) == received(blocked) == ["message old 1"]


def test_a_command_that_times_out_at_a_lagging_node_closes_only_its_own_connection():
    cluster = led_by("A")
    client, other = subscribed(cluster, "B"), subscribed(cluster, "B")
    cluster.hold_link(cluster.links["A", "B", "data"])
    publish(cluster, "old 1")
    client.send("PING")
    cluster.run(5_000)
    cluster.heal()
    cluster.run(200)
    assert (client.take(), client.is_closed, received(other)) == ([], True, ["message old 1"])


def test_a_command_that_waits_for_a_lost_quorum_ends_with_its_connection():
    cluster = led_by("A")
    client = subscribed(cluster, "B")
    cluster.partition("B")
    client.send("PING")
    cluster.run(5_000)
    assert (client.take(), client.is_closed) == ([], True)
    cluster.heal()
    cluster.run(1_000)
    assert not cluster["B"].services.subscriptions.order.queue


@any_node
def test_client_reply_suppresses_neither_confirmations_nor_messages(node):
    cluster = led_by("A")
    client = cluster.client(node).send("CLIENT REPLY OFF", "SUBSCRIBE a b", "PING", "SUBSCRIBE")
    skipping = cluster.client(node).send("CLIENT REPLY SKIP", "SUBSCRIBE c", "PING x")
    cluster.settle()
    publish(cluster, "a 1")
    client.send("UNSUBSCRIBE a")
    cluster.run(10)
    assert received(client) == ["subscribe a", "subscribe b", "message a 1", "unsubscribe a"]
    assert received(skipping) == ["subscribe c", "pong x"]
