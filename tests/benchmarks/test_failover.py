"""The failover benchmark counts lost writes and errors, and its partitions are real."""

from __future__ import annotations

import shutil
import socket
from contextlib import closing
from pathlib import Path

import pytest

from benchmarks.cases.failover import sentinel_writers, trial
from benchmarks.systems.processes import HOST, free_ports
from benchmarks.systems.sentinel import PROXY_HOSTS, ProxiedKvnode, RedisWithSentinels
from benchmarks.writers import Writer, direct_client, summarize
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.proxy import Proxy


def test_missing_and_changed_values_count_as_lost(cluster: Cluster) -> None:
    port = cluster.client_ports[cluster.wait_for_leader()]
    with Writer(direct_client(port)) as one, Writer(direct_client(port)) as other:
        eventually(lambda: min(len(one.acknowledged), len(other.acknowledged)) >= 3, "both writers have written")
    with direct_client(port) as primary:
        assert summarize([one, other], primary)["lost"] == 0
        primary.delete(one.key(min(one.acknowledged)), other.key(max(other.acknowledged)))
        primary.set(one.key(max(one.acknowledged)), "another value")
        figures = summarize([one, other], primary)
    assert figures["lost"] == 3
    assert figures["writes"] == len(one.acknowledged) + len(other.acknowledged)


def test_a_failed_write_is_an_error_and_is_not_acknowledged() -> None:
    with socket.socket() as refusing:
        refusing.bind((HOST, 0))
        with Writer(direct_client(refusing.getsockname()[1])) as writer:
            eventually(lambda: writer.errors >= 2, "the writer has continued after an error")
    assert writer.acknowledged == {}


def test_a_proxy_delivers_nothing_until_the_partition_heals() -> None:
    (port,) = free_ports(1)
    with (
        socket.create_server((HOST, port)) as listener,
        closing(Proxy((HOST, port), at=(PROXY_HOSTS[0], port))) as proxy,
        socket.create_connection((PROXY_HOSTS[0], port)) as dialer,
        listener.accept()[0] as target,
    ):
        proxy.partition()
        for end in (dialer, target):
            end.sendall(b"x")
        for end in (dialer, target):
            end.settimeout(0.1)
            with pytest.raises(TimeoutError):
                end.recv(1)
        proxy.heal()
        for end in (dialer, target):
            end.settimeout(60)
            assert end.recv(1) == b"x"


@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_a_partitioned_redis_primary_loses_acknowledged_writes(tmp_path: Path) -> None:
    with RedisWithSentinels(tmp_path / "redis", tmp_path) as redis:
        (sample,) = trial(redis, "partition", {"redis": sentinel_writers(redis)}, 0)
    assert 0 < sample.figures["lost"] < sample.figures["writes"]


def test_a_partitioned_kvnode_leader_loses_no_acknowledged_write(tmp_path: Path) -> None:
    with ProxiedKvnode(tmp_path / "kvnode", tmp_path) as kvnode:
        (sample,) = trial(kvnode, "partition", {"kvnode": sentinel_writers(kvnode)}, 0)
        assert kvnode.prove().acknowledged == sample.figures["writes"] > 0
    assert sample.figures["lost"] == 0
