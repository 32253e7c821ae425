"""Tests RELAY and BACKUP."""

import pytest

from kvclient.requests import parse_info
from kvnode.access.rules import parse_users
from kvnode.access.users import OPEN, Users
from kvnode.node.commands import relay
from kvnode.node.protocol.relay import RelayReply, RelayRequest
from kvnode.node.repair.record_server import CLIENT_READS_MAX
from tests.support.small_cluster import led_by


def ready(**settings):
    cluster = led_by("A", **settings)
    cluster.client("A").wait_for("ACL SETUSER somebody")
    cluster.run(200)
    return cluster


def set_user(cluster, ids, rules):
    for id in ids:
        cluster[id].sessions.gate.access.users = Users(OPEN.by_name | parse_users(f"user u on {rules}".encode()), True)


def logged_in(cluster):
    client = cluster.client("B")
    client.wait_for("AUTH u pw")
    return client


def test_a_user_with_only_info_gets_each_members_info():
    cluster = ready(report_as_master=True)
    set_user(cluster, "AB", ">pw +info")
    client = logged_in(cluster)
    infos = [parse_info(client.wait_for(f"RELAY {id} INFO raft replication")) for id in "ABC"]
    assert [(each["node"], each["role"]) for each in infos] == [("A", "master"), ("B", "slave"), ("C", "slave")]


@pytest.mark.parametrize("command", ["INFO", "ACL LIST", "acl origins", "CONFIG GET *"])
def test_the_relaying_node_checks_the_relayed_command(command):
    cluster = ready()
    set_user(cluster, "A", ">pw ~* &* +@all")
    set_user(cluster, "B", ">pw ~* +@all -info -acl -config")
    assert logged_in(cluster).wait_for(f"RELAY A {command}").startswith("-NOPERM")


@pytest.mark.parametrize("rules", [">other ~* &* +@all", ">pw +info", ">pw ~* &* +@all off"])
def test_an_admin_of_one_node_does_not_get_the_hashes_of_another(rules):
    cluster = ready()
    set_user(cluster, "A", rules)
    set_user(cluster, "BC", ">pw ~* &* +@all")
    client = logged_in(cluster)
    assert client.wait_for("RELAY A ACL LIST").endswith("'acl|list' command at A")
    assert client.wait_for("RELAY C ACL LIST") == client.wait_for("ACL LIST")


def test_a_follower_reports_a_user_that_was_just_set():
    client = ready().client("A")
    client.wait_for("ACL SETUSER new")
    assert b"new" in client.wait_for("RELAY C ACL ORIGINS")


def test_bad_requests_get_errors_that_name_the_cause(monkeypatch):
    client = ready().client("B")
    monkeypatch.setattr(relay, "REPLY_BYTES_MAX", 100)
    for request, error in {
        "A CONFIG SET maxmemory 1": "only these commands",
        "A RELAY C INFO": "only these commands",
        "A CONFIG GET": "wrong number of arguments",
        "host:3000 INFO": "knows no member 'host:3000'",
        "A INFO " + "x" * 20_000: "command is too long",
        "A INFO": "reply is too long",
    }.items():
        assert error in client.wait_for(f"RELAY {request}")
    for request in "LOG -1 0", "CHECKPOINT 0 -1", "LOG x 0", "KEYS 0 0":
        assert client.wait_for(f"BACKUP {request}").startswith("-ERR")


def test_a_peer_cannot_have_another_command_run():
    cluster = ready()
    cluster.hold("A>B")
    cluster.inject("B", "A", RelayRequest(1, b"default", "", True, b"CONFIG SET maxmemory 1000000000".split()))
    cluster.run(100)
    assert cluster.messages("A>B", RelayReply)[0].data.startswith(b"-ERR only")


def test_nothing_is_sent_below_cluster_version_4():
    cluster = ready(cluster_version_max=3)
    cluster.hold("B>A")
    assert "needs cluster version 4" in cluster.client("B").wait_for("RELAY A INFO")
    assert not cluster.messages("B>A", RelayRequest)


def test_requests_to_a_silent_member_are_bounded_and_end(monkeypatch):
    monkeypatch.setattr(relay, "REQUESTS_MAX", 1)
    cluster = ready()
    cluster.hold("B>C")
    first = cluster.client("B").send("RELAY C INFO")
    assert "too many" in cluster.client("B").wait_for("RELAY C INFO")
    cluster.run(relay.TIMEOUT_MS + 100)
    assert first.take() == ["-TRYAGAIN C did not answer B in time"]
    cluster.crash("C")
    assert first.wait_for("RELAY C INFO") == "-TRYAGAIN B cannot reach C"


def test_both_commands_work_during_a_pause_and_without_a_quorum():
    cluster = ready(ids="ABCDE")
    cluster.client("A").wait_for("CLIENT PAUSE 600000 ALL")
    for dead in "E", "CD":
        cluster.crash(*dead)
        cluster.run(3000)
        assert cluster.client("B").wait_for("RELAY A CONFIG GET id") == [b"id", b"A"]
        assert cluster.client("B").wait_for("BACKUP LOG 0 0")[0] == b"".join(cluster.hosts["B"].raws)


def test_the_log_needs_an_admin_or_a_rule_that_names_it():
    cluster = ready()
    allowed = ["~* &* +@all", "%R~* +backup", "~shop:* +@all (%R~* +backup)"]
    denied = ["~shop:* +@all", "~* +@all", "~* &* +@all -flushall", "~* &* +@admin", "+config|get +dbsize %R~*"]
    denied += ["~shop:* +backup", "%W~* +backup", "~* (+backup)", "~* +backup -@admin"]
    for rules in allowed + denied:
        set_user(cluster, "B", f">pw +info {rules}")
        client = logged_in(cluster)
        assert parse_info(client.ask("INFO security"))["backup_allowed"] == (rules in allowed)
        for part in "LOG", "CHECKPOINT":
            assert ("NOPERM" in client.wait_for(f"BACKUP {part} 0 0")) == (rules in denied), rules


def test_disk_reads_for_backups_are_bounded():
    cluster = ready()
    clients = [cluster.client("B") for _ in range(CLIENT_READS_MAX + 1)]
    for client in clients:
        client.send_bytes(b"BACKUP LOG 0 0\r\n")
    cluster.run(100)
    assert ["TRYAGAIN" in client.take()[0] for client in clients] == [False] * CLIENT_READS_MAX + [True]
    assert clients[-1].wait_for("BACKUP LOG 0 0")[0]
