"""Tests who can publish and receive Sentinel's events, and the Sentinel port."""

from __future__ import annotations

import pytest

from kvnode.store.commands import publish
from tests.support.node.secured import load_users, log_in, pipeline, secured
from tests.support.small_cluster import Client, Cluster, led_by

SWITCH = b"mymaster host 3000 host 3002"
GO_REDIS = "SUBSCRIBE +switch-master +replica-reconf-done"
NODE_REDIS = "PSUBSCRIBE switch-master [-+]sdown +slave +sentinel [-+]odown +slave-reconf-done"
STACK_EXCHANGE = "SUBSCRIBE +switch-master +sentinel"


def at_sentinel_port(cluster: Cluster, id: str, *requests: str) -> Client:
    client = cluster.client(id)
    cluster.settle()
    cluster[id].sessions.clients[client.id].info.is_sentinel = True
    if requests:
        assert [reply for reply in pipeline(client, *requests) if isinstance(reply, str)] == []
    return client


def fail_over(cluster: Cluster) -> None:
    cluster.run(100)
    cluster.crash("A")
    cluster.elect("C")
    cluster.run(100)


@pytest.mark.parametrize("id", "AB")
@pytest.mark.parametrize("channel", ["+switch-master", "+slave", "-sdown", "+sentinel", "+replica-reconf-done"])
def test_no_client_can_publish_an_event(id: str, channel: str) -> None:
    cluster = led_by("A")
    cluster.run(100)
    listener, client = cluster.client("C"), cluster.client(id)
    listener.ask(f"SUBSCRIBE {channel}")
    refusal = f"-ERR the channel '{channel}' is reserved for Sentinel's events"
    assert client.ask(f"PUBLISH {channel} x") == refusal
    assert pipeline(client, "MULTI", f"PUBLISH {channel} x", "EXEC")[-1] == [refusal]
    assert client.ask(f"EVAL redis.call('PUBLISH',ARGV[1],'x') 0 {channel}").startswith(refusal)
    assert client.ask("PUBLISH +15550100 x") == 0
    cluster.run(200)
    assert listener.take() == []


def test_an_event_that_an_older_leader_has_logged_is_not_delivered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish, "SENTINEL_CHANNELS", frozenset())
    cluster = led_by("A")
    cluster.run(100)
    listener = cluster.client("B")
    listener.ask("PSUBSCRIBE +*")
    assert pipeline(cluster.client("A"), "PUBLISH +switch-master x", "PUBLISH +1 y") == [1, 1]
    cluster.run(200)
    assert listener.take() == [[b"pmessage", b"+*", b"+1", b"y"]]


@pytest.mark.parametrize("subscription", [GO_REDIS, NODE_REDIS, STACK_EXCHANGE])
def test_events_need_no_channel_rule(subscription: str) -> None:
    cluster = secured()
    cluster.run(100)
    client = log_in(cluster, "B", "confined")
    assert [reply[1] for reply in pipeline(client, subscription)] == subscription.encode().split()[1:]
    load_users(cluster, b"user confined on >confined-pw +@all")
    fail_over(cluster)
    assert len(client.take()) == 1
    load_users(cluster, b"user confined on >confined-pw +@all -sentinel", "B")
    assert client.is_closed


def test_other_subscriptions_still_need_their_rules() -> None:
    cluster = secured(b"user blind on >blind-pw +@all -sentinel\nuser deaf on >deaf-pw +@connection")
    cluster.run(100)
    for request in ("SUBSCRIBE +slave news", "SUBSCRIBE [-+]sdown", "PSUBSCRIBE *", "SSUBSCRIBE +slave"):
        assert log_in(cluster, "B", "confined").ask(request).startswith("-NOPERM ")
    for user in ("blind", "deaf"):
        assert log_in(cluster, "B", user).ask(GO_REDIS).startswith("-NOPERM ")
        assert at_sentinel_port(cluster, "B", f"AUTH {user} {user}-pw").ask("PSUBSCRIBE *").startswith("-NOPERM ")


def test_the_sentinel_port_delivers_events_and_nothing_else() -> None:
    cluster = secured()
    cluster.run(100)
    everything = at_sentinel_port(cluster, "B", "AUTH confined confined-pw", "PSUBSCRIBE *")
    exact = at_sentinel_port(cluster, "B", "HELLO 3 AUTH confined confined-pw", "SUBSCRIBE news +switch-master")
    at_sentinel_port(cluster, "B", "AUTH confined confined-pw", "PSUBSCRIBE * +*").close()
    application = log_in(cluster, "B", "admin")
    application.ask("PSUBSCRIBE *")
    assert log_in(cluster, "A", "admin").ask("PUBLISH news secret") == 1
    fail_over(cluster)
    assert [message[2] for message in everything.take()] == [b"+switch-master", b"+slave"]
    assert exact.take() == [[b"message", b"+switch-master", SWITCH]]
    assert application.take() == [[b"pmessage", b"*", b"news", b"secret"]]


@pytest.mark.parametrize("id", "AB")
def test_the_sentinel_port_describes_a_sentinel(id: str) -> None:
    client = at_sentinel_port(led_by("A", sentinel_port_offset=20_000), id, "RESET")
    assert client.ask("ROLE") == [b"sentinel", [b"mymaster"]]
    assert client.ask("HELLO")[-4:] == [b"mode", b"sentinel", b"modules", []]
    text = client.ask("INFO")
    for part in (b"redis_mode:sentinel", b"tcp_port:2300", b"address=host:3000,"):
        assert part in text
    assert b"role:" not in text
    assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [b"host", b"3000"]
    assert client.ask("SENTINEL REPLICAS mymaster")[-1][5] == b"3002"
    assert client.ask("SENTINEL SENTINELS mymaster")[-1][5] == b"23002"


@pytest.mark.parametrize("user", ["admin", "confined"])
def test_the_sentinel_port_needs_a_password_and_serves_no_data(user: str) -> None:
    client = at_sentinel_port(secured(), "A")
    for request in ("ROLE", "INFO", "SENTINEL MASTERS", "PSUBSCRIBE *", "GET a"):
        assert client.ask(request).startswith("-NOAUTH ")
    client.ask(f"AUTH {user} {user}-pw")
    for request in ("GET app:a", "set app:a b", "PUBLISH app:a b", "MULTI", "MONITOR", "SSUBSCRIBE a"):
        name = request.split()[0]
        assert client.ask(request) == f"-ERR unknown command '{name}' on the Sentinel port; the client port is 3000"


def test_both_ports_share_their_limits() -> None:
    cluster = led_by("A", clients_max=2, subscription_bytes_max=1024)
    cluster.run(100)
    pipeline(cluster.client("A"), "SUBSCRIBE a b c")
    client = at_sentinel_port(cluster, "A", "SUBSCRIBE a")
    assert "subscription_bytes_max" in client.ask("SUBSCRIBE b")
    assert pipeline(client, "UNSUBSCRIBE", "SUBSCRIBE b")[-1] == [b"subscribe", b"b", 1]
    assert cluster.client("A").ask("PING") == "-ERR max number of clients reached"


def test_the_sentinel_port_waits_for_an_election_but_closes_without_a_quorum() -> None:
    cluster = led_by("A")
    cluster.crash("A")
    client = at_sentinel_port(cluster, "B")
    assert pipeline(client, "PING", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [b"PONG"]
    cluster.elect("C")
    cluster.run(100)
    assert client.take() == [[b"host", b"3002"]]
    cluster.partition("B")
    for request in ("HELLO 3", "PING", "SENTINEL MASTERS", "SENTINEL REPLICAS mymaster"):
        client = at_sentinel_port(cluster, "B")
        assert pipeline(client, request) == []
        assert client.is_closed


def test_subscribers_hear_of_added_and_removed_voters_but_not_of_a_learner() -> None:
    cluster = led_by("A")
    listener = cluster.client("B")
    listener.ask("PSUBSCRIBE +s*")
    cluster.run(100)
    cluster.add_member("D")
    cluster.run(100)
    cluster.remove_member("C")
    cluster.ask_to_add("E")
    cluster.run(200)
    assert [b" ".join(message[2:]) for message in listener.take()] == [
        b"+slave slave host:3003 host 3003 @ mymaster host 3000",
        b"+sentinel sentinel D host 3003 @ mymaster host 3000",
        b"+sdown slave host:3002 host 3002 @ mymaster host 3000",
        b"+sdown sentinel C host 3002 @ mymaster host 3000",
    ]


@pytest.mark.parametrize("at_sentinel", [False, True])
def test_ray_finds_a_server_that_is_not_a_sentinel(at_sentinel: bool) -> None:
    """Ray takes any text in INFO SENTINEL for a Sentinel, and then starts over at the master."""
    cluster = led_by("A")
    client = at_sentinel_port(cluster, "B") if at_sentinel else cluster.client("B")
    if at_sentinel:
        assert client.ask("INFO SENTINEL") != b""
        (master,) = client.ask("SENTINEL MASTERS")
        assert master[master.index(b"port") + 1] == b"3000"
        client = cluster.client("A")
    replies = pipeline(client, "INFO SENTINEL", "INFO CLUSTER", "DEL DUMMY")
    assert replies == [b"", b"# Cluster\r\ncluster_enabled:0\r\n", 0]


def test_the_client_port_has_a_sentinel_section_between_a_sentinel_command_and_reset() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    assert b"sentinel_masters:1" in pipeline(client, "SENTINEL MYID", "INFO sentinel")[1]
    assert cluster.client("B").ask("INFO sentinel") == pipeline(client, "RESET", "INFO sentinel")[1] == b""
