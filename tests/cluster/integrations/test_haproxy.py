"""Runs HAProxy with the configuration in docs/reference/PROXIES.md. Only the addresses differ."""

from __future__ import annotations

import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from typing import cast

import pytest
import redis

from tests.support.cluster.haproxy import CONFIGURATION, Proxy, needs_haproxy, node_of
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.load import load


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
def test_a_rolling_restart_and_a_leader_kill(cluster: Cluster, proxy: Proxy) -> None:
    with load(cast(Cluster, proxy), "key", "proxy", clients=6, pause_ms=2) as writers:
        for id in cluster.ids:
            writers.wait_for(100)
            assert cluster.stop(id) == 0
            cluster.start(id)
            proxy.connection_to(id).close()
        writers.wait_for(100)
        outcomes = writers.stop()
    assert not outcomes.refused
    assert len(outcomes.unknown) == outcomes.disconnected, (
        "only a closed connection leaves the outcome of a write unknown"
    )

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
    for each in (outcomes, later):
        each.check(proxy.client())


@needs_haproxy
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
def test_a_loading_node_fails_the_check_without_a_timeout(cluster: Cluster) -> None:
    cluster.kill("A")
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(cluster.directory / "never created")]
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
@pytest.mark.timing
def test_scripts_shorter_than_the_check_timeout_close_no_connection(
    cluster: Cluster, proxy: Proxy, request: pytest.FixtureRequest
) -> None:
    """A script's limit is CPU time, so on a busy machine it can outlast a check. Only then may the connection close."""
    (timeout_s,) = map(int, re.findall(r"timeout check (\d+)s", CONFIGURATION))
    client = proxy.connection_to(cluster.wait_for_leader())
    leader = cluster.client(cluster.wait_for_leader())
    request.addfinalizer(partial(leader.config_set, *leader.config_get("script_time_max_ms").popitem()))
    leader.config_set("script_time_max_ms", 800)
    durations_s = []
    for number in range(8):
        began_s = time.monotonic()
        with pytest.raises((redis.ResponseError, redis.ConnectionError)) as error:
            client.eval("while true do end", 0, number)
        durations_s.append(time.monotonic() - began_s)
        if error.type is redis.ConnectionError:
            assert max(durations_s) >= timeout_s
            return
        error.match("script_time_max_ms")
        assert client.ping()  # A check that is answered in the same turn as the next script would wait for that too.
