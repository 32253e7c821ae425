"""Tests the public interface of `kvnode.local_cluster` on real nodes."""

import os
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

import kvnode
from kvclient import KVClient, Timeouts
from kvnode import LocalClusterError, local_cluster, portability, versions
from kvnode.local import cluster as implementation
from kvnode.local import ports
from tests.support.cluster.applications import run_application
from tests.support.cluster.harness import HANG_S, STABLE_TIMEOUTS, eventually, free_ports

NO_RETRY = {"retry": Retry(NoBackoff(), 0)}


def ask(url, line, **options):
    with redis.from_url(url, **{"socket_timeout": HANG_S, **NO_RETRY, **options}) as client:
        return client.execute_command(*line.split())


def master_url(cluster):
    sentinel = Sentinel(cluster.sentinels, sentinel_kwargs=NO_RETRY)
    with ExitStack() as stack:
        for client in sentinel.sentinels:
            stack.enter_context(client)
        return "redis://{}:{}".format(*sentinel.discover_master("mymaster"))


@pytest.fixture(autouse=True)
def _nothing_remains(request, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    before = set(portability.children(os.getpid()))
    yield
    assert "three" in request.fixturenames or set(portability.children(os.getpid())) <= before
    assert list(tmp_path.glob("kvnode-*")) == []


@pytest.fixture(scope="module")
def three():
    """Each test must leave all nodes running."""
    with local_cluster(partitions=True, **STABLE_TIMEOUTS) as cluster:
        assert {ask(url, "INFO raft")["cluster_version"] for url in cluster.urls.values()} == {versions.SUPPORTED}
        yield cluster


def test_the_public_names():
    assert kvnode.__all__ == ["LocalCluster", "LocalClusterError", "local_cluster"]
    assert set(kvnode.__all__) <= set(dir(kvnode))
    assert not hasattr(kvnode, "other")
    members = " ".join(name for name in dir(kvnode.LocalCluster) if not name.startswith("_"))
    assert members == "close isolate kill leader pause sentinels server_log start stop url urls"


@pytest.mark.parametrize(("action", "status"), [("kill", "was killed by SIGKILL"), ("stop", "exited with code 0")])
def test_sentinel_and_discovery_find_the_other_nodes_when_the_leader_exits(three, action, status):
    old = three.leader()
    assert master_url(three) == three.urls[old]
    unused = f"{ports.HOST}:{free_ports(1)[0]}"  # With only one address, kvclient would stay there.
    with KVClient([three.urls[old], unused], timeouts=Timeouts(HANG_S, HANG_S, HANG_S)) as client:
        client.set(action, "before")
        getattr(three, action)(old)
        new = three.leader()
        assert new != old
        assert master_url(three) == three.urls[new]
        assert client.get(action) == b"before"
        client.set(action, "after")
    for method in (three.kill, three.stop, three.pause):
        with pytest.raises(LocalClusterError, match=rf"{method.__name__} {old}: it is not running \(it {status}\)"):
            method(old)
    three.start(old)
    assert ask(three.urls[old], f"GET {action}") == b"after"
    assert three.server_log(old).count('event="log read"') > 1


def test_a_paused_leader_is_silent_and_is_replaced(three):
    old = three.leader()
    with three.pause(old):
        with pytest.raises(redis.TimeoutError):
            ask(three.urls[old], "PING", socket_timeout=0.2)
        new = three.leader()
        assert new != old
        ask(three.urls[new], "SET paused yes")
    assert three.leader() == new
    assert ask(three.urls[old], "GET paused") == b"yes"


def test_an_isolated_node_gets_no_entries_even_after_a_restart(three):
    old = three.leader()
    last_seq = ask(three.urls[old], "INFO raft")["last_seq"]
    with three.isolate(old):
        new = three.leader()
        assert new != old
        ask(three.urls[new], "SET isolated yes")
        eventually(lambda: ask(three.urls[old], "INFO raft")["role"] != "leader", "it steps down")
        assert master_url(three) == three.urls[new]
        three.kill(old)
        three.start(old)
        with pytest.raises(redis.exceptions.ClusterDownError):
            ask(three.urls[old], "GET isolated")
        assert ask(three.urls[old], "INFO raft")["last_seq"] == last_seq
    three.leader()
    assert ask(three.urls[old], "GET isolated") == b"yes"


def test_faults_can_overlap_and_end_with_an_exception(three):
    failure = pytest.raises(LocalClusterError, match=r"without a quorum: A is isolated, B is paused$")
    with three.isolate("A"):
        with failure, three.isolate("B"), three.pause("B"):
            three.leader()
        ask(three.urls[three.leader()], "SET overlap yes")
        assert ask(three.urls["A"], "INFO raft")["commit_seq"] < ask(three.urls[three.leader()], "INFO")["commit_seq"]
    with three.pause("C"):
        three.stop("C")
        three.start("C")
    assert ask(three.urls[three.leader()], "GET overlap") == b"yes"


def test_calls_that_do_not_fit_name_the_cause(three):
    for method in (three.kill, three.stop, three.start, three.pause, three.isolate, three.server_log):
        with pytest.raises(ValueError, match="there is no node 'a'; the nodes are A, B, C"):
            method("a")
    with pytest.raises(LocalClusterError, match="cannot start A: it is already running"):
        three.start("A")
    for fault in (three.pause, three.isolate):
        with fault("A"), pytest.raises(LocalClusterError, match=f"A: it is already {fault.__name__}d"):
            fault("A")


def test_a_restart_fails_while_another_program_has_the_port(three):
    address = three.sentinels[0]
    three.kill("A")
    with socket.create_server(address), pytest.raises(LocalClusterError, match=r"(?s)A did not start.*already in use"):
        three.start("A")
    three.start("A")


def test_a_reserved_port_is_skipped_although_nothing_listens_on_it(monkeypatch):
    with ExitStack() as reservations:
        port = ports.reserve_port(reservations)
        monkeypatch.setattr(ports, "_POSITIONS", count(ports.PORTS.index(port)))
        assert ports.reserve_port(reservations) != port


@pytest.mark.parametrize(("offset", "highest"), [(1, ports.PORTS[-1]), (10_000, ports.PORTS[-1]), (40_000, 65_535)])
def test_the_second_port_of_a_pair_is_below_the_ephemeral_range_if_the_offset_allows_it(monkeypatch, offset, highest):
    monkeypatch.setattr(ports, "_POSITIONS", count(len(ports.PORTS) - 1))
    with ExitStack() as reservations:
        assert ports.reserve_port(reservations, offset) + offset <= highest


def test_a_start_is_repeated_on_other_ports_after_a_conflict(monkeypatch):
    taken = []

    def reserve_and_lose_the_first(*arguments):
        port = ports.reserve_port(*arguments)
        if not taken:
            taken.append(socket.create_server((ports.HOST, port)))
        return port

    monkeypatch.setattr(implementation, "reserve_port", reserve_and_lose_the_first)
    with local_cluster(1) as cluster, taken[0]:
        assert cluster.sentinels != [taken[0].getsockname()]


def test_a_cluster_outlives_the_thread_that_started_it():
    with ThreadPoolExecutor() as pool:
        cluster = pool.submit(local_cluster, 2, partitions=True, **STABLE_TIMEOUTS).result()
    with cluster:
        assert ask(cluster.url, "INCR n") == 1
        with ThreadPoolExecutor() as pool:
            list(pool.map(cluster.kill, "AB"))
            list(pool.map(cluster.start, "AB"))
        assert ask(cluster.urls[cluster.leader()], "INCR n") == 2
        with cluster.pause("A"), cluster.isolate("B"):
            cluster.close()
    for call in (cluster.leader, lambda: cluster.start("A")):
        with pytest.raises(LocalClusterError, match="the cluster is closed"):
            call()


def test_settings_apply_and_variables_do_not(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("password").write_text("a long secret\n")
    Path("kvnode.py").write_text("raise SystemExit")
    for name in ("KVNODE_CONFIG", "KVNODE_PASSWORD", "KVNODE_CLIENTS_MAX", "KVCLIENT_USER", "KVCLIENT_TLS_CA_FILE"):
        monkeypatch.setenv(name, "wrong")
    settings = {"maxmemory": "1MiB", "report_as_master": True, "redeliver_keys": "", "sentinel_port_offset": 1}
    with local_cluster(1, "data", password_file=Path("password"), **settings) as cluster:
        monkeypatch.chdir("data")
        cluster.kill("A")
        cluster.start("A")
        info = ask(cluster.urls[cluster.leader()], "INFO", password="a long secret")
        assert (info["maxmemory"], info["redeliver_keys"]) == (2**20, "")
        sentinel = "redis://:a long secret@{}:{}".format(*cluster.sentinels[0])
        assert ask(sentinel, "INFO")["redis_mode"] == "sentinel"
        with pytest.raises(LocalClusterError, match="it is the only node"):
            cluster.isolate("A")


def test_a_persistent_directory_is_reopened_only_by_the_same_nodes(tmp_path):
    def refused(reason, nodes=2, data=tmp_path, **settings):
        with pytest.raises(LocalClusterError, match=reason):
            local_cluster(nodes, data, **settings)

    with local_cluster(2, tmp_path, **STABLE_TIMEOUTS) as cluster:
        refused(r"in use by node A of a running cluster \(process \d+\)")
        assert ask(cluster.url, "INCR runs") == 1
        with pytest.raises(LocalClusterError, match="partitions=True"):
            cluster.isolate("A")
    refused("created with nodes=2, not nodes=3", 3)
    refused("created with nodes=2, not nodes=1", 1)
    refused("pass its parent", data=tmp_path / "A")
    refused("it is not a directory", data=tmp_path / "A.out")
    refused("Not a directory", data=tmp_path / "A.out" / "below")
    refused(r"(?s)did not start: it exited with code 2\n  [AB] \| .*cluster-name", cluster_name="other")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["A", "A.out", "B", "B.out"]
    with local_cluster(2, tmp_path, partitions=True, **STABLE_TIMEOUTS) as cluster:
        assert ask(cluster.url, "INCR runs") == 2


def test_a_start_fails_if_the_default_user_is_off(tmp_path):
    (tmp_path / "users").write_text("user default off\nuser admin on >a-long-secret ~* &* +@all\n")
    with pytest.raises(LocalClusterError, match="refuses INFO from the default user"):
        local_cluster(1, acl_file=tmp_path / "users")


def test_a_start_fails_after_the_timeout():
    slow = {"election_timeout_ms": "100s", "election_timeout_max_ms": "101s", "request_timeout_ms": "10min"}
    with pytest.raises(LocalClusterError, match=r"the cluster did not start within 2 s: [AB]"):
        local_cluster(2, partitions=True, timeout=2, **slow)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        *(({"nodes": nodes}, "nodes must be an integer from 1 to 15") for nodes in (0, 16, "3", True)),
        ({"timeout": None}, "timeout must be a positive number"),
        ({"data": ""}, "data is empty"),
        ({"max_memory": 1}, "^max_memory: unknown setting; did you mean maxmemory"),
        ({"heartbeat_ms": "often"}, "^heartbeat_ms: 'often' is not"),
        ({"election_timeout_ms": 5000}, "must be above election_timeout_ms"),
        ({"listen": "127.0.0.2"}, "listens only on loopback"),
        ({"notify_keyspace_events": "KEA"}, "send CONFIG SET"),
        ({"password": "x"}, "from password_file"),
        ({"redeliver_keys": ["a", "b"]}, "must be a number or a string"),
        ({"tls_cert_file": "file"}, "has no TLS"),
        ({"password_file": "missing"}, "password_file"),
    ],
)
def test_an_invalid_argument_is_refused_before_anything_is_written(tmp_path, arguments, message):
    with pytest.raises(ValueError, match=message):
        local_cluster(**{"data": tmp_path / "data", **arguments})
    assert list(tmp_path.iterdir()) == []


@pytest.mark.timing
@pytest.mark.parametrize("arguments", ["nodes=1", "nodes=3", "nodes=3, partitions=True"])
def test_a_program_starts_and_closes_a_cluster_in_about_two_seconds(tmp_path, arguments):
    """Imports take most of that time, so on a slow machine the limit grows with that of standard library imports."""

    def measure(code):
        began = time.monotonic()
        run_application(tmp_path, "-c", code)
        return time.monotonic() - began

    programs = (
        f"import kvnode; kvnode.local_cluster({arguments}).close()",
        "import asyncio, email.message, http.server, logging, ssl, unittest",
    )
    rounds = [[measure(code) for code in programs] for _ in range(7)]
    cluster_s, imports_s = map(statistics.median, zip(*rounds, strict=True))
    print(f"\n{arguments}: median {cluster_s:.2f} s, beside {imports_s:.2f} s for the standard imports")
    assert cluster_s < max(2.5, 14 * imports_s)
