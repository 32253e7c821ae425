"""Tests the replies to SENTINEL in healthy, partitioned and leaderless clusters."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.node.corrupt_logs import corrupt_record, filled_cluster, is_in_repair_mode
from tests.support.node.secured import pipeline
from tests.support.small_cluster import Client, Cluster, led_by

ADDRESSES = {id: [b"host", b"%d" % (3000 + number)] for number, id in enumerate("ABCDE")}
CLOSED = "the connection closed without a reply"
NO_SUCH_MASTER = "-ERR No such master with that name"


def fields(reply: list[bytes]) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


def flags(client: Client, subcommand: str) -> dict[str, str]:
    return {each["runid"]: each["flags"] for each in map(fields, client.ask(f"SENTINEL {subcommand} mymaster"))}


def master_at(cluster: Cluster, id: str) -> Any:
    client = cluster.client(id)
    replies = pipeline(client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    return CLOSED if client.is_closed and not replies else replies[0]


def assert_names_no_master(client: Client) -> None:
    assert master_at(client.host.cluster, client.host.id) == CLOSED
    assert client.ask("SENTINEL MASTERS") == []
    assert client.ask("SENTINEL MASTER mymaster").startswith("-CLUSTERDOWN ")
    assert client.ask("INFO sentinel") == b"# Sentinel\r\nsentinel_masters:0\r\nsentinel_tilt:0\r\n"


@pytest.mark.parametrize("id", "ABC")
def test_every_node_describes_the_same_cluster(id: str) -> None:
    cluster = led_by("B")
    client = cluster.client(id)
    assert master_at(cluster, id) == ADDRESSES["B"]
    master = client.ask("SENTINEL MASTER mymaster")
    assert client.ask("SENTINEL MASTERS") == [master]
    assert fields(master) == {
        "name": "mymaster",
        "ip": "host",
        "port": "3001",
        "runid": "B",
        "flags": "master",
        "down-after-milliseconds": "500",
        "role-reported": "master",
        "config-epoch": str(cluster["B"].raft.term),
        "num-slaves": "2",
        "num-other-sentinels": "2",
        "quorum": "2",
    }
    replicas = client.ask("SENTINEL REPLICAS mymaster")
    assert client.ask("SENTINEL SLAVES mymaster") == replicas
    assert [
        (each["name"], each["flags"], each["master-port"], each["master-link-status"]) for each in map(fields, replicas)
    ] == [("host:3000", "slave", "3001", "ok"), ("host:3002", "slave", "3001", "ok")]
    assert flags(client, "SENTINELS") == {other: "sentinel" for other in "ABC" if other != id}
    assert client.ask("SENTINEL CKQUORUM mymaster").startswith(b"OK 3 usable Sentinels.")
    assert client.ask("SENTINEL MYID") == id.encode()
    assert b"master0:name=mymaster,status=ok,address=host:3001,slaves=2,sentinels=3\r\n" in client.ask("INFO sentinel")
    assert b"# Sentinel" not in client.ask("INFO") + client.ask("INFO all")
    assert client.ask("ROLE")[0] == (b"master" if id == "B" else b"slave")


@pytest.mark.parametrize("name", [b"mymaster", b"ORDERS", b"", b"\xff\r\n"])
def test_only_the_configured_service_name_is_known(name: bytes) -> None:
    client = led_by("A", sentinel_service_name="orders").client("B")
    assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME orders") == ADDRESSES["A"]
    assert fields(client.ask("SENTINEL MASTERS")[0])["name"] == "orders"
    assert client.ask([b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name]) is None
    for subcommand in (b"MASTER", b"REPLICAS", b"SLAVES", b"SENTINELS", b"CKQUORUM"):
        assert client.ask([b"SENTINEL", subcommand, name]) == NO_SUCH_MASTER


def test_a_single_node_is_its_own_quorum() -> None:
    cluster = Cluster("A")
    cluster.run(2000)
    client = cluster.client("A")
    assert master_at(cluster, "A") == ADDRESSES["A"]
    assert flags(client, "REPLICAS") == flags(client, "SENTINELS") == {}
    assert client.ask("SENTINEL CKQUORUM mymaster").startswith(b"OK 1 usable")


@pytest.mark.parametrize("id", ["A", "B"], ids=["leader", "follower"])
@pytest.mark.parametrize("is_silent", [False, True], ids=["closed links", "silent links"])
def test_an_isolated_node_names_no_master_and_no_usable_replica(id: str, is_silent: bool) -> None:
    cluster = led_by("A")
    client = cluster.client(id)
    if is_silent:
        cluster.hold(id)
        cluster.run(1010)
        waiting = cluster.client(id).send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        cluster.run(2300)
        assert (waiting.take(), waiting.is_closed) == ([], True)
    else:
        cluster.partition(id)
    assert_names_no_master(client)
    assert client.ask("SENTINEL CKQUORUM mymaster").startswith("-NOQUORUM 1 usable Sentinels.")
    assert flags(client, "REPLICAS") == dict.fromkeys("ABC", "s_down,slave,disconnected")
    assert set(flags(client, "SENTINELS").values()) == {"s_down,sentinel,disconnected"}
    cluster.heal()
    cluster.run(3000)
    assert master_at(cluster, id) == ADDRESSES[cluster.leaders[0]]


def test_after_an_election_timeout_no_node_sends_clients_to_a_partitioned_leader() -> None:
    cluster = led_by("A", election_timeout_ms=500, election_timeout_max_ms=3000)
    cluster.hold("A")
    cluster.run(600)
    assert cluster["B"].raft.leader == "A"
    waiting = cluster.client("B").send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    while cluster.leaders in ([], ["A"]):
        assert master_at(cluster, "A") == CLOSED
        assert waiting.replies == []
        cluster.run(100)
    cluster.run(100)
    assert waiting.take() == [ADDRESSES[cluster.leaders[-1]]]


def test_a_follower_in_the_minority_does_not_name_the_leader_next_to_it() -> None:
    cluster = led_by("A", "ABCDE")
    cluster.partition("A-C A-D A-E B-C B-D B-E")
    assert_names_no_master(cluster.client("B"))
    assert cluster["B"].raft.leader == "A"


@pytest.mark.parametrize("id", "BC")
def test_questions_for_the_master_wait_for_the_election(id: str) -> None:
    cluster = led_by("A")
    client = cluster.client(id)
    term = int(fields(client.ask("SENTINEL MASTER mymaster"))["config-epoch"])
    cluster.crash("A")
    assert client.ask("SENTINEL CKQUORUM mymaster").startswith(b"OK 2 usable")
    assert flags(client, "REPLICAS") == {"A": "s_down,slave,disconnected", "B": "slave", "C": "slave"}
    questions = ["GET-MASTER-ADDR-BY-NAME mymaster", "MASTER mymaster", "MASTERS"]
    clients = [cluster.client(id).send(f"SENTINEL {question}") for question in questions]
    while not cluster.leaders:
        assert [each.replies for each in clients] == [[], [], []]
        cluster.run(1)
    (address,), (master,), (masters,) = (each.take() for each in clients)
    assert address == ADDRESSES[cluster.leaders[0]]
    assert masters == [master]
    assert fields(master)["runid"] == cluster.leaders[0]
    assert int(fields(master)["config-epoch"]) > term


@pytest.mark.parametrize("change", ["crash", "transfer"])
def test_the_node_that_is_named_as_master_says_so_throughout_a_change_of_leader(change: str) -> None:
    cluster = led_by("A")
    cluster.slow_disk(10, "A", "B", "C")
    if change == "crash":
        cluster.crash("A")
    else:
        cluster.client("A").send("SET k v")
        cluster.client("A").send("FAILOVER")
    clients = {id: cluster.client(id) for id in ("BC" if change == "crash" else "ABC")}
    for _ in range(1000):
        cluster.run(2)
        texts = [pipeline(client, "SENTINEL MYID", "INFO sentinel")[1] for client in clients.values()]
        named = [id for id in clients for text in texts if b":".join(ADDRESSES[id]) in text]
        for id in named:
            role, hello, info = pipeline(clients[id], "ROLE", "HELLO", "INFO replication")
            assert (role[0], b"master" in hello, b"role:master" in info) == (b"master", True, True)
        if len(named) == len(clients) and "A" not in named:
            break
    assert named == cluster.leaders * len(clients)
    assert "A" not in named


def test_a_waiting_question_is_answered_when_the_quorum_is_lost() -> None:
    cluster = led_by("A")
    cluster.crash("A")
    client = cluster.client("B").send("SENTINEL MASTERS")
    cluster.settle()
    assert client.take() == []
    cluster.crash("C")
    cluster.run(200)
    assert client.take() == [[]]


@pytest.mark.parametrize(("request_timeout_ms", "limit_ms"), [(300, 500), (60_000, 3200)])
def test_a_node_that_cannot_reach_the_leader_stops_waiting(request_timeout_ms: int, limit_ms: int) -> None:
    cluster = led_by("A", request_timeout_ms=request_timeout_ms)
    cluster.partition("A-B")
    client = cluster.client("B").send("SENTINEL MASTERS")
    cluster.run(limit_ms)
    assert client.take() == [[]]
    assert master_at(cluster, "C") == ADDRESSES["A"]


def test_the_leader_flags_a_silent_follower_as_down() -> None:
    cluster = led_by("A")
    cluster.hold("C")
    cluster.run(1100)
    client = cluster.client("A")
    assert master_at(cluster, "A") == ADDRESSES["A"]
    assert flags(client, "REPLICAS") == {"B": "slave", "C": "s_down,slave,disconnected"}
    assert fields(client.ask("SENTINEL MASTER mymaster"))["num-other-sentinels"] == "2"


def test_a_connection_to_a_deposed_leader_keeps_working() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    assert client.ask("INCR n") == 1
    cluster.elect("B")
    cluster.run(10)
    assert client.ask("INCR n") == 2
    assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == ADDRESSES["B"]
    assert client.ask("ROLE")[:3] == [b"slave", b"host", 3001]


@pytest.mark.parametrize(
    ("host", "peer_host", "at_leader", "at_follower"),
    [
        ("db1.example.com", "10.0.0.1", b"db1.example.com", b"db1.example.com"),
        ("fd00::1", "fd00::1", b"fd00::1", b"fd00::1"),
        ("0.0.0.0", "0.0.0.0", b"192.0.2.7", b"192.0.2.7"),
        ("::", "10.0.0.1", b"192.0.2.7", b"10.0.0.1"),
    ],
)
def test_addresses_come_from_the_member_list_unless_they_are_wildcards(
    host: str, peer_host: str, at_leader: bytes, at_follower: bytes
) -> None:
    cluster = Cluster(down="ABC")
    cluster.members = (replace(cluster.members[0], host=host, peer_host=peer_host), *cluster.members[1:])
    for each in cluster.hosts.values():
        each.members = cluster.members
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(10)
    for id, expected in (("A", at_leader), ("B", at_follower)):
        client = cluster.client(id)
        cluster.settle()
        cluster[id].sessions.clients[client.id].info.local_host = "192.0.2.7"
        assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [expected, b"3000"]
        assert fields(client.ask("SENTINEL MASTER mymaster"))["ip"] == expected.decode()
        assert fields(client.ask("SENTINEL REPLICAS mymaster")[0])["master-host"] == expected.decode()


def test_a_member_in_repair_is_down_and_does_not_count_toward_the_quorum(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    corrupt_record(cluster, "B", 17)
    cluster.start("C")
    cluster.hosts["C"].reader_is_stopped = True
    cluster.start("B")
    cluster.run(100)
    assert is_in_repair_mode(cluster, "B")
    client = cluster.client("C")
    assert_names_no_master(client)
    assert flags(client, "SENTINELS")["B"] == "s_down,sentinel,disconnected"
    assert client.ask("SENTINEL CKQUORUM mymaster").startswith("-NOQUORUM 1 usable")


def test_only_the_replies_before_an_unanswered_question_are_sent() -> None:
    cluster = led_by("A")
    cluster.partition("B")
    requests = "ECHO before", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "ECHO after"
    assert pipeline(cluster.client("B"), *requests) == [b"before"]
    own = pipeline(cluster.client("B"), "CLIENT SETINFO LIB-NAME kvclient", *requests)
    assert own == [b"OK", b"before", None, b"after"]


def roles(client: Client) -> tuple[bytes, ...]:
    """Return the role according to ROLE, HELLO and INFO."""
    return client.ask("ROLE")[0], client.ask("HELLO")[-3], client.ask("INFO").rpartition(b"\nrole:")[2].split()[0]


def test_report_as_master_applies_only_while_a_node_serves() -> None:
    cluster = led_by("A", report_as_master=1)
    cluster.run(100)
    for id in "ABC":
        client = cluster.client(id)
        assert roles(client) == (b"master",) * 3
        assert b"is_leader:%d\r\nserving:1" % (id == "A") in client.ask("INFO replication")
    cluster.partition("C")
    assert roles(client) == (b"slave", b"replica", b"slave")
    assert {b"serving:0", b"master_link_status:down"} <= set(client.ask("INFO replication").split())


def test_report_as_master_misleads_neither_tools_nor_sentinel_clients() -> None:
    cluster = led_by("A", report_as_master=1)
    cluster.run(100)
    client = cluster.client("B")
    assert master_at(cluster, "B") == ADDRESSES["A"]
    assert flags(client, "REPLICAS") == {}
    assert fields(client.ask("SENTINEL MASTER mymaster"))["num-slaves"] == "0"
    assert b"role:follower" in client.ask("INFO raft")
    client.ask("CLIENT SETINFO LIB-NAME kvclient")
    assert roles(client) == (b"slave", b"replica", b"slave")
