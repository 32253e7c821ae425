"""Tests the values of /metrics on real nodes, through failovers, loading, corruption and divergence."""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest
import redis
from prometheus_client import ProcessCollector
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics

from tests.support.cluster.fixtures import ReusedCluster, started
from tests.support.cluster.forged_log import forge
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.probes import scrape, wait_for
from tests.support.cluster.web import fetch

NAME = 'a "b" \\n é'
MARKER = b"corrupt this value"


def corrupt(path, marker=None):
    data = path.read_bytes()
    at = data.index(marker) if marker else len(data) // 2
    with path.open("r+b") as file:
        file.seek(at)
        file.write(bytes([data[at] ^ 1]))


def segment_with_marker(cluster, id):
    return next(path for path in sorted(cluster.data(id).glob("*.log")) if MARKER in path.read_bytes())


@pytest.fixture(scope="module")
def _metrics_cluster(tmp_path_factory):
    options = {"scrub_pause_ms": 200}
    reused = ReusedCluster(lambda: Cluster(tmp_path_factory.mktemp("metrics") / "cluster", options=options).with_http())
    yield reused
    reused.close()


@pytest.fixture
def cluster(_metrics_cluster, request):
    with _metrics_cluster.borrow(request) as cluster:
        yield cluster


def test_a_node_reports_from_loading_to_serving(make_cluster, tmp_path):
    cluster = make_cluster("A", {"cluster_name": NAME, "maxmemory": "1MiB"}).with_http()
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(tmp_path / "go")]
    cluster.launch("A")
    eventually(lambda: cluster.data("A").exists(), "A opens its log")
    loading = wait_for(cluster, "A", {"state:loading": 1, "has_leader": 0, "accepts_writes": 0, "members": 1})
    assert "applied_seq" not in loading, "an unknown position is not reported as 0"
    (tmp_path / "go").touch()
    cluster.wait_for_leader()

    client = cluster.client("A")
    client.set("a", 1)
    client.set("b", "text", ex=1000)
    cluster.client("A", db=3).set("c", 1)
    with pytest.raises(redis.ResponseError):
        client.incr("b")
    expected = {
        "keys:0": 2,
        "keys:3": 1,
        "expiring_keys:0": 1,
        "commands_total:set": 3,
        "command_errors_total:incrby": 1,
    }
    expected |= {"is_leader": 1, "accepts_writes": 1, "maxmemory_bytes": 2**20, "elections_started_total": 1}
    values = wait_for(cluster, "A", expected | {"loading_progress_ratio": 1, "leader_changes_total": 1})
    assert not any(value for name, value in values.items() if name.startswith("state:"))
    raft = cluster.info("A")
    assert (values["applied_seq"], values["dataset_bytes"]) == (raft["applied_seq"], raft["dataset_bytes"])
    assert values["commit_duration_seconds_count"] == raft["commits"] >= 4
    assert values["commit_duration_seconds_sum"] == raft["commit_total_us"] / 1e6 > 0
    assert 4 <= values["fsync_duration_seconds_count"] <= cluster.info("A", "persistence")["fsyncs"]
    assert 0 < values["fsync_duration_seconds_sum"] <= cluster.info("A", "persistence")["fsync_total_us"] / 1e6

    for accept in ("application/openmetrics-text;version=1.0.0,text/plain;q=0.5", "x, Application/OpenMetrics-Text"):
        response = fetch(cluster, "A", "/metrics", {"Accept": accept})
        assert response.headers["Content-Type"].startswith("application/openmetrics-text; version=1.0.0")
        families = {family.name: family for family in parse_openmetrics(response.text)}  # It validates the histograms.
        assert families["kvnode_info"].samples[0].labels["cluster_name"] == NAME
    for accept in ("*/*", "text/html", "text/plain;version=é;;=,"):
        response = fetch(cluster, "A", "/metrics", {"Accept": accept})
        assert response.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"


def test_a_scrape_does_not_wait_for_a_stalled_disk(make_cluster, tmp_path):
    cluster = make_cluster("A").with_http()
    cluster.modules["A"] = ["tests.support.cluster.stalled_statvfs", str(tmp_path / "stalled")]
    started(cluster)
    eventually(lambda: "disk_free_bytes" in scrape(cluster, "A"), "the disk is measured", poll_s=0.1)
    (tmp_path / "stalled").touch()
    eventually((tmp_path / "stalled.disk space").exists, "the measurement blocks")
    values = scrape(cluster, "A")
    assert 0 < values["disk_free_bytes"] <= values["disk_size_bytes"]


def test_the_process_metrics_equal_those_of_the_library(cluster):
    def of_library():
        families = ProcessCollector(pid=lambda: cluster.pid("A"), registry=None).collect()
        return {sample.name: sample.value for family in families for sample in family.samples}

    with ExitStack() as stack:
        clients = [stack.enter_context(cluster.client("A")) for _ in range(50)]
        assert all(client.ping() for client in clients)
        values = wait_for(cluster, "A", {"process_max_fds": of_library()["process_max_fds"]})
        eventually(lambda: scrape(cluster, "A")["process_open_fds"] >= 50, "the connections count", poll_s=0.1)
        expected = of_library()
    assert {name for name in values if name.startswith("process_")} == expected.keys()
    assert values["process_start_time_seconds"] == pytest.approx(expected["process_start_time_seconds"], abs=2)
    for name in ("process_cpu_seconds_total", "process_virtual_memory_bytes", "process_resident_memory_bytes"):
        assert values[name] == pytest.approx(expected[name], rel=0.5), name


def test_a_leader_kill_moves_the_metrics_and_a_repair_at_startup_is_counted(cluster):
    old = cluster.wait_for_leader()
    client = cluster.client(old)
    for value in (MARKER, "later", "last"):
        client.set("key", value)
    cluster.wait_until_equal()
    wait_for(cluster, old, {"is_leader": 1, "members_available": 3, "quorum": 2})
    before = {id: wait_for(cluster, id, {"is_leader": 0, "has_leader": 1}) for id in cluster.followers()}
    assert not any("members_available" in values for values in before.values())

    cluster.kill(old)
    new, (other,) = cluster.wait_for_leader(), cluster.followers()
    expected = {"is_leader": 1, "members_available": 2, f"peer_reachable:{old}": 0, f"peer_reachable:{other}": 1}
    after = wait_for(cluster, new, expected | {f"peer_lag_entries:{other}": 0})
    for name in ("term", "leader_changes_total", "elections_started_total", "commit_seq"):
        assert after[name] > before[new][name], name

    corrupt(segment_with_marker(cluster, old), MARKER)
    cluster.start(old)
    expected = {"corruptions_found_total:log": 1, "corruptions_repaired_total:log": 1, "corrupt_entries": 0}
    wait_for(cluster, old, expected | {"has_leader": 1, "lag_entries": 0, "state:repairing": 0})
    assert cluster.info(old, "persistence")["corruptions_repaired"] == 1
    wait_for(cluster, cluster.wait_for_leader(), {"members_available": 3})


def test_a_divergence_is_still_counted_after_the_log_is_reopened(cluster):
    wrong = cluster.followers()[0]
    cluster.wait_until_equal()
    seq = cluster.info(wrong)["last_seq"]
    client = cluster.client(cluster.wait_for_leader())
    for number in range(5):
        client.set("key", number)
    cluster.wait_until_equal()
    cluster.stop(wrong)
    forge(cluster.data(wrong), wrong, cluster.ids, seq)
    cluster.start(wrong)
    eventually(lambda: "opening the log anew" in cluster.log_text(wrong), "the node resyncs")
    wait_for(cluster, wrong, {"divergences_total:log": 1, "is_voter": 1, "state:diverged": 0})


def test_corruption_that_the_scrub_finds_is_counted(cluster):
    id = cluster.followers()[0]
    cluster.client(id).set("key", MARKER + b" while serving")
    cluster.wait_until_equal()
    before = scrape(cluster, id)
    corrupt(max(cluster.data(id).glob("*.log")), MARKER + b" while serving")
    names = "corruptions_found_total:log", "corruptions_repaired_total:log"
    after = wait_for(cluster, id, {name: before[name] + 1 for name in names} | {"corrupt_entries": 0})
    assert after["scrub_read_bytes_total"] > before["scrub_read_bytes_total"]


@pytest.mark.slow
def test_a_node_in_repair_mode_reports_what_it_lacks(make_cluster):
    cluster = started(make_cluster().with_http())
    client = cluster.client("A")
    for value in (MARKER, "later", "last"):
        client.set("key", value)
    cluster.wait_until_equal()
    cluster.kill("A", "B", "C")
    corrupt(segment_with_marker(cluster, "A"), MARKER)
    cluster.launch("A")
    eventually(lambda: "set aside until" in cluster.log_text("A"), "A enters repair mode")
    expected = {"state:repairing": 1, "corrupt_entries": 1, "corruptions_found_total:log": 1}
    wait_for(cluster, "A", expected | {"corruptions_repaired_total:log": 0, "state:loading": 0})
    cluster.start("B", "C")
    wait_for(cluster, "A", {"state:repairing": 0, "corrupt_entries": 0, "corruptions_repaired_total:log": 1})


@pytest.mark.slow
def test_checkpoints_and_their_corruption_are_counted(make_cluster):
    cluster = started(make_cluster("A", {"scrub_pause_ms": 200}).with_http())
    client, began_s = cluster.client("A"), time.time()
    client.set("key", "value")
    eventually(lambda: cluster.info("A")["cluster_version"], "the cluster version allows checkpoints")
    assert "checkpoint_timestamp_seconds" not in scrape(cluster, "A")
    client.bgsave()
    values = wait_for(cluster, "A", {"checkpoints_made_total": 1, "checkpoint_failures_total": 0})
    (path,) = cluster.data("A").glob("checkpoints/*")
    assert values["checkpoint_size_bytes"] == path.stat().st_size
    assert began_s <= values["checkpoint_timestamp_seconds"] <= time.time()
    corrupt(path)
    expected = {"corruptions_found_total:checkpoint": 1, "corruptions_repaired_total:checkpoint": 1}
    wait_for(cluster, "A", expected | {"checkpoint_corrupt": 0, "checkpoints_made_total": 1})

    cluster.stop("A")
    corrupt(path)
    cluster.start("A")
    eventually(lambda: scrape(cluster, "A")["corruptions_found_total:checkpoint"], "startup skips it", poll_s=0.1)
