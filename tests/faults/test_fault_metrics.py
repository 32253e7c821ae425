"""Tests that /metrics and /readyz report disk and clock faults, lag and divergence on real nodes."""

from __future__ import annotations

import pytest

from tests.support.cluster.checkpoints import SMALL, oldest
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.load import load
from tests.support.cluster.probes import scrape, wait_for, wait_for_reason
from tests.support.cluster.web import fetch
from tests.support.faults import corruption
from tests.support.faults.cluster import current_leader, leader_and_follower

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(make_faulty):
    return started(make_faulty().with_http())


def wait_until_above(cluster, id, name, value=0):
    eventually(lambda: scrape(cluster, id).get(name, value) > value, f"{name} of {id} exceeds {value}", poll_s=0.1)


def test_a_follower_with_a_full_disk_lags_and_is_not_ready(cluster):
    leader, full = leader_and_follower(cluster, 0)
    cluster.wait_until_equal()
    cluster.kill(full)
    client = cluster.client(leader)
    for number in range(30):
        client.set(f"key{number}", bytes(500_000))
    cluster.inject_faults(full, "pwrite .log ENOSPC")
    cluster.start(full)
    wait_for(cluster, full, {"disk_full": 1, "state:disk_full": 1})
    wait_until_above(cluster, full, "lag_entries")
    wait_for_reason(cluster, full, "catching up")
    leader = cluster.wait_for_leader()
    wait_for(cluster, leader, {"members_available": 2, f"peer_reachable:{full}": 1})
    wait_until_above(cluster, leader, f"peer_lag_entries:{full}", 29)

    cluster.clear_faults(full)
    wait_for(cluster, full, {"disk_full": 0, "state:disk_full": 0, "lag_entries": 0, "keys:0": 30})
    wait_for_reason(cluster, full, "")
    wait_for(cluster, cluster.wait_for_leader(), {"members_available": 3})


def test_metrics_report_a_stalled_disk_and_clock_skew(cluster):
    leader, faulty = leader_and_follower(cluster, 0)
    cluster.inject_faults(faulty, "fdatasync .log delay_ms=4000")
    cluster.client(leader).set("key", "value")
    wait_until_above(cluster, faulty, "disk_stalled_seconds")
    cluster.clear_faults(faulty)
    wait_for(cluster, faulty, {"disk_stalled_seconds": 0})
    wait_until_above(cluster, faulty, "fsync_duration_seconds_sum", 4)

    cluster.inject_faults(faulty, "clock wall offset_ms=3600000")
    wait_until_above(cluster, faulty, "clock_skew_seconds", 3500)
    assert scrape(cluster, faulty)["clock_skew_seconds"] < 3700
    assert abs(scrape(cluster, leader)["clock_skew_seconds"]) < 100


def test_a_received_checkpoint_is_counted_and_settings_outlast_its_installation(make_faulty):
    cluster = started(make_faulty(**SMALL).with_http())
    leader, behind = leader_and_follower(cluster, 0)
    cluster.kill(behind)
    with load(cluster, "key", leader, clients=2, pipeline=32, value_bytes=1000) as writers:
        eventually(lambda: oldest(cluster) > 100, "the others compact their logs")
        writers.stop()
    cluster.kill(*cluster.running)
    cluster.start(behind)
    settings = {"loglevel": "warning", "slowlog-log-slower-than": "0", "slowlog-max-len": "2"}
    for name, value in settings.items():
        cluster.client(behind).config_set(name, value)
    cluster.start()
    wait_until_above(cluster, behind, "checkpoints_received_total")
    cluster.wait_until_equal()
    wait_for_reason(cluster, behind, "")

    client = cluster.client(behind)
    assert client.config_get(*settings) == settings
    assert all(client.ping() for _ in range(3))
    assert [entry["command"] for entry in client.slowlog_get()] == [b"PING"] * 2
    assert "checkpoint fetched" not in cluster.log_text(behind)
    events = fetch(cluster, behind, "/status").json()["events"]
    assert any(event["text"].startswith(f"{behind} fetched the checkpoint") for event in events)


def test_metrics_report_failing_checkpoints(make_faulty):
    cluster = started(make_faulty("A").with_http())
    client = cluster.client("A")
    client.set("key", "value")
    eventually(lambda: cluster.info("A")["cluster_version"], "the cluster version allows checkpoints")
    cluster.inject_faults("A", "open checkpoints/ EIO")
    client.bgsave()
    wait_for(cluster, "A", {"checkpoint_failing": 1, "checkpoints_made_total": 0})
    assert scrape(cluster, "A")["checkpoint_failures_total"] >= 1


def test_metrics_report_diverged_logs(cluster):
    """Without the third member, neither of them can resync, so the divergence lasts."""
    client = cluster.client("A")
    for number in range(10):
        client.set("key", number)
    cluster.wait_until_equal()
    cluster.kill(*cluster.ids)
    corruption.forge(cluster.data("A"), corruption.last_seq(cluster.data("A")) // 2)
    cluster.start("A", "B")
    leader = eventually(lambda: current_leader(cluster), "one of the two leads")
    follower = "B" if leader == "A" else "A"
    wait_for(cluster, leader, {f"peer_diverged:{follower}": 1, "peer_diverged:C": 0})
    assert fetch(cluster, follower, "/readyz").status == 503


def test_a_node_that_truncates_its_diverged_log_is_loading_at_every_endpoint(cluster):
    leader, wrong = leader_and_follower(cluster, 0)
    for number in range(10):
        cluster.client(leader).set("key", number)
    cluster.wait_until_equal()
    cluster.kill(wrong)
    corruption.forge(cluster.data(wrong), corruption.last_seq(cluster.data(wrong)) // 2)
    cluster.inject_faults(wrong, "ftruncate .log delay_ms=600000")
    cluster.launch(wrong)
    eventually(lambda: "set aside: this log is not" in cluster.log_text(wrong), "it begins to resync")
    wait_for(cluster, wrong, {"state:loading": 1, "divergences_total:log": 1})
    wait_for_reason(cluster, wrong, "loading")
    members = {member["id"]: member for member in fetch(cluster, wrong, "/status").json()["members"]}
    assert members[wrong]["state"] == "loading"
