"""Tests that prometheus-redis-exporter reports a healthy node and all metrics for Grafana dashboard 763."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster, eventually, free_ports

EXPORTER = shutil.which("prometheus-redis-exporter")
pytestmark = pytest.mark.skipif(EXPORTER is None, reason="prometheus-redis-exporter is not installed")

DRAWN = """
blocked_clients commands_duration_seconds_total commands_total connected_clients db_keys db_keys_expiring
evicted_keys_total expired_keys_total keyspace_hits_total keyspace_misses_total memory_max_bytes memory_used_bytes
net_input_bytes_total net_output_bytes_total up uptime_in_seconds
"""
METRICS_MIN = 45


class Exporter:
    """`series()`: name, with its labels, and value of all that it tells of the node now."""

    def __init__(self, node: tuple[str, int], output: Path, scheme: str = "redis", **variables: str) -> None:
        self.output = output
        (port,) = free_ports(1)
        self._url = f"http://127.0.0.1:{port}/metrics"
        addresses = [f"-redis.addr={scheme}://{node[0]}:{node[1]}", f"-web.listen-address=127.0.0.1:{port}"]
        with output.open("wb") as file:
            command = [str(EXPORTER), "-redis-only-metrics", *addresses]
            self.process = subprocess.Popen(command, stdout=file, stderr=file, env=os.environ | variables)

    def close(self) -> None:
        self.process.terminate()
        self.process.wait(10)

    def series(self) -> dict[str, float]:
        with urllib.request.urlopen(self._url, timeout=10) as reply:
            lines = reply.read().decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("redis_"))
        return {name.removeprefix("redis_"): float(value) for name, value in pairs}

    def maybe_series(self) -> dict[str, float] | None:
        try:
            return self.series()
        except OSError:
            assert self.process.poll() is None, self.output.read_text()
            return None


@pytest.fixture(params=["leader", "follower"])
def node(request: pytest.FixtureRequest, shared: Cluster) -> str:
    return shared.wait_for_leader() if request.param == "leader" else shared.followers()[0]


@pytest.fixture
def exporter(node: str, shared: Cluster, tmp_path: Path) -> Iterator[Exporter]:
    exporter = Exporter(shared.address(node), tmp_path / "exporter.out")
    yield exporter
    exporter.close()


def test_it_finds_a_healthy_redis(shared: Cluster, node: str, exporter: Exporter) -> None:
    before = eventually(exporter.maybe_series, "the exporter answers")
    client = shared.client(node)
    client.set("a", 1)
    for key in ("a", "a", "none"):
        client.get(key)
    series = exporter.series()

    assert series["up"] == 1
    assert series['exporter_last_scrape_error{err=""}'] == 0
    assert "level=error" not in exporter.output.read_text()
    names = {name.partition("{")[0] for name in series}
    assert set(DRAWN.split()) <= names
    assert len(names) >= METRICS_MIN

    def risen(name: str) -> float:
        return series[name] - before.get(name, 0)

    assert (risen("keyspace_hits_total"), risen("keyspace_misses_total")) == (2, 1)
    assert risen('commands_total{cmd="get"}') == 3
    assert risen('commands_duration_seconds_total{cmd="get"}') > 0
    assert risen("net_input_bytes_total") > 3 * len("GET a")
    assert series['db_keys{db="db0"}'] == 1
    roles = [role for name in series if (role := re.search(r'^instance_info{.*role="(\w+)"', name))]
    assert [role[1] for role in roles] == ["master" if node == shared.wait_for_leader() else "slave"]
