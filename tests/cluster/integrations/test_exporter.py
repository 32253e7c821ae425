"""Tests that prometheus-redis-exporter reports a healthy node and all metrics for Grafana dashboard 763."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.exporter import EXPORTER, METRICS_MIN, Exporter
from tests.support.cluster.harness import Cluster, eventually

pytestmark = pytest.mark.skipif(EXPORTER is None, reason="prometheus-redis-exporter is not installed")

DASHBOARD_METRICS = """
blocked_clients commands_duration_seconds_total commands_total connected_clients db_keys db_keys_expiring
evicted_keys_total expired_keys_total keyspace_hits_total keyspace_misses_total memory_max_bytes memory_used_bytes
net_input_bytes_total net_output_bytes_total up uptime_in_seconds
"""


@pytest.fixture
def exporter(node: str, shared: Cluster, tmp_path: Path) -> Iterator[Exporter]:
    exporter = Exporter(shared.address(node), tmp_path / "exporter.out")
    yield exporter
    exporter.close()


def test_exporter_reports_a_healthy_node_and_all_dashboard_metrics(
    shared: Cluster, node: str, exporter: Exporter
) -> None:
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
    assert set(DASHBOARD_METRICS.split()) <= names
    assert len(names) >= METRICS_MIN

    def increase(name: str) -> float:
        return series[name] - before.get(name, 0)

    assert (increase("keyspace_hits_total"), increase("keyspace_misses_total")) == (2, 1)
    assert increase('commands_total{cmd="get"}') == 3
    assert increase('commands_duration_seconds_total{cmd="get"}') > 0
    assert increase("net_input_bytes_total") > 3 * len("GET a")
    assert series['db_keys{db="db0"}'] == 1
    assert series["cluster_enabled"] == 0
    assert {"cpu_user_main_thread_seconds_total", "mem_clients_normal", "rdb_changes_since_last_save"} <= names
    assert any(f'run_id="{client.info()["run_id"]}"' in name for name in series)
    roles = [role for name in series if (role := re.search(r'^instance_info{.*role="(\w+)"', name))]
    assert [role[1] for role in roles] == ["master" if node == shared.wait_for_leader() else "slave"]
