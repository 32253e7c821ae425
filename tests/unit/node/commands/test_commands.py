"""Tests every command through redis-py, in RESP2 and RESP3, on the leader and on a follower."""

from __future__ import annotations

import re

import pytest
import redis

from tests.differential.differences import FROM_REDIS_8, rows_to_compare
from tests.support.cluster.conversations import CONVERSATIONS, converse
from tests.support.forms import size
from tests.support.node.clients import RawClient, redis_client
from tests.support.small_cluster import led_by

at_leader_and_follower = pytest.mark.parametrize("at", ["A", "B"], ids=["leader", "follower"])
in_both_protocols = pytest.mark.parametrize("protocol", [2, 3])


@at_leader_and_follower
@in_both_protocols
@pytest.mark.parametrize("name", CONVERSATIONS)
def test_redis_py_gets_the_expected_replies(name: str, protocol: int, at: str) -> None:
    converse(redis_client(led_by("A"), at, protocol), CONVERSATIONS[name])


def test_every_command_has_a_test() -> None:
    """Each command of the table is part of a conversation, or is listed here with its test."""
    elsewhere = {
        "QUIT": "test_quit_closes_the_connection_after_the_pending_replies",
        "RESET": "test_reset_restores_the_defaults_of_the_connection",
        "SENTINEL": "test_sentinel.py",
        "CHANGES": "test_pages.py",
        "MEMBER": "test_member_changes.py",
        "MONITOR": "test_monitor.py",
        "SAVE": "test_save.py",
        "USAGE": "test_census.py",
        "WAITAOF": "test_wait.py",
    }
    elsewhere |= dict.fromkeys(("MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH"), "test_transactions.py")
    elsewhere |= dict.fromkeys(("FCALL", "FCALL_RO", "FUNCTION"), "test_functions.py")
    elsewhere |= dict.fromkeys(("BACKUP", "RELAY"), "test_tool_commands.py")
    groups = ("hash", "list", "set", "sorted-set", "stream", "hyperloglog", "geo", "pubsub")
    compared = [row.name for row in rows_to_compare() if row.group in groups]
    elsewhere |= {
        name.partition("|")[0]: "test_against_redis.py" for name in (*compared, *FROM_REDIS_8, "SORT", "SORT_RO")
    }
    elsewhere |= {f"{kind}{verb}SUBSCRIBE": "test_pubsub.py" for kind in ("", "P", "S") for verb in ("", "UN")}
    elsewhere["ASKING"] = "test_cluster_protocol.py"
    names = {name.decode().upper() for name in led_by("A").client("A").ask("COMMAND LIST")}
    covered = set(elsewhere)
    for each in (each for steps in CONVERSATIONS.values() for each in steps):
        words = [each.method, *each.arguments] if each.method != "execute_command" else list(each.arguments)
        covered.add(str(words[0]).upper().replace("DELETE", "DEL"))
        covered.add(re.split("[_ ]", str(words[0]).upper())[0])
    containers = {name for name in names if "|" not in name}
    assert containers <= covered, containers - covered


@at_leader_and_follower
@in_both_protocols
def test_quit_closes_the_connection_after_the_pending_replies(protocol: int, at: str) -> None:
    cluster = led_by("A")
    replies = RawClient(cluster, at).last_replies(b"HELLO %d\r\nSET quit 1\r\nQUIT\r\nSET quit 2\r\n" % protocol)
    assert replies.endswith(b"+OK\r\n+OK\r\n")
    assert cluster.client(at).ask("GET quit") == b"1"


@at_leader_and_follower
def test_reset_restores_the_defaults_of_the_connection(at: str) -> None:
    replies = RawClient(led_by("A"), at).last_replies(
        b"HELLO 3 SETNAME me\r\nREADONLY\r\nCLIENT REPLYSEQ ON\r\nRESET\r\nCLIENT GETNAME\r\nGET none\r\nQUIT\r\n"
    )
    assert replies.endswith(b"+RESET\r\n$-1\r\n$-1\r\n+OK\r\n")


@at_leader_and_follower
def test_client_reply_suppresses_replies_but_not_effects(at: str) -> None:
    replies = RawClient(led_by("A"), at).last_replies(
        b"CLIENT REPLY SKIP\r\nSET a 1\r\nSET b 2\r\n"
        b"CLIENT REPLY OFF\r\nSET c 3\r\nPING\r\nGET c\r\nCLIENT REPLY ON\r\nMGET a b c\r\nQUIT\r\n"
    )
    assert replies == b"+OK\r\n+OK\r\n*3\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n+OK\r\n"


@at_leader_and_follower
def test_client_kill_closes_another_connection_or_its_own_after_the_reply(at: str) -> None:
    cluster = led_by("A")
    victim, killer = cluster.client(at), cluster.client(at)
    assert killer.ask(f"CLIENT KILL ID {victim.ask('CLIENT ID')}") == 1
    assert (victim.is_closed, killer.is_closed) == (True, False)
    assert killer.ask(f"CLIENT KILL SKIPME NO ID {killer.ask('CLIENT ID')}") == 1
    assert killer.is_closed


@at_leader_and_follower
def test_scan_returns_every_key_and_refuses_an_unknown_cursor(at: str) -> None:
    client = redis_client(led_by("A"), at)
    names = {b"key%d" % number for number in range(size(250, 2500))}
    client.mset(dict.fromkeys(sorted(names), "v"))
    assert set(client.scan_iter(count=7)) == names
    assert set(client.scan_iter(match="key1*")) == {name for name in names if name.startswith(b"key1")}
    with pytest.raises(redis.ResponseError):
        client.execute_command("SCAN", 12345678901)


def test_a_scan_continues_on_other_nodes_and_after_all_have_restarted() -> None:
    cluster = led_by("A")
    names = [b"key:%d" % number for number in range(2000)]
    redis_client(cluster, "A").mset(dict.fromkeys(names, "v"))
    cursor, found = b"0", []
    for page in range(20):
        if page == 10:
            cluster.crash(*"ABC")
            cluster.start(*"ABC")
            cluster.elect("B")
        cursor, keys = cluster.client("ABC"[page % 3]).ask([b"SCAN", cursor, b"COUNT", b"100"])
        found += keys
    assert cursor == b"0"
    assert sorted(found) == sorted(names)


@at_leader_and_follower
@in_both_protocols
def test_a_transaction_runs_unless_it_is_discarded_or_a_watched_key_changes(protocol: int, at: str) -> None:
    cluster = led_by("A")
    client, other = redis_client(cluster, at, protocol), redis_client(cluster, at, protocol)
    assert client.pipeline().set("tx", "1").incr("tx").execute() == [True, 2]
    with client.pipeline() as pipe:
        pipe.watch("tx")
        pipe.unwatch()
        pipe.watch("tx")
        other.set("tx", "another's")
        pipe.multi()
        pipe.set("tx", "mine")
        with pytest.raises(redis.WatchError):
            pipe.execute()
    client.execute_command("MULTI")
    client.execute_command("SET", "tx", "never")
    client.execute_command("DISCARD")
    assert client.get("tx") == b"another's"
