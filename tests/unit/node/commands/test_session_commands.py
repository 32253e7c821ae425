"""Tests for the commands that report on a node and its connections, and for their connection filters."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.node import events as ev
from kvnode.node.commands import clients
from kvnode.node.commands.table import WORDS_MAX
from kvnode.reply import RAISE_IT
from kvnode.store.keyspace import KeySpace
from tests.support.node.clients import info_fields
from tests.support.small_cluster import Client, Cluster, led_by

INTEGERS = "id age idle db sub psub multi qbuf qbuf-free obl argv-mem oll omem tot-mem"
"""The CLIENT INFO fields that redis-py 4 and 5 parse as integers. A missing one raises KeyError."""

MASTER = ("master", "master", "master", "1")
SLAVE = ("slave", "slave", "replica", "1")
NOT_SERVING = ("slave", "slave", "replica", "0")


# Roles


def roles(cluster: Cluster, at: str) -> tuple[str, str, str, str]:
    """Return the role according to INFO, ROLE and HELLO, and the `serving` field that load balancers check."""
    client = cluster.client(at)
    info, role, hello = info_fields(client, "replication"), client.ask("ROLE"), client.ask("HELLO 2")
    return info["role"], role[0].decode(), hello[hello.index(b"role") + 1].decode(), info["serving"]


def test_leader_reports_role_master_and_followers_report_slave() -> None:
    cluster = led_by("A")
    assert [roles(cluster, at) for at in "ABC"] == [MASTER, SLAVE, SLAVE]
    master, slave = info_fields(cluster.client("A"), "replication"), info_fields(cluster.client("B"), "replication")
    assert (master["connected_slaves"], slave["connected_slaves"]) == ("2", "0")
    assert master["slave0"] == "ip=host,port=3001,state=online,offset=1,lag=0"
    assert (slave["master_host"], slave["master_port"], slave["master_link_status"]) == ("host", "3000", "up")
    assert cluster.client("A").ask("ROLE") == [b"master", 1, [[b"host", b"3001", b"1"], [b"host", b"3002", b"1"]]]
    assert cluster.client("B").ask("ROLE") == [b"slave", b"host", 3000, b"connected", 1]


def test_partitioned_leader_reports_neither_master_nor_serving() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    cluster.run(3000)
    assert roles(cluster, "A") == NOT_SERVING
    info = info_fields(cluster.client("A"), "replication")
    assert (info["master_host"], info["master_link_status"], info["connected_slaves"]) == ("", "down", "0")
    assert cluster.client("A").ask("ROLE") == [b"slave", b"", 0, b"connect", 1]
    assert sorted(roles(cluster, at) for at in "BC") == [MASTER, SLAVE]


def test_follower_that_cannot_send_to_the_leader_reports_not_serving() -> None:
    cluster = led_by("A")
    cluster.partition("B>A")
    cluster.settle()
    assert cluster["B"].raft.leader == "A"
    assert roles(cluster, "B") == NOT_SERVING


def test_new_leader_reports_master_at_once_but_serving_only_after_its_first_commit() -> None:
    cluster = led_by("A")
    cluster.fill_disk("A", "C")  # They can still save their votes.
    cluster.elect("B")
    assert roles(cluster, "B") == ("master", "master", "master", "0")
    assert info_fields(cluster.client("B"), "replication")["is_leader"] == "0"
    cluster.free_disk("A", "C")
    cluster.run(1000)
    assert roles(cluster, cluster.leaders[0]) == MASTER


def test_leader_with_a_full_disk_still_reports_master() -> None:
    """The leader still serves reads, and refuses writes with the reason."""
    cluster = led_by("A")
    cluster.fill_disk("A", "B", "C")
    client = cluster.client("A").send("SET a 1")
    cluster.run(5000)
    assert cluster.leaders == ["A"]
    assert client.take()[0].startswith("-")
    assert roles(cluster, "A") == MASTER


def test_node_reports_not_serving_during_shutdown() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    cluster.settle()
    cluster.hosts["B"].post(ev.SHUTDOWN)
    assert info_fields(client, "replication")["serving"] == "0"


# Connections


def line(text: bytes) -> dict[str, str]:
    """Parse a line of CLIENT LIST."""
    return dict(field.split("=") for field in text.decode().strip().split(" "))


def names(client: Client, request: str) -> list[str]:
    return [line(each)["name"] for each in client.ask(request).splitlines()]


def three_clients(cluster: Cluster) -> list[Client]:
    clients = [cluster.client("A") for _ in range(3)]
    for name, client in zip("abc", clients, strict=True):
        client.ask(f"CLIENT SETNAME {name}")
    return clients


def test_client_info_has_the_fields_that_older_clients_require() -> None:
    client = led_by("A").client("A")
    client.ask("CLIENT SETINFO LIB-NAME redis-py")
    info = line(client.ask("CLIENT INFO"))
    assert all(int(info[name]) >= -1 for name in INTEGERS.split())
    assert (info["cmd"], info["user"], info["resp"], info["lib-name"]) == ("client|info", "default", "2", "redis-py")
    assert info_fields(client, "clients")["blocked_clients"] == "0"


def test_client_list_filters_by_type_and_id() -> None:
    a, b, c = three_clients(led_by("A"))
    assert names(a, "CLIENT LIST") == names(a, "CLIENT LIST TYPE normal") == ["a", "b", "c"]
    assert names(a, f"CLIENT LIST ID {c.id} {b.id} 999") == ["b", "c"]
    assert names(a, f"CLIENT LIST TYPE Normal ID {b.id}") == ["b"]
    assert names(a, "CLIENT LIST TYPE replica") == names(a, f"CLIENT LIST TYPE pubsub ID {b.id}") == []


@pytest.mark.parametrize(
    ("options", "killed"),
    [
        ("TYPE normal", "bc"),
        ("TYPE master", ""),
        ("USER default", "bc"),
        ("MAXAGE 60", ""),
        ("LADDR host:3000 SKIPME no", "abc"),
        ("LADDR host:3001", ""),
        ("SKIPME no", "abc"),
        ("SKIPME yes", "bc"),
        ("ID {a} TYPE normal", ""),
        ("ID {a} SKIPME no", "a"),
        ("ID {b}", "b"),
        ("ID {b} ADDR client:{c}", ""),
        ("ADDR client:{c} ID {c}", "c"),
    ],
)
def test_client_kill_closes_connections_that_match_all_filters(options: str, killed: str) -> None:
    """The caller is closed only with SKIPME no, and only after its reply."""
    clients = dict(zip("abc", three_clients(led_by("A")), strict=True))
    request = "CLIENT KILL " + options.format(**{name: client.id for name, client in clients.items()})
    assert clients["a"].ask(request) == len(killed)
    assert [name for name, client in clients.items() if client.is_closed] == list(killed)


def test_legacy_client_kill_closes_one_address_including_the_caller() -> None:
    a, b, _ = three_clients(led_by("A"))
    assert a.ask("CLIENT KILL client:999") == "-ERR No such client"
    assert a.ask(f"CLIENT KILL client:{b.id}") == b"OK"
    assert (a.is_closed, b.is_closed) == (False, True)
    assert a.ask(f"CLIENT KILL client:{a.id}") == b"OK"
    assert a.is_closed


@pytest.mark.parametrize(
    ("request_", "refusal"),
    [
        ("CLIENT LIST TYPE nosuch", "Unknown client type 'nosuch'"),
        ("CLIENT LIST ID x", "Invalid client ID"),
        ("CLIENT LIST ID", "syntax error"),
        ("CLIENT LIST FOO", "syntax error"),
        ("CLIENT LIST FOO a b", "syntax error"),
        ("CLIENT KILL ID 0", "client-id should be greater than 0"),
        ("CLIENT KILL ID x", "client-id should be greater than 0"),
        ("CLIENT KILL TYPE foo", "Unknown client type 'foo'"),
        ("CLIENT KILL USER nobody", "No such user 'nobody'"),
        ("CLIENT KILL MAXAGE x", "maxage is not an integer or out of range"),
        ("CLIENT KILL MAXAGE 0", "maxage should be greater than 0"),
        ("CLIENT KILL SKIPME maybe", "syntax error"),
        ("CLIENT KILL FOO x", "syntax error"),
        ("CLIENT KILL ID 9 SKIPME", "syntax error"),
    ],
)
def test_invalid_client_filters_get_redis_error_texts(request_: str, refusal: str) -> None:
    client = led_by("A").client("A")
    assert client.ask(request_) == f"-ERR {refusal}"
    assert not client.is_closed


def test_client_list_and_kill_process_many_connections_incrementally(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other clients are served before the command completes."""
    monkeypatch.setattr(clients, "SESSIONS_PER_SLICE", 5)
    cluster = led_by("A")
    client, other = cluster.client("A"), cluster.client("A")
    crowd = [cluster.client("A") for _ in range(200)]
    cluster.settle()
    host = cluster.hosts["A"]
    client.send("CLIENT LIST")
    host.turn()
    other.send("PING")
    host.turn()
    assert (client.take(), other.take()) == ([], [b"PONG"])
    cluster.settle()
    (listed,) = client.take()
    assert len(listed.splitlines()) == len(crowd) + 2
    client.send("CLIENT KILL SKIPME yes")
    host.turn()
    assert 0 < sum(each.is_closed for each in crowd) < len(crowd)
    cluster.settle()
    assert client.take() == [len(crowd) + 1]
    assert all(each.is_closed for each in (*crowd, other))
    assert not client.is_closed


def test_idle_time_counts_from_the_last_input() -> None:
    cluster = led_by("A")
    a, b = cluster.client("A"), cluster.client("A")
    b.ask("PING")
    cluster.run(5000)
    shown = [line(each) for each in a.ask("CLIENT LIST").splitlines()]
    assert [(each["age"], each["idle"]) for each in shown] == [("5", "0"), ("5", "5")]


def test_client_kill_aborts_a_connection_with_unsent_output() -> None:
    """A graceful close would wait forever for the output to drain."""
    cluster = led_by("A")
    a, b = cluster.client("A"), cluster.client("A")
    host = cluster.hosts["A"]
    host.post(ev.CLIENT_BACKED_UP, b.id, True)
    a.send(f"CLIENT KILL ID {b.id}")
    host.turn()
    assert host.outputs.client_aborts == (b.id,)


def test_long_client_list_does_not_wait_for_keyspace_maintenance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "SESSIONS_PER_SLICE", 5)
    cluster = led_by("A")
    client = cluster.client("A")
    crowd = [cluster.client("A") for _ in range(20)]
    cluster.settle()
    monkeypatch.setattr(KeySpace, "merge_some", lambda *_: True)  # The merge never finishes.
    client.send("CLIENT LIST")
    for _ in range(10):
        cluster.hosts["A"].turn()
    assert len(client.take()[0].splitlines()) == len(crowd) + 1


def test_the_list_of_modules_is_empty() -> None:
    client = led_by("A").client("B")
    assert client.ask("MODULE LIST") == []
    assert client.ask("MODULE LOAD x.so").startswith("-ERR unknown subcommand")


# Limits


@pytest.mark.parametrize("request_", [b"CONFIG GET", b"INFO"])
def test_session_commands_limit_their_argument_count(request_: bytes) -> None:
    client = led_by("A").client("A")
    words = request_.split()
    refusal = client.ask([*words, *[b"1"] * WORDS_MAX])
    assert "too many arguments" in refusal
    assert f"({len(words) + WORDS_MAX}, the limit is {WORDS_MAX})" in refusal
    assert not str(client.ask([*words, *[b"1"] * (WORDS_MAX - len(words))])).startswith("-")


def test_config_get_limits_the_total_pattern_length() -> None:
    client = led_by("A", pattern_bytes_max=19).client("A")
    assert client.ask("CONFIG GET save* appendonly port") == [b"save", b"", b"appendonly", b"yes", b"port", b"3000"]
    refusal = f"-ERR the patterns are too long (20 bytes in total, the limit is 19: pattern_bytes_max){RAISE_IT}"
    assert client.ask("CONFIG GET save* appendonly port*") == refusal


def test_command_info_limits_repeated_command_names() -> None:
    client = led_by("A").client("A")
    again: Any = client.ask([b"COMMAND", b"INFO", *[b"get"] * 200])
    assert len(again) == 200
    assert "too many commands" in client.ask([b"COMMAND", b"INFO", *[b"client"] * 200])


# Encoding


def test_config_get_preserves_non_utf8_bytes() -> None:
    client = led_by("A", cluster_name="caf\udce9").client("A")
    assert client.ask("CONFIG GET cluster_name") == [b"cluster_name", b"caf\xe9"]


def test_encoding_thresholds_are_accepted_under_both_spellings():
    client = led_by("A").client("B")
    assert client.ask("CONFIG GET list-max-listpack-size") == [b"list-max-listpack-size", b"-2"]
    assert client.ask("CONFIG SET hash-max-ziplist-value 1kb list-max-ziplist-size -5") == b"OK"
    both = [b"hash-max-listpack-value", b"1024", b"hash-max-ziplist-value", b"1024"]
    assert client.ask("CONFIG GET hash-max-*-value") == both
    for wrong in ("zset-max-ziplist-entries -1", "set-max-intset-entries 1kb", "unknown 1", "maxmemory x"):
        assert client.ask(f"CONFIG SET hash-max-listpack-value 7 {wrong}").startswith("-ERR")
    assert client.ask("CONFIG GET hash-max-*-value") == both
