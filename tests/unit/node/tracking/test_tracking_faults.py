"""Tests that an invalidation is never missed, or the connection closes. Node A leads at first."""

import pytest

from kvnode import versions
from kvnode.node.protocol.tracking import Stamps
from tests.support.node.tracking import ALL, OK, any_node, exchange, invalidation, tracking, write
from tests.support.small_cluster import led_by

K = invalidation("k")
CHANNEL = b"__redis__:invalidate"


def test_tracking_survives_changes_of_role():
    cluster = led_by("A", request_timeout_ms=300)
    clients = [tracking(cluster, node, reads="k") for node in "ABC"]
    cluster.elect("B")
    cluster.run(700)
    write(cluster, "SET k 1")
    assert [client.take() for client in clients] == [[K]] * 3


@pytest.mark.parametrize("times_out", [False, True])
def test_a_lost_write_does_not_hide_the_write_that_takes_its_seq(times_out):
    cluster = led_by("A")
    client, other = tracking(cluster, "A", "NOLOOP", reads="k"), tracking(cluster, "A", reads="a")
    cluster.partition("A")
    assert exchange(client, "SET a 1; SET b 1") == []
    if times_out:
        sessions = cluster["A"].sessions
        sessions.answer_unknown(sessions.clients[client.id].pending_replies[0])
    cluster.elect("B")
    write(cluster, "SET k 1", "B")
    cluster.heal()
    cluster.run(200)
    assert K in client.take()
    assert other.take() == ([] if times_out else [invalidation("a")])


def test_client_caching_stays_with_a_read_that_runs_again():
    cluster = led_by("A")
    client = tracking(cluster, "A", "OPTIN")
    cluster.partition("A")
    assert exchange(client, "CLIENT CACHING YES; GET k; GET a") == [OK]
    starting = cluster.client("A")
    assert exchange(starting, "CLIENT TRACKING ON BCAST PREFIX p") == []
    cluster.elect("B")
    cluster.heal()
    cluster.run(200)
    write(cluster, "MSET a 1 k 1")
    assert client.take() == [None, None, K]
    assert starting.take() == [OK]


@pytest.mark.parametrize(("command", "expected"), [("SET k 2", [K, OK]), ("PING", [K, b"PONG"])])
def test_a_reply_waits_for_the_invalidations_before_it(command, expected):
    cluster = led_by("A")
    client = tracking(cluster, "B", reads="k")
    cluster.hold_link(cluster.links["A", "B", "data"])
    write(cluster, "SET k 1")
    assert exchange(client, command) == []
    cluster.heal()
    assert client.take() == expected


@any_node
def test_a_write_and_its_invalidation_arrive_together(node, monkeypatch):
    client = tracking(led_by("A"), node, reads="k")
    received = []
    monkeypatch.setattr(client, "receive", received.append)
    exchange(client, "SET k 1")
    assert received == [b"+OK\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"]


@pytest.mark.parametrize("is_old", [False, True])
def test_without_stamps_a_connection_gets_extra_invalidations(is_old, monkeypatch):
    cluster = led_by("A")
    if is_old:
        monkeypatch.setattr(versions, "STAMPS", versions.SUPPORTED + 1)
    cluster["B"]._message_handlers[Stamps] = lambda *_: is_old and pytest.fail("an older release has no stamps")
    client = tracking(cluster, "B", "NOLOOP", reads="k")
    assert exchange(client, "SET k 1; GET k; GET a; SET k 2") == [K, OK, b"1", None, OK, K]
    assert exchange(client, "EVAL return(redis.call('GET','k')) 0") == [b"2", ALL]


@pytest.mark.parametrize(
    ("node", "fault"),
    [
        ("A", lambda cluster: cluster.hold("A")),
        ("B", lambda cluster: cluster.partition("B")),
        ("B", lambda cluster: cluster.hold_link(cluster.links["A", "B", "data"])),
    ],
)
def test_a_node_that_gets_no_records_closes_its_tracking_connections(node, fault):
    cluster = led_by("A", request_timeout_ms=300)
    target, plain = cluster.client(node), cluster.client(node)
    target.ask("HELLO 3")
    client, redirecting = tracking(cluster, node, reads="k"), tracking(cluster, node, f"REDIRECT {target.id}")
    fault(cluster)
    exchange(cluster.client("C"), "SET other 1")
    cluster.run(700)
    assert (client.take(), target.take()) == ([ALL], [ALL])
    assert [each.is_closed for each in (client, redirecting, target, plain)] == [True, True, True, False]
    assert cluster.hosts[node].logged("tracking clients disconnected")[0]["count"] == 2


def test_a_follower_with_a_full_disk_invalidates_what_it_applies():
    cluster = led_by("A")
    client = tracking(cluster, "B", reads="k")
    cluster.fill_disk("B")
    assert exchange(client, "SET k 0; GET k") == [OK, K, b"0"]
    write(cluster, "SET k 1")
    cluster.run(300)
    assert client.take() == [K]


def test_a_node_that_discards_its_log_closes_its_tracking_connections():
    cluster = led_by("A")
    client = tracking(cluster, "B", reads="k")
    cluster.stop_disk("B")
    cluster["B"].restart.resync(0, "a test")
    cluster.hosts["B"].turn()
    assert client.take() == [ALL]
    assert client.is_closed


@any_node
@pytest.mark.parametrize("is_own", [False, True])
def test_redirected_invalidations_wait_for_the_subscription(node, is_own):
    cluster = led_by("A")
    target = cluster.client(node)
    client = target if is_own else cluster.client(node)
    assert exchange(client, f"CLIENT TRACKING ON BCAST REDIRECT {target.id}; CLIENT GETREDIR") == [OK, target.id]
    write(cluster, "SET k 1")
    replies = exchange(target, "SUBSCRIBE __redis__:invalidate")
    assert replies == [[b"subscribe", CHANNEL, 1], [b"message", CHANNEL, [b"k"]]]
    write(cluster, "FLUSHALL")
    assert target.take() == [[b"message", CHANNEL, None]]


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_connection_closes_when_an_invalidation_finds_its_target_gone(protocol):
    cluster = led_by("A")
    target = cluster.client("B")
    client = tracking(cluster, "B", f"REDIRECT {target.id}", "k", f"HELLO {protocol}")
    target.close()
    assert {b"flags=tR", b"redir=%d" % target.id} <= set(client.ask("CLIENT INFO").split())
    assert "same node" in client.ask(f"CLIENT TRACKING ON REDIRECT {target.id}")
    write(cluster, "SET k 1")
    assert client.take() == [[b"tracking-redir-broken", target.id]] * (protocol == 3)
    assert client.is_closed


def test_a_connection_that_cannot_get_its_invalidations_closes():
    cluster = led_by("A", request_timeout_ms=200)
    client = tracking(cluster, "B", reads="k", hello="HELLO 2")
    write(cluster, "SET k 1")
    cluster.run(300)
    assert client.take() == []
    assert client.is_closed


def test_the_target_learns_that_an_idle_connection_no_longer_tracks():
    cluster = led_by("A", timeout=1)
    target = cluster.client("B")
    target.ask([b"SUBSCRIBE", CHANNEL])
    client = tracking(cluster, "B", f"REDIRECT {target.id}", "k")
    cluster.run_until(lambda: client.is_closed)
    assert target.take() == [[b"message", CHANNEL, None]]


def test_a_connection_that_starts_tracking_without_a_quorum_is_closed_in_time():
    cluster = led_by("A", request_timeout_ms=300)
    cluster.crash("A", "C")
    cluster.run(2000)
    client = cluster.client("B").send("HELLO 3", "CLIENT TRACKING ON")
    cluster.run(400)
    assert client.is_closed
