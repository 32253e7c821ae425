"""Tests what Redis Cluster clients see, with `cluster_protocol` on and off."""

import re
from dataclasses import replace

import pytest
from redis.crc import key_slot

from kvnode import log_events
from kvnode.admin.security.user_rules import APPLICATION_RULES
from kvnode.net.requests import Requests
from kvnode.node.events import CLIENT_EOF
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.sessions.session import ClientSession
from tests.support.node.clients import codes, info_fields
from tests.support.node.members import with_learner
from tests.support.node.secured import log_in, pipeline, secured
from tests.support.small_cluster import led_by

TURN_ON = "CONFIG CLUSTERSET cluster_protocol yes"
TOPOLOGY = ("CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES")
REQUESTS = (*TOPOLOGY, "CLUSTER INFO", "CLUSTER MYID", "CLUSTER MYSHARDID", "CLUSTER KEYSLOT k", "ASKING")
DISABLED = "-ERR This instance has cluster support disabled"


def as_map(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def listed(client):
    """Return the members in CLUSTER SLOTS, of which the first is the master."""
    [[first, last, *nodes]] = client.wait_for("CLUSTER SLOTS")
    assert (first, last) == (0, 16383)
    return "".join("ABCDE"[node[1] - 3000] for node in nodes)


def flags(client):
    return [line.split()[2] for line in client.ask("CLUSTER NODES").decode().splitlines()]


def shard_nodes(client):
    [shard] = map(as_map, client.ask("CLUSTER SHARDS"))
    assert shard[b"slots"] == [0, 16383]
    return list(map(as_map, shard[b"nodes"]))


def modes(client):
    fields = info_fields(client)
    return as_map(client.ask("HELLO"))[b"mode"].decode(), fields["redis_mode"], fields["cluster_enabled"]


@pytest.mark.parametrize("report_as_master", [0, 1])
def test_every_node_describes_one_shard_whose_master_is_the_leader(report_as_master):
    cluster = led_by("B", report_as_master=report_as_master)
    clients = [cluster.client(id) for id in "BAC"]
    assert clients[1].ask(TURN_ON) == b"OK"
    cluster.run(200)
    ids = [client.ask("CLUSTER MYID") for client in clients]
    [shard_id] = {client.ask("CLUSTER MYSHARDID") for client in clients}
    assert len({each for each in (*ids, shard_id) if re.fullmatch(rb"[0-9a-f]{40}", each)}) == 4
    nodes = [[b"host", port, id, []] for port, id in zip((3001, 3000, 3002), ids, strict=True)]
    for client in clients:
        assert client.ask("CLUSTER SLOTS") == [[0, 16383, *nodes]]
        assert [[each[b"endpoint"], each[b"port"], each[b"id"], []] for each in shard_nodes(client)] == nodes
        assert [each[b"role"] for each in shard_nodes(client)] == [b"master", b"replica", b"replica"]
        assert client.ask("CLUSTER INFO").startswith(b"cluster_state:ok\r\ncluster_slots_assigned:16384\r\n")
        assert modes(client) == ("cluster", "cluster", "1")
    lines = clients[1].ask("CLUSTER NODES").splitlines()
    assert lines == [
        b"%b host:3001@13001 master - 0 0 1 connected 0-16383" % ids[0],
        b"%b host:3000@13000 myself,slave %b 0 0 1 connected" % (ids[1], ids[0]),
        b"%b host:3002@13002 slave %b 0 0 1 connected" % (ids[2], ids[0]),
    ]
    replies = [clients[1].ask([b"CLUSTER", b"REPLICAS", id]) for id in (*ids[:2], b"x")]
    assert replies == [lines[1:], "-ERR The specified node is not a master", "-ERR Unknown node x"]


def test_without_the_setting_the_error_is_that_of_redis_and_the_server_log_names_the_remedy():
    client = led_by("A", "A").client("A")
    assert set(pipeline(client, *REQUESTS)) == {DISABLED}
    assert modes(client) == ("standalone", "standalone", "0")
    [line] = client.host.logged(log_events.CLUSTER_PROTOCOL_OFF)
    assert "kvnode config set cluster_protocol yes" in line["hint"]
    for library, expected in (("go-redis(,go1.24)", DISABLED), ("ioredis", f"{DISABLED}; {line['hint']}")):
        client.ask(f"CLIENT SETINFO LIB-NAME {library}")
        assert pipeline(client, "CLUSTER SLOTS", "CLUSTER INFO") == [expected, DISABLED]


def test_plain_clients_and_sentinel_clients_keep_working():
    client = led_by("A", cluster_protocol=1).client("B")
    assert pipeline(client, "SELECT 1", "MSET a 1 b 2", "MGET a b") == [b"OK", b"OK", [b"1", b"2"]]
    assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [b"host", b"3000"]


def test_a_key_has_the_slot_that_clients_compute():
    client = led_by("A", "A", cluster_protocol=1).client("A")
    for key in (b"", b"123456789", b"a{b}c", b"a{}{b}", b"a{{b}}", b"a{b}{c}", b"a{b", b"a}b{c}", b"a}", b"\xff{\0}"):
        assert client.ask([b"CLUSTER", b"KEYSLOT", key]) == key_slot(key)
    assert "key_bytes_max" in client.ask([b"CLUSTER", b"KEYSLOT", bytes(70_000)])


@pytest.mark.parametrize("rules", [APPLICATION_RULES, b"~shop:* +@all -@dangerous", b"+cluster +asking"])
def test_an_application_may_ask_for_the_topology(rules):
    cluster = secured(b"\nuser web on >web-pw %b\nuser few on >few-pw +cluster|slots\n" % rules, cluster_protocol=1)
    assert not [reply for reply in pipeline(log_in(cluster, "B", "web"), *REQUESTS) if isinstance(reply, str)]
    assert codes(pipeline(log_in(cluster, "B", "few"), *TOPOLOGY))[1:] == ["-NOPERM"] * 2
    assert codes(pipeline(cluster.client("B"), *TOPOLOGY)) == ["-NOAUTH"] * 3


def test_the_topology_waits_for_an_election():
    cluster = led_by("A", cluster_protocol=1)
    cluster.crash("A")
    cluster.settle()
    client = cluster.client("B")
    members = listed(client)
    assert (members[0], sorted(members)) == (cluster.leader, ["B", "C"])
    cluster.run(300)
    assert flags(client)[1] == "slave,fail"
    assert [each[b"health"] for each in shard_nodes(client)] == [b"online", b"fail", b"online"]


@pytest.mark.parametrize("id", "AB")
def test_a_node_without_a_quorum_names_no_master(id):
    cluster = led_by("A", cluster_protocol=1)
    cluster.crash(*"ABC".replace(id, ""))
    cluster.run(3_000)
    client = cluster.client(id)
    assert codes(pipeline(client, *TOPOLOGY)) == ["-CLUSTERDOWN"] * 3
    assert client.ask("CLUSTER INFO").startswith(b"cluster_state:fail\r\n")


def test_without_a_master_a_subscription_waits_and_is_not_confirmed_to_a_client_that_has_left():
    cluster = led_by("A", cluster_protocol=1)
    cluster.run(200)
    cluster.crash("A", "C")
    cluster.run(100)
    staying, leaving = (cluster.client("B").send("SUBSCRIBE news") for _ in range(2))
    cluster.run(10)
    leaving.host.post(CLIENT_EOF, leaving.id)
    cluster.start("A", "C")
    cluster.run(3_000)
    assert staying.take() == [[b"subscribe", b"news", 1]]
    assert (leaving.take(), leaving.is_closed) == ([], True)


def test_the_topology_follows_the_voters():
    cluster = led_by("A")
    cluster.client("A").ask(TURN_ON)
    cluster.add_member("D")
    cluster.remove_member("B")
    cluster.run(300)
    assert {listed(cluster.client(id)) for id in "ACD"} == {"ACD"}


def test_a_learner_appears_only_in_its_own_nodes():
    cluster = with_learner(cluster_protocol=1)
    cluster.run(300)
    assert flags(cluster.client("A")) == ["myself,master", "slave", "slave"]
    assert flags(cluster.client("D")) == ["master", "slave", "slave", "myself,slave"]
    assert {listed(cluster.client(id)) for id in "AD"} == {"ABC"}


@pytest.mark.parametrize(("host", "announced"), [("::1", "::1"), ("kv-0.kv", "kv-0.kv"), ("0.0.0.0", "127.0.0.9")])
def test_a_client_gets_an_address_that_it_can_dial(host, announced):
    cluster = led_by("A", "A", cluster_protocol=1)
    client, config = cluster.client("A"), cluster["A"].config
    cluster.settle()
    config.update(members=(replace(config.me, host=host),))
    cluster["A"].sessions.clients[client.id].info.local_host = "127.0.0.9"
    assert client.ask("CLUSTER SLOTS")[0][2][:2] == [announced.encode(), 3000]
    assert client.ask("CLUSTER NODES").decode().split()[1] == f"{announced}:3000@13000"


def test_no_client_is_sent_to_an_older_release():
    cluster = led_by("A", cluster_protocol=1, cluster_version_max=3)
    client = cluster.client("B")
    assert listed(client) == "ABC"
    for (peer, _), link in cluster["B"].peers.links.accepted.items():
        link.info = replace(link.info, supported=3 if peer == "A" else 4)
    assert set(pipeline(client, *TOPOLOGY)) == {
        "-CLUSTERDOWN cluster_protocol needs an upgrade of A; see `kvnode status`"
    }


@pytest.mark.parametrize("sent", ["before the change", "after the change", "while loading"])
@pytest.mark.parametrize(("id", "others"), [("A", "BC"), ("C", "AB")])
def test_readonly_has_no_effect(id, others, sent):
    cluster = led_by("A")
    reader = cluster.client(id)
    if sent == "before the change":
        assert reader.ask("READONLY") == b"OK"
    assert pipeline(cluster.client("A"), TURN_ON, "SET k old") == [b"OK"] * 2
    cluster.run(200)
    if sent == "after the change":
        assert reader.ask("READONLY") == b"OK"
    elif sent == "while loading":
        session = ClientSession(reader.id, "client", Requests(1024, 16), reader.host.now_ms)
        session.login, session.is_readonly = cluster[id].sessions.clients[reader.id].login, True
        reader.host.post(CLIENT_CONNECTED, reader.id, "client", "", session)
    cluster.partition(f"{id}-{others[0]} {id}-{others[1]}")
    assert cluster.client("B").wait_for("SET k new") == b"OK"
    assert codes([reader.wait_for("GET k")]) == ["-CLUSTERDOWN"]


def test_after_the_setting_is_turned_off_only_a_new_readonly_has_an_effect():
    client = led_by("A", "A").client("A")
    for request in (TURN_ON, "READONLY", "CONFIG CLUSTERUNSET cluster_protocol"):
        assert client.ask(request) == b"OK"
    assert b" flags=N " in client.ask("CLIENT INFO")
    client.ask("READONLY")
    assert b" flags=r " in client.ask("CLIENT INFO")


def test_a_job_returns_to_its_hash_tagged_queue_when_the_workers_node_dies():
    cluster = led_by("A", cluster_protocol=1)
    queue = "{shop}:queue:default"
    assert pipeline(cluster.client("A"), f"LPUSH {queue} job", f"BRPOP {queue} 0") == [1, [queue.encode(), b"job"]]
    cluster.crash("A")
    assert cluster.client("B").wait_for(f"BRPOP {queue} 0") == [queue.encode(), b"job"]
