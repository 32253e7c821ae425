"""Tests publish and subscribe on an in-process cluster. A is the first leader."""

import pytest

from kvnode.node.commands.pubsub import NAMES_AT_ONCE
from kvnode.node.pubsub import subscriptions
from tests.support.node.failovers import any_fault
from tests.support.small_cluster import led_by

TIMEOUT_MS = 4_000  # the default of request_timeout_ms


def subscriber(cluster, node, command="SUBSCRIBE c"):
    client = cluster.client(node)
    verb, name = command.encode().split()
    assert client.ask(command) == [verb.lower(), name, 1]
    return client


def payloads(client):
    client.host.cluster.run(60)  # Let the followers learn of the commit.
    return [message[-1] for message in client.take()]


def test_all_subscribers_get_the_messages_of_all_nodes_in_one_order():
    cluster = led_by("A")
    subscribers = [subscriber(cluster, node) for node in "ABC"]
    publishers = [cluster.client(node).send(*(f"PUBLISH c {node}{n}" for n in range(3))) for node in "CBA"]
    first, *others = map(payloads, subscribers)
    assert len(set(first)) == 9
    assert others == [first, first]
    assert [publisher.take() for publisher in publishers] == [[3, 3, 3]] * 3


def test_channels_patterns_and_shard_channels_are_separate_and_ignore_the_database():
    cluster = led_by("A")
    plain, shard = subscriber(cluster, "B", "SUBSCRIBE news"), subscriber(cluster, "C", "SSUBSCRIBE news")
    pattern = subscriber(cluster, "A", "PSUBSCRIBE n*s")
    publisher = cluster.client("B").send(
        "SELECT 3", "PUBLISH news 1", "SPUBLISH news 2", "PUBLISH nets 3", "PUBLISH x 4"
    )
    cluster.run(60)
    assert publisher.take() == [b"OK", 2, 1, 1, 0]
    assert plain.take() == [[b"message", b"news", b"1"]]
    assert shard.take() == [[b"smessage", b"news", b"2"]]
    assert pattern.take() == [[b"pmessage", b"n*s", b"news", b"1"], [b"pmessage", b"n*s", b"nets", b"3"]]


def test_a_message_is_delivered_only_after_it_commits():
    cluster = led_by("A")
    client = subscriber(cluster, "A")
    cluster.hold("B>A C>A")
    cluster.client("A").send("MULTI", "SET k v", "PUBLISH c 1", "EXEC")
    assert payloads(client) == []
    cluster.release("B>A C>A")
    assert payloads(client) == [b"1"]


def test_a_message_is_logged_although_the_leader_knows_no_subscriber():
    cluster = led_by("A")
    cluster.hold("B>A")
    client = subscriber(cluster, "B")
    assert cluster.client("A").ask("PUBLISH c 1") == 0
    cluster.release("B>A")
    assert payloads(client) == [b"1"]


def test_the_messages_of_an_aborted_script_are_not_delivered():
    cluster = led_by("A", script_memory_bytes_max=4 * 1024 * 1024)
    client = subscriber(cluster, "A")
    script = b"redis.call('PUBLISH', 'c', 'lost') local t = {} for i = 1, 1e7 do t[i] = i end"
    assert cluster.client("B").ask([b"EVAL", script, b"0"]).startswith("-ERR")
    assert cluster.client("B").ask([b"EVAL", b"return redis.call('PUBLISH', 'c', 'kept')", b"0"]) == 1
    assert payloads(client) == [b"kept"]


@any_fault
def test_a_failover_causes_no_gap_and_no_repeat(fault):
    cluster = led_by("A")
    subscribers, publisher = [subscriber(cluster, node) for node in "BC"], cluster.client("B")
    publisher.ask("PUBLISH c 1")
    cluster.hold("A>B")
    publisher.send("PUBLISH c 2")
    cluster.settle()
    publisher.send("PUBLISH c 3")
    fault(cluster)
    cluster.run(500)
    assert list(map(payloads, subscribers)) == [[b"1", b"2", b"3"]] * 2


def test_a_node_that_is_catching_up_delays_a_subscription():
    cluster = led_by("A")
    cluster.crash("B")
    cluster.client("A").ask("PUBLISH c old")
    cluster.hold("A>B")
    cluster.start("B")
    client = cluster.client("B").send("SUBSCRIBE c")
    cluster.run(100)
    assert client.take() == []
    cluster.release("A>B")
    cluster.run(200)
    cluster.client("A").ask("PUBLISH c new")
    assert payloads(client) == [1, b"new"]


def test_a_node_without_a_leader_closes_its_subscriptions():
    cluster = led_by("A")
    client = subscriber(cluster, "B")
    cluster.partition("B")
    cluster.run(TIMEOUT_MS - 100)
    assert not client.is_closed
    assert cluster.client("A").ask("PUBSUB NUMSUB c") == [b"c", 0]
    cluster.run(300)
    assert client.is_closed


def test_a_node_that_restarts_closes_its_subscriptions_and_waiters():
    cluster = led_by("A")
    client, waiter = subscriber(cluster, "B"), cluster.client("B").send("BLPOP k 0")
    cluster.settle()
    cluster["B"].restart.on_received(1)
    assert set(cluster["B"].current_turn.outputs.client_closes) == {client.id, waiter.id}


def test_subscribers_are_disconnected_if_delivery_falls_too_far_behind(monkeypatch):
    monkeypatch.setattr(subscriptions, "BACKLOG_BYTES_MAX", 1_000)
    cluster = led_by("A")
    client = subscriber(cluster, "B")
    cluster.client("A").send("MULTI", *["PUBLISH c x"] * 10, "EXEC")
    assert (payloads(client), client.is_closed) == ([], True)


def test_a_large_fan_out_is_spread_over_turns(monkeypatch):
    monkeypatch.setattr(subscriptions, "DELIVERY_BYTES_PER_TURN", 1)
    cluster = led_by("A")
    client, turns = subscriber(cluster, "A"), cluster["A"].current_turn.number
    cluster.client("A").send(*(f"PUBLISH c {n}" for n in range(100)))
    assert payloads(client) == [b"%d" % n for n in range(100)]
    assert cluster["A"].current_turn.number >= turns + 100


def test_every_node_counts_the_subscribers_of_the_cluster():
    cluster = led_by("A")
    clients = [subscriber(cluster, node) for node in "ABB"]
    subscriber(cluster, "B", "PSUBSCRIBE p*"), subscriber(cluster, "C", "PSUBSCRIBE p*")
    subscriber(cluster, "C", "SSUBSCRIBE s")
    cluster.crash("C")
    cluster.start("C")
    cluster.run(1_000)
    clients[1].close()
    cluster.run(60)
    questions = ["CHANNELS", "CHANNELS x*", "NUMSUB c d", "NUMPAT", "SHARDCHANNELS", "SHARDNUMSUB s"]
    for node in "ABC":
        replies = [cluster.client(node).ask(f"PUBSUB {question}") for question in questions]
        assert replies == [[b"c"], [], [b"c", 2, b"d", 0], 1, [], [b"s", 0]]
    assert b"pubsub_channels:1\r\npubsub_patterns:1\r\n" in cluster.client("B").ask("INFO stats")
    assert b" flags=P db=0 sub=1 psub=0 " in cluster.client("A").ask("CLIENT LIST TYPE pubsub")


@pytest.mark.parametrize("node", "AB")
def test_a_resp2_subscriber_may_only_manage_its_subscriptions(node):
    cluster = led_by("A")
    client = cluster.client(node).send(
        "SET k v", "SUBSCRIBE a b", "GET k", "MULTI", "PING", "PSUBSCRIBE *", "SSUBSCRIBE a"
    )
    client.send("UNSUBSCRIBE", "UNSUBSCRIBE", "RESET", "PUBLISH a 1", "GET k")
    cluster.run(60)
    only = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    assert client.take() == [
        b"OK",
        [b"subscribe", b"a", 1],
        [b"subscribe", b"b", 2],
        f"-ERR Can't execute 'get': {only}",
        f"-ERR Can't execute 'multi': {only}",
        [b"pong", b""],
        [b"psubscribe", b"*", 3],
        [b"ssubscribe", b"a", 1],
        [b"unsubscribe", b"a", 2],
        [b"unsubscribe", b"b", 1],
        [b"unsubscribe", None, 1],
        b"RESET",
        0,
        b"v",
    ]


def test_a_resp3_subscriber_gets_pushes_between_its_replies():
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("HELLO 3")
    received = []
    client.receive = received.append
    client.send("SUBSCRIBE c", "PING", "BLPOP k 0")
    cluster.settle()
    cluster.client("A").ask("PUBLISH c 1")
    cluster.run(60)
    confirmation, message = (
        b">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n",
        b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n1\r\n",
    )
    assert b"".join(received) == confirmation + b"+PONG\r\n" + message


def test_one_command_subscribes_to_many_channels():
    cluster = led_by("A")
    names = [b"%d" % number for number in range(2 * NAMES_AT_ONCE + 1)]
    client = cluster.client("B").send([b"SUBSCRIBE", *names], "UNSUBSCRIBE", "PING")
    cluster.settle()
    assert client.take() == [
        *([b"subscribe", name, count] for count, name in enumerate(names, 1)),
        *([b"unsubscribe", name, len(names) - count] for count, name in enumerate(names, 1)),
        b"PONG",
    ]
    assert cluster.client("A").ask("PUBSUB CHANNELS") == []


def test_long_names_and_too_many_patterns_are_refused_as_a_whole():
    cluster = led_by("A", subscription_bytes_max=1 << 20)
    client = cluster.client("B")
    for request in (
        [b"SUBSCRIBE", b"c", b"x" * 1_025],
        [b"PUBLISH", b"x" * 1_025, b"message"],
        [b"PSUBSCRIBE", *(b"%d*" % number for number in range(10_000))],
    ):
        assert "the limit is" in client.ask(request)
    assert client.ask("PING") == b"PONG"


def test_sentinel_clients_are_notified_of_a_new_leader():
    cluster = led_by("A")
    cluster.run(100)
    commands = "SUBSCRIBE +switch-master", "PSUBSCRIBE +*", "PSUBSCRIBE *"
    exact, pattern, everything = (subscriber(cluster, "B", command) for command in commands)
    old = cluster.client("B").ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    cluster.crash("A")
    cluster.elect("C")
    cluster.run(100)
    new = cluster.client("B").ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert old != new
    switch, demotion = b" ".join([b"mymaster", *old, *new]), b"slave %b:%b %b %b @ mymaster %b %b" % (*old, *old, *new)
    assert (payloads(exact), payloads(pattern)) == ([switch], [switch, demotion])
    assert payloads(everything) == []


def test_a_message_for_many_patterns_is_spread_over_turns(monkeypatch):
    monkeypatch.setattr(subscriptions, "DELIVERY_BYTES_PER_TURN", 1)
    cluster = led_by("A")
    patterns = [b"c" + b"*" * count for count in range(1, 50)]
    client = cluster.client("A").send([b"PSUBSCRIBE", *patterns])
    cluster.settle()
    client.take()
    turns = cluster["A"].current_turn.number
    cluster.client("A").send("PUBLISH c 1", "PUBLISH c 2")
    cluster.settle()
    assert client.take() == [[b"pmessage", pattern, b"c", number] for number in (b"1", b"2") for pattern in patterns]
    assert cluster["A"].current_turn.number >= turns + 2 * len(patterns)
