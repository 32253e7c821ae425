"""Tests what clients see of a node that cannot serve them. A is the first leader."""

import pytest

from kvnode.node import events as ev
from kvnode.node.sessions.unavailable import replies_before_closing
from tests.support.node.clients import codes
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by

any_node = pytest.mark.parametrize("node", "AB")
TIMEOUT_MS = 4_000  # the default of request_timeout_ms
INTRODUCTION = "CLIENT SETINFO LIB-NAME kvclient"


def lose_quorum(cluster, node):
    for other in set("ABC") - {node}:
        cluster.crash(other)


def regain_quorum(cluster):
    cluster.start(*(id for id, host in cluster.hosts.items() if host.machine is None))
    cluster.run(3_000)


def outcome(client):
    return codes(client.take()), client.is_closed


# Blocking commands


@pytest.mark.parametrize("key", ["jobs", "queue:jobs"])
@any_node
def test_a_waiter_gets_the_pop_that_commits_long_after_its_timeout(node, key):
    cluster = led_by("A")
    cluster.client("A").ask(f"RPUSH {key} a b")
    cluster.hold("A>B A>C")
    client = cluster.client(node).send(f"BLPOP {key} 1")
    cluster.settle()
    cluster.partition("A B")
    cluster.run(15 * TIMEOUT_MS)
    assert outcome(client) == ([], False)
    cluster.crash("C")
    cluster.heal()
    cluster.run(20_000)
    assert client.take() == [[key.encode(), b"a"]]
    assert cluster.client("B").ask(f"LRANGE {key} 0 -1") == [b"b"]


def test_a_leader_without_a_quorum_does_not_give_up_a_forwarded_pop():
    cluster = led_by("A", "ABCDE")
    cluster.client("A").ask("RPUSH jobs a")
    for id in "CDE":
        cluster.crash(id)
    client = cluster.client("B").send("BLPOP jobs 0")
    cluster.run(3 * TIMEOUT_MS)
    cluster.start("C")
    cluster.run(3_000)
    assert client.take() == [[b"jobs", b"a"]]


@pytest.mark.parametrize(("key", "is_closed"), [("jobs", False), ("queue:jobs", True)])
def test_with_the_setting_a_waiter_may_leave_only_if_a_receipt_protects_its_pop(key, is_closed):
    cluster = led_by("A", close_when_unavailable=1)
    cluster.client("A").ask(f"RPUSH {key} a")
    lose_quorum(cluster, "A")
    client = cluster.client("A").send(f"BLPOP {key} 0")
    cluster.run(2 * TIMEOUT_MS)
    assert outcome(client) == ([], is_closed)
    regain_quorum(cluster)
    cluster.run(11_000)
    assert len(client.take()) + cluster.client("A").ask(f"LLEN {key}") == 1


@pytest.mark.parametrize("end", ["shutdown", "kill"])
def test_pop_with_an_unknown_outcome_blocks_neither_shutdown_nor_client_kill(end):
    cluster = led_by("A")
    cluster.client("A").ask("RPUSH jobs a")
    lose_quorum(cluster, "A")
    client = cluster.client("A").send("BLPOP jobs 0")
    cluster.run(2 * TIMEOUT_MS)
    if end == "shutdown":
        cluster.hosts["A"].post(ev.SHUTDOWN)
    else:
        cluster.client("A").ask(f"CLIENT KILL ID {client.id}")
    cluster.run(300)
    assert outcome(client) == ([], True)


@pytest.mark.parametrize("command", ["BRPOP k 1", "BRPOP queue:k 1", "XREAD BLOCK 1000 STREAMS k $", "BZPOPMIN k 0"])
@pytest.mark.parametrize("delay_ms", [0, 2_000, 3 * TIMEOUT_MS])
@any_node
def test_a_blocking_command_gets_no_temporary_error(node, delay_ms, command):
    cluster = led_by("A")
    lose_quorum(cluster, node)
    cluster.run(delay_ms)
    client = cluster.client(node).send(command)
    cluster.run(3 * TIMEOUT_MS)
    assert outcome(client) == ([], True)


def test_a_node_that_resyncs_closes_in_place_of_a_queued_blocking_command():
    cluster = led_by("A")
    cluster.hold("A>B")
    client = cluster.client("B").send("GET k", "BLPOP k 0", "PING")
    cluster.settle()
    cluster["B"].restart.resync(1, "for the test")
    cluster.hosts["B"].turn()
    assert outcome(client) == (["-CLUSTERDOWN"], True)


# Subscriptions


@any_node
def test_a_subscription_waits_for_the_quorum(node):
    cluster = led_by("A")
    lose_quorum(cluster, node)
    cluster.run(2 * TIMEOUT_MS)
    client = cluster.client(node).send("HELLO 3", "SUBSCRIBE news", "EXISTS k")
    cluster.run(15 * TIMEOUT_MS)
    assert len(client.take()) == 1
    regain_quorum(cluster)
    cluster.client("C").ask("PUBLISH news hello")
    cluster.run(60)
    assert outcome(client) == ([[b"subscribe", b"news", 1], 0, [b"message", b"news", b"hello"]], False)


@pytest.mark.parametrize("closes", [0, 1])
def test_a_waiting_subscription_is_closed_with_the_setting_or_after_the_end_of_input(closes):
    cluster = led_by("A", close_when_unavailable=closes)
    cluster.partition("B")
    cluster.run(2 * TIMEOUT_MS)
    client = cluster.client("B").send("SUBSCRIBE news")
    if not closes:
        client.host.post(ev.CLIENT_EOF, client.id)
    cluster.run(TIMEOUT_MS + 200)
    assert outcome(client) == ([], True)


@pytest.mark.parametrize(
    ("closes", "commands", "replies"),
    [
        (0, ["SET k v"], ["-CLUSTERDOWN"]),
        (0, ["SUBSCRIBE news"], []),
        (0, ["BLPOP k 0"], []),
        (1, ["SET k v"], []),
        (1, ["HELLO 3", INTRODUCTION], ["-CLUSTERDOWN"]),
    ],
)
def test_a_connection_that_opens_during_a_shutdown(closes, commands, replies):
    cluster = led_by("A", close_when_unavailable=closes)
    cluster.hosts["B"].post(ev.SHUTDOWN)
    client = cluster.client("B").send(*commands)
    cluster.settle()
    assert outcome(client) == (replies, True)


# The setting


@pytest.mark.parametrize(
    "commands", [["SET k v"], ["GET k"], ["MULTI", "INCR k", "EXEC"], ["EVAL return(redis.call('incr','k')) 0"]]
)
@pytest.mark.parametrize("delay_ms", [0, 2_000])
@any_node
def test_with_the_setting_a_node_without_a_quorum_closes_instead_of_answering(node, delay_ms, commands):
    cluster = led_by("A", close_when_unavailable=1)
    lose_quorum(cluster, node)
    cluster.run(delay_ms)
    client = cluster.client(node).send("ECHO before", *commands, "ECHO after")
    cluster.run(TIMEOUT_MS + 200)
    assert outcome(client) == ([b"before", *[b"OK", b"QUEUED"][: len(commands) - 1]], True)
    assert b"errorstat_" in cluster.client(node).ask("INFO errorstats")
    regain_quorum(cluster)
    assert cluster.client(node).ask("SET k v") == b"OK"


def test_with_the_setting_an_error_that_the_leader_forwards_closes_too():
    cluster = led_by("A", "ABCDE", close_when_unavailable=1)
    for id in "CDE":
        cluster.crash(id)
    client = cluster.client("B").send("SET k 1", "SET k 2")
    cluster.run(2 * TIMEOUT_MS)
    assert outcome(client) == ([], True)


@pytest.mark.parametrize("command", ["SET k v", "BLPOP k 1", "SUBSCRIBE news"])
def test_kvclient_gets_the_errors_whatever_its_user_may_do(command):
    cluster = secured(b"user worker on >worker-pw ~* &* +set +blpop +subscribe\n", close_when_unavailable=1)
    client = log_in(cluster, "B", "worker")
    assert client.ask(INTRODUCTION) == b"OK"
    cluster.partition("B")
    cluster.run(2 * TIMEOUT_MS if command.startswith("SUB") else 0)
    client.send(command.replace(" 1", " 0.001"))
    cluster.run(TIMEOUT_MS + 200)
    assert outcome(client) == (([], True) if command.startswith("BLPOP") else (["-CLUSTERDOWN"], False))


def test_errors_that_a_new_connection_would_meet_again_stay():
    cluster = led_by("A", close_when_unavailable=1, cluster_version_max=1)
    client = cluster.client("B").send("RPUSH k a", [b"EVAL", b"return {err='UNKNOWN job'}", b"0"])
    cluster.run(TIMEOUT_MS)
    assert outcome(client) == (["-CLUSTERDOWN", "-UNKNOWN"], False)
    cluster.partition("B")
    cluster.run(TIMEOUT_MS)
    client.send("SENTINEL MASTER mymaster")
    cluster.run(TIMEOUT_MS + 200)
    assert outcome(client) == (["-CLUSTERDOWN"], False)


def test_forwarded_replies_are_cut_between_two_replies():
    error = b"-UNKNOWN the command may or may not have been applied\r\n"
    kept = b"+OK\r\n$%d\r\n\r\n%b\r\n*2\r\n%%1\r\n:1\r\n_\r\n%b$-1\r\n*-1\r\n" % (len(error) + 2, error, error)
    assert replies_before_closing([[b"GET", b"k"]], [kept], True) is None
    assert replies_before_closing([[b"GET", b"k"]], [kept + error + b"+OK\r\n"], True) == [kept]


@pytest.mark.parametrize(("second", "is_closed"), [(INTRODUCTION, True), ("PING", False)])
def test_a_stopping_node_closes_kvclient_with_its_last_reply_and_keeps_serving_a_pipeline(second, is_closed):
    cluster = led_by("A")
    client = cluster.client("B")
    client.send("HELLO 2", second)
    cluster.run(10)
    assert len(client.take()) == 2
    client.send("SET k v")
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.run(50)
    assert outcome(client) == ([b"OK"], is_closed)
