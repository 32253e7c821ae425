"""Tests SENTINEL on real nodes: its encoding, compared with Redis Sentinel, and the addresses that it reports."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.sentinel import Sentinel

from tests.support.certificates import Authority
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import HOST, Cluster, eventually, free_ports, node_environment, program
from tests.support.cluster.sentinel_ports import add_sentinel_ports
from tests.support.cluster.wire import Wire

QUESTIONS = [
    "MASTERS",
    "MYID",
    "MASTER",
    *(
        f"{subcommand} {name}"
        for subcommand in ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM")
        for name in ("mymaster", "other")
    ),
]


def read(wire: Wire) -> tuple[bytes, Any]:
    """Read one reply as (RESP type, value). A RESP2 null has the value None."""
    line = wire.line().rstrip()
    kind, rest = line[:1], line[1:]
    if kind not in b"$*%":
        return kind, rest
    if rest == b"-1":
        return kind, None
    if kind == b"$":
        return kind, wire.take(int(rest) + 2)[:-2]
    return kind, [read(wire) for _ in range(int(rest) * (2 if kind == b"%" else 1))]


def ask(wire: Wire, request: str) -> tuple[bytes, Any]:
    wire.send(f"{request}\r\n".encode())
    return read(wire)


def assert_same_shape(ours: tuple[bytes, Any], theirs: tuple[bytes, Any]) -> None:
    """Types and errors must be equal. An instance may have fewer fields than in Redis, but no others."""
    (kind, value), (their_kind, their_value) = ours, theirs
    assert kind == their_kind
    if not isinstance(value, list):
        assert (value is None) == (their_value is None)
        assert kind != b"-" or value == their_value
    elif value[0] == (b"$", b"name"):
        their_fields = dict(zip(their_value[::2], their_value[1::2], strict=True))
        for name, field in zip(value[::2], value[1::2], strict=True):
            assert_same_shape(field, their_fields[name])
            assert name[1] not in (b"flags", b"role-reported") or field == their_fields[name]
    else:
        for item in value:
            assert_same_shape(item, their_value[0])


@pytest.fixture
def redis_sentinel(tmp_path: Path) -> Iterator[Wire]:
    """One of two Redis Sentinels that monitor a Redis master with one replica."""
    if not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    master, replica, *sentinels = free_ports(4)
    monitor = f"sentinel monitor mymaster {HOST} {master} 2\nsentinel known-replica mymaster {HOST} {replica}"
    settings = {master: "", replica: f"replicaof {HOST} {master}", **dict.fromkeys(sentinels, monitor)}
    processes = []

    def connect() -> Wire | None:
        with suppress(ConnectionRefusedError):
            return Wire((HOST, sentinels[0]))
        return None

    def is_ready(wire: Wire) -> bool:
        replies = [ask(wire, f"SENTINEL {name} mymaster") for name in ("MASTER", "REPLICAS", "SENTINELS")]
        return all(value for _, value in replies) and "disconnected" not in str(replies)

    try:
        for port, text in settings.items():
            file = tmp_path / f"{port}.conf"
            file.write_text(f'port {port}\nbind {HOST}\ndir "{tmp_path}"\n{text}\n')
            command = ["redis-server", str(file), *(["--sentinel"] if port in sentinels else [])]
            processes.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        with eventually(connect, "Redis Sentinel accepts connections") as wire:
            eventually(lambda: is_ready(wire), "Redis Sentinel has found the other servers")
            yield wire
    finally:
        for process in processes:
            process.kill()
            process.wait()


@pytest.mark.slow
def test_replies_have_the_shapes_of_redis_sentinel(shared: Cluster, follower: str, redis_sentinel: Wire) -> None:
    with shared.connect(follower) as node:
        for protocol in (2, 3):
            for wire in (node, redis_sentinel):
                assert ask(wire, f"HELLO {protocol}")[0] in b"*%"
            eventually(lambda: "s_down" not in str(ask(node, "SENTINEL REPLICAS mymaster")), "all replicas are up")
            for question in QUESTIONS:
                assert_same_shape(ask(node, f"SENTINEL {question}"), ask(redis_sentinel, f"SENTINEL {question}"))


@pytest.mark.parametrize(
    ("member_host", "listen", "reported"),
    [
        ("0.0.0.0", "127.0.0.2", "127.0.0.2"),
        pytest.param("localhost", HOST, "localhost", marks=pytest.mark.slow),
        pytest.param("[::1]", "::1", "::1", marks=pytest.mark.slow),
    ],
)
def test_a_client_can_connect_to_the_reported_address(
    make_cluster: MakeCluster, member_host: str, listen: str, reported: str
) -> None:
    try:
        socket.create_server((listen, 0), family=socket.AF_INET6 if ":" in listen else socket.AF_INET).close()
    except OSError:
        pytest.skip(f"this machine has no address {listen}")
    cluster = make_cluster("A")
    cluster.host, port = listen, cluster.client_ports["A"]
    cluster.start(cluster=f"A={member_host}:{port}/{cluster.peer_ports['A']}", listen=listen)
    client = cluster.client("A", protocol=2, decode_responses=True)
    eventually(client.sentinel_masters, "a master")
    address = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    assert address == [reported, str(port)]
    with Wire((reported, port)) as wire:
        assert ask(wire, "ROLE")[1][0] == (b"$", b"master")


@pytest.mark.slow
def test_idle_redis_py_with_default_settings_sees_no_error_during_an_election(make_cluster: MakeCluster) -> None:
    """The long timeouts make sure that the election has not ended before the command, and can end while it waits."""
    options = {"election_timeout_ms": 2000, "election_timeout_max_ms": 4000, "request_timeout_ms": 30_000}
    cluster = started(make_cluster("ABC", dict(options)))
    leader, followers = cluster.wait_for_leader(), cluster.followers()
    sentinel: Any = Sentinel([cluster.address(id) for id in (*followers, leader)])
    with sentinel.master_for("mymaster") as master:
        assert master.incr("counter") == 1
        assert sorted(sentinel.discover_slaves("mymaster")) == sorted(map(cluster.address, followers))
        cluster.kill(leader)
        eventually(lambda: not cluster.info(followers[0])[f"member_{leader}"]["alive"], "the follower has noticed")
        assert master.incr("counter") == 2
        assert master.connection_pool.master_address == cluster.address(cluster.wait_for_leader())
    for each in sentinel.sentinels:
        each.close()


@pytest.mark.slow
def test_the_sentinel_port_identifies_itself_as_redis_sentinel_does(
    make_cluster: MakeCluster, redis_sentinel: Wire
) -> None:
    cluster = make_cluster("A")
    offset = add_sentinel_ports(cluster)
    with Wire((HOST, started(cluster).client_ports["A"] + offset)) as node:
        for protocol in (2, 3):
            ours, theirs = (ask(wire, f"HELLO {protocol}")[1] for wire in (node, redis_sentinel))
            assert (ours[::2], ours[8:]) == (theirs[::2], theirs[8:])
            assert ask(node, "ROLE") == ask(redis_sentinel, "ROLE")


def test_the_sentinel_port_is_protected_like_the_client_port(make_cluster: MakeCluster, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    cluster = make_cluster("A", {**authority.node_options("A", hosts=[HOST]), "clients_max": 8})
    port = cluster.client_ports["A"] + add_sentinel_ports(cluster)
    code, output = cluster.refused_start("A", protected="true", listen="0.0.0.0")
    assert (code, "protected is set" in output) == (2, True), output
    with socket.create_server((HOST, port)):
        assert f"{port} for Sentinel clients" in cluster.refused_start("A")[1]

    cluster.environments["A"] = {"KVNODE_PASSWORD": "secret"}
    tls: dict[str, Any] = {"ssl": True, "ssl_ca_certs": str(authority.ca_file)}
    cluster.credentials = {"password": "secret", **tls}
    started(cluster)
    with Wire((HOST, port)) as plain:
        assert b"TLS" in ask(plain, "AUTH secret")[1]
    with redis.Redis(HOST, port, retry=None, **tls) as anonymous, pytest.raises(redis.AuthenticationError):
        anonymous.ping()
    with redis.Redis(HOST, port, **cluster.credentials) as client:
        assert client.role() == [b"sentinel", [b"mymaster"]]
    with ExitStack() as stack:
        for _ in range(8):
            stack.enter_context(Wire((HOST, port)))
        eventually(lambda: cluster.info("A", "stats")["rejected_connections"], "a connection exceeds clients_max")


def test_transfer_leader_is_not_misled_by_report_as_master(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("ABC", {"report_as_master": "true"}))
    leader, (asked, successor) = cluster.wait_for_leader(), cluster.followers()
    cluster.wait_for_info(asked, "replication", role="master", is_leader=0)
    command = [*program("kvnode"), "transfer-leader", successor, "--cluster", cluster.spec]
    result = subprocess.run(command, capture_output=True, text=True, env=node_environment(), check=True)
    assert result.stdout == f"Transferred leadership from {leader} to {successor}.\n"
