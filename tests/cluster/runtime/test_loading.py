"""Tests the replies and connections of clients while a node is loading its log."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.wire import Wire

LOADING = re.compile(rb"-LOADING this node is reading its log(: \d+ %)?; the command was not applied\r\n")


@pytest.fixture
def loading(make_cluster: Callable[..., Cluster], tmp_path: Path) -> Cluster:
    """A single node with one key. It stays in the loading state until `loaded_flag(cluster)` exists."""
    cluster = make_cluster("A")
    cluster.start()
    cluster.wait_for_leader()
    cluster.client("A").set("key", "value")
    cluster.stop("A")
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(loaded_flag(cluster))]
    cluster.launch("A")
    eventually(lambda: cluster.is_listening("A"), "its port is open")
    return cluster


def loaded_flag(cluster: Cluster) -> Path:
    return cluster.directory / "loaded"


def bulk(connection: Wire, request: bytes) -> bytes:
    header = connection.ask(request)
    return connection.take(int(header[1:]) + 2)[:-2]


def info(connection: Wire) -> dict[bytes, bytes]:
    return dict(line.split(b":", 1) for line in bulk(connection, b"INFO\r\n").splitlines() if b":" in line)


def test_info_reports_loading_until_recovery_completes(loading: Cluster) -> None:
    with loading.connect("A") as connection:
        fields = info(connection)
        assert (fields[b"loading"], fields[b"role"], fields[b"serving"]) == (b"1", b"slave", b"0")
        assert int(fields[b"loading_eta_seconds"]) >= 1
        assert all(LOADING.fullmatch(connection.ask(request)) for request in (b"PING\r\n", b"GET key\r\n"))
        loaded_flag(loading).touch()
        eventually(lambda: info(connection)[b"loading"] == b"0", "loading completes")
        eventually(lambda: info(connection)[b"role"] == b"master", "A is the leader")
        assert bulk(connection, b"GET key\r\n") == b"value"


def test_connection_state_set_during_loading_is_preserved(loading: Cluster) -> None:
    with loading.connect("A") as connection, loading.connect("A") as silent:
        assert connection.ask(b"HELLO 3 SETNAME me\r\n") == b"%7\r\n"
        connection.send(b"READONLY\r\nCLIENT SETINFO LIB-NAME tests\r\nECHO end\r\nGET k")
        eventually(lambda: connection.line() == b"end\r\n", "all replies arrive")
        silent.send(b"CLIENT REPLY OFF\r\nECHO nothing\r\n")
        loaded_flag(loading).touch()
        loading.wait_for_leader()
        assert connection.ask(b"ey\r\n") == b"$5\r\n", "a partly received command must complete"
        assert connection.line() == b"value\r\n"
        assert connection.ask(b"GET none\r\n") == b"_\r\n", "RESP3"
        connection.send(b"CLIENT INFO\r\nQUIT\r\n")
        shown = connection.rest()
        assert all(field in shown for field in (b" name=me ", b" resp=3 ", b" flags=r ", b" lib-name=tests "))
        silent.send(b"ECHO nothing\r\nCLIENT REPLY ON\r\nQUIT\r\n")
        assert silent.rest() == b"+OK\r\n+OK\r\n"


def test_slow_recovery_logs_its_progress(loading: Cluster) -> None:
    eventually(lambda: loading.log_text("A").count("reading the log: ") == 1, "the progress is logged")
    loaded_flag(loading).touch()
    loading.wait_for_leader()
    assert loading.log_text("A").count("reading the log: ") == 1


def test_a_subscription_runs_when_the_node_has_loaded(loading: Cluster) -> None:
    with loading.connect("A") as connection:
        assert connection.ask(b"CLIENT SETNAME me\r\nSUBSCRIBE news\r\nQUIT\r\n") == b"+OK\r\n"
        loaded_flag(loading).touch()
        assert connection.rest() == b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n+OK\r\n"


def test_incomplete_requests_count_against_the_memory_budget(loading: Cluster) -> None:
    data = b"*2\r\n$4\r\nECHO\r\n$30000001\r\n" + bytes(30_000_000)
    with ExitStack() as stack:
        for _ in range(21):
            with suppress(ConnectionError):
                stack.enter_context(loading.connect("A")).send(data)
        loading.wait_for_log("A", "limit=client_memory_bytes_max")
        loaded_flag(loading).touch()
        assert loading.client(loading.wait_for_leader()).get("key") == b"value"
