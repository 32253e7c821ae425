"""Runs HAProxy with the configuration in docs/DEPLOYMENT.md. Only the addresses differ."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, cast

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.cluster.harness import HOST, ROOT, Cluster, eventually, free_ports
from tests.cluster.load import load
from tests.cluster.test_manual import blocks

HAPROXY = shutil.which("haproxy", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
needs_haproxy = pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")
(CONFIGURATION,) = blocks(ROOT / "docs/DEPLOYMENT.md", "haproxy")


class Proxy:
    """An HAProxy process in front of a cluster."""

    def __init__(self, cluster: Cluster, configuration: str = CONFIGURATION, **variables: str) -> None:
        (self.port,) = free_ports(1)
        text = configuration.replace(":6379", f":{self.port}")
        for number, id in enumerate(cluster.ids, 1):
            text = text.replace(f"10.0.0.{number}:3000", f"{cluster.host}:{cluster.client_ports[id]}")
        servers = [f"{cluster.host}:{port}" for port in cluster.client_ports.values()]
        assert re.findall(r"^ *(?:bind|server \w+) (\S+)", text, re.MULTILINE) == [f"{HOST}:{self.port}", *servers]
        file = cluster.directory / "haproxy.cfg"
        file.write_text(text)
        self._output = cluster.directory / "haproxy.out"
        self._clients: list[redis.Redis] = []
        with self._output.open("wb") as output:
            command = [str(HAPROXY), "-db", "-f", str(file)]
            self._process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | variables)

    def close(self) -> None:
        for client in self._clients:
            client.close()
        self._process.kill()
        self._process.wait()

    def log(self) -> str:
        return self._output.read_text()

    def is_up(self, id: str) -> bool:
        assert self._process.poll() is None, self.log()
        return re.findall(rf"Server kvnode/{id} is (UP|DOWN)", self.log())[-1:] != ["DOWN"]

    def client(self, id: str = "", **options: Any) -> redis.Redis:
        """Return a client without retries. `id` is ignored, so that `load` can use a proxy in place of a cluster."""
        self._clients.append(client := redis.Redis(HOST, self.port, retry=Retry(NoBackoff(), 0), **options))
        return client

    def connection_to(self, id: str) -> redis.Redis:
        """Open connections until HAProxy sends one to the given node, and return that one."""

        def connect() -> redis.Redis | None:
            assert self._process.poll() is None, self.log()
            with suppress(redis.ConnectionError):
                client = self.client(single_connection_client=True, socket_timeout=60)
                return client if node_of(client) == id else None
            return None

        return cast(redis.Redis, eventually(connect, f"HAProxy sends a connection to {id}"))


def node_of(client: redis.Redis) -> str:
    return cast(dict[str, str], client.info("raft"))["node"]


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    with closing(Proxy(cluster)) as proxy:
        for id in cluster.ids:
            proxy.connection_to(id).close()
        yield proxy
        print(proxy.log())


def test_the_configuration_listens_on_loopback_and_keeps_idle_connections() -> None:
    assert re.findall(r"bind (.*)", CONFIGURATION) == ["127.0.0.1:6379"]
    assert re.findall(r"timeout (client|server|tunnel) (.*)", CONFIGURATION) == [("client", "24d"), ("server", "24d")]


@needs_haproxy
def test_new_connections_avoid_a_node_that_has_just_stopped(cluster: Cluster, proxy: Proxy) -> None:
    """Without redispatch, HAProxy retries the stopped node until it is marked down, and then drops the client."""
    stopped = cluster.followers()[0]
    busy = [proxy.connection_to(id) for id in cluster.ids * 3 if id != stopped]
    cluster.kill(stopped)
    for _ in range(5):
        assert node_of(proxy.client()) != stopped
    assert all(client.ping() for client in busy)


@needs_haproxy
@pytest.mark.long
def test_a_rolling_restart_and_a_leader_kill(cluster: Cluster, proxy: Proxy) -> None:
    with load(cast(Cluster, proxy), "key", "proxy", clients=6, pause_ms=2) as writers:
        for id in cluster.ids:
            writers.wait_for(100)
            assert cluster.stop(id) == 0
            cluster.start(id)
            proxy.connection_to(id).close()
        writers.wait_for(100)
        told = writers.stop()
    assert not told.refused
    assert len(told.unknown) == told.cut_off, "only a closed connection leaves the outcome of a write unknown"

    leader = cluster.wait_for_leader()
    idle = {client: client.client_id() for client in map(proxy.connection_to, cluster.followers())}
    with load(cast(Cluster, proxy), "later", "proxy", clients=6, pause_ms=2) as writers:
        writers.wait_for(100)
        cluster.kill(leader)
        cluster.wait_for_leader()
        writers.wait_for(100)
        later = writers.stop()
    eventually(lambda: not proxy.is_up(leader), "the killed leader leaves the pool")
    assert {client: client.client_id() for client in idle} == idle, "the election closed no other connection"
    assert not later.refused
    for each in (told, later):
        each.check(proxy.client())


@needs_haproxy
@pytest.mark.long
def test_a_node_without_a_quorum_leaves_the_pool_and_returns(cluster: Cluster, proxy: Proxy) -> None:
    client = proxy.connection_to("A")
    for id in "BC":
        cluster.send_signal(id, signal.SIGSTOP)
    eventually(lambda: not any(map(proxy.is_up, cluster.ids)), "all nodes leave the pool")
    assert cluster.info("A", "replication")["serving"] == 0
    with pytest.raises(redis.ConnectionError):
        client.ping()
    for id in "BC":
        cluster.send_signal(id, signal.SIGCONT)
    assert proxy.connection_to("A").set("key", "value")


@needs_haproxy
@pytest.mark.long
def test_a_loading_node_fails_the_check_without_a_timeout(cluster: Cluster) -> None:
    cluster.kill("A")
    cluster.modules["A"] = ["tests.cluster.slow_opening", str(cluster.directory / "never created")]
    cluster.launch("A")

    def is_loading() -> bool:
        with suppress(redis.ConnectionError):
            return bool(cluster.info("A", "persistence")["loading"])
        return False

    eventually(is_loading, "A is loading")
    with closing(Proxy(cluster)) as proxy:
        eventually(lambda: not proxy.is_up("A"), "A leaves the pool")
        assert "kvnode/A is DOWN, reason: Layer7 invalid response" in proxy.log()


@needs_haproxy
@pytest.mark.long
def test_scripts_shorter_than_the_check_timeout_close_no_connection(cluster: Cluster, proxy: Proxy) -> None:
    """A script's limit is CPU time, so on a busy machine it can outlast a check. Only then may the connection close."""
    (timeout_s,) = map(int, re.findall(r"timeout check (\d+)s", CONFIGURATION))
    client = proxy.connection_to(cluster.wait_for_leader())
    durations_s = []
    for _ in range(8):
        began_s = time.monotonic()
        with pytest.raises((redis.ResponseError, redis.ConnectionError)) as error:
            client.eval("while true do end", 0)
        durations_s.append(time.monotonic() - began_s)
        if error.type is redis.ConnectionError:
            assert max(durations_s) >= timeout_s
            return
        error.match("script_time_max_ms")
        assert client.ping()  # A check that is answered in the same turn as the next script would wait for that too.
