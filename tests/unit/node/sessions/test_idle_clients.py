"""The setting `timeout`, and what CLIENT LIST shows of an idle client."""

import pytest

from tests.support.small_cluster import led_by


def test_timeout_closes_only_idle_clients():
    cluster = led_by("A", timeout=2)
    requests = "GET a", "MULTI", "SUBSCRIBE news", "MONITOR", "BLPOP jobs 0"
    clients = {request: cluster.client("B").send(request) for request in requests}
    clients["silent"], active = cluster.client("B"), cluster.client("B")
    cluster.run(1900)
    assert not any(client.is_closed for client in clients.values())
    for _ in range(3):
        assert active.ask("PING") == b"PONG"
        cluster.run(1500)
    assert [name for name, client in clients.items() if client.is_closed] == ["GET a", "MULTI", "silent"]


def test_the_time_starts_again_with_a_late_reply():
    cluster = led_by("A", "A", timeout=2)
    worker = cluster.client("A")
    assert worker.wait_for("BLPOP jobs 4.9") is None
    cluster.run(1950)
    assert not worker.is_closed
    cluster.run(2200)
    assert worker.is_closed


@pytest.mark.parametrize(("name", "default"), [("timeout", b"0"), ("tcp-keepalive", b"300")])
def test_the_settings_have_the_names_and_unit_of_redis(name, default):
    client = led_by("A", "A").client("A")
    assert client.ask(f"CONFIG GET {name}")[1] == default
    for value, seconds in ("70", b"70"), ("5min", b"300"), ("0", b"0"):
        assert client.ask(f"CONFIG SET {name} {value}") == b"OK"
        assert client.ask(f"CONFIG GET {name}")[1] == seconds
    for value in ("-1", "500ms", "soon"):
        assert "is not a time in seconds" in client.ask(f"CONFIG SET {name} {value}")


@pytest.mark.parametrize("node", "AB")
def test_client_list_shows_the_last_command(node):
    cluster = led_by("A")
    for requests, shown in [
        (["SET a 1", "get a"], "cmd=get"),
        (["CONFIG GET port"], "cmd=config|get"),
        (["OBJECT encoding a"], "cmd=object|encoding"),
        (["COMMAND"], "cmd=command"),
        (["MULTI", "INCR a"], "flags=x cmd=incr"),
        (["MULTI", "INCR a", "EXEC"], "flags=N cmd=exec"),
        (["SCRIPT LOAD return"], "cmd=script|load"),
        (["BLPOP jobs 0", "PING"], "flags=b cmd=blpop"),
        (["PING", "secret"], "cmd=NULL"),
        (["CLIENT secret"], "cmd=NULL"),
    ]:
        client = cluster.client(node).send(*requests)
        cluster.run(10)
        assert set(shown.split()) <= set(cluster.client(node).ask(f"CLIENT LIST ID {client.id}").decode().split())


def test_an_idle_client_does_not_keep_the_arguments_of_its_last_command():
    cluster = led_by("A", "A")
    client = cluster.client("A")
    client.ask([b"SET", b"k" * 1000, b"v" * 1000])
    cluster.run(1200)
    assert len(b"".join(cluster["A"].sessions.clients[client.id].last_command)) < 100
    assert b" cmd=set " in cluster.client("A").ask("CLIENT LIST")
