"""`kvnode config` and `kvnode upgrade` on a cluster of this release."""

import json
import re
from contextlib import closing

import pytest
import redis
from click.testing import CliRunner

from kvnode.cli import main
from kvnode.versions import SUPPORTED
from tests.support.cluster.fixtures import started
from tests.support.cluster.manual import blocks
from tests.support.cluster.tunnels import FarCluster, tunnel


def run(cluster, line, code=0, node=None):
    target = ["--node", node] if node else ["--cluster", cluster.spec]
    done = CliRunner().invoke(main, [*line.split(), *target], catch_exceptions=False)
    assert done.exit_code == code, done.output
    return " ".join(done.output.split())


def test_a_limit_is_changed_for_good(make_cluster):
    cluster = started(make_cluster())
    for line in "".join(blocks("docs/reference/CONFIGURATION.md", "sh")).splitlines():
        output = run(cluster, line.removeprefix("kvnode "))
        if line == "kvnode config list":
            assert "4GiB" in output
    assert "value_bytes_max cluster all 20MiB" in run(cluster, "config set Value-Bytes-Max 20mb clients_max 10001")
    cluster.client("A").set("k", "v")
    assert "accepts no writes now" in run(cluster, "config set maxmemory 1B")
    assert "no writes" not in run(cluster, "config unset maxmemory")
    assert "can be lost" in run(cluster, "config set drain_when_full true")
    assert "can be lost" not in run(cluster, "config unset drain_when_full")
    cluster.kill(*cluster.ids)
    cluster.start("A", "B")
    assert cluster.client(cluster.wait_for_leader()).setrange("k", 17 << 20, "x")
    assert "C is not listed" in run(cluster, "config set timeout 1h")
    cluster.start("C", request_bytes_max="16MiB")
    cluster.wait_for_info("C", cluster_settings="clients_max,timeout,value_bytes_max")
    cluster.client("B").config_set("timeout", 7200)
    listed = run(cluster, "config list")
    assert "timeout cluster A,C 3600 timeout override B 7200" in listed
    assert "value_bytes_max is ignored on C: request_bytes_max" in listed
    assert "value_bytes_max is ignored" in run(cluster, "status --timeout 10")
    cluster.kill("A", "C")
    done = CliRunner().invoke(main, ["config", "list", "--json", "--cluster", cluster.spec])
    listing = json.loads(done.stdout)
    assert listing["settings"]["timeout"] == {"B": {"value": 7200, "source": "override", "conflict": ""}}
    assert list(listing["missing"]) == ["A", "C"]


def test_slips_change_nothing_and_the_smallest_limits_can_be_undone(make_cluster):
    cluster = started(make_cluster("AB"))
    before = run(cluster, "config list")
    for words, error in (
        ("set maxmemory=4GiB", "two words"),
        ("set maxmemory 4 GiB", "two words"),
        ("set timeout 5 maxmemory 1.5GiB", "maxmemory: '1.5GiB' is not a size"),
        ("set maxmemory 4", "add a unit"),
        ("set timeout -1", "-1"),
        ("set redeliver_keys \udcff", "UTF-8"),
        ("unset maxclients", "use clients_max"),
    ):
        assert error in run(cluster, f"config {words}", 2)
    smallest = dict.fromkeys(("key_bytes_max", "value_bytes_max", "pattern_bytes_max", "maxmemory"), "1B")
    smallest |= dict.fromkeys(("request_bytes_max", "output_bytes_max"), 1024)
    smallest |= dict.fromkeys(("script_memory_bytes_max", "client_memory_bytes_max"), "4MiB")
    smallest |= {"arguments_max": 16}
    run(cluster, "config set " + " ".join(f"{name} {value}" for name, value in smallest.items()))
    cluster.restart(*cluster.ids)
    assert "output_bytes_max cluster all 1KiB" in run(cluster, "config set output_bytes_max 1024")
    with pytest.raises(redis.ResponseError, match="kvnode config set"):
        cluster.client("A").delete(*"k" * 16)
    run(cluster, f"config unset {' '.join(smallest)}")
    assert run(cluster, "config list") == before


def test_a_tunnel_to_a_follower_is_enough(tmp_path):
    with closing(FarCluster(tmp_path)) as cluster, tunnel(cluster.address(started(cluster).followers()[0])) as node:
        assert "maxmemory cluster all 4GiB" in run(cluster, "config set maxmemory 4GiB", node=node)
        assert f"held at {SUPPORTED}" in run(cluster, "upgrade begin", node=node)
        assert f"already {SUPPORTED}" in run(cluster, "upgrade finish", node=node)


def test_an_upgrade_without_folders_and_then_with_a_logged_hold(make_cluster, monkeypatch):
    cluster = started(make_cluster("ABC", {"cluster_version_max": 3}))
    assert "held at 3 by A, B, C" in run(cluster, "upgrade begin")
    assert "kvnode upgrade finish" in run(cluster, "config set timeout 100", 1)
    cluster.stop("C")
    with monkeypatch.context() as patch:
        patch.setattr("kvnode.admin.upgrade.PATIENCE_S", 0)
        assert re.search(r": C (is|may be) down.* has not changed", run(cluster, "upgrade finish", 1))
    cluster.start("C")
    assert f"risen from 3 to {SUPPORTED}" in run(cluster, "upgrade finish")
    for _ in range(2):
        assert f"held at {SUPPORTED}" in run(cluster, "upgrade begin")
    assert f"cluster_version_max cluster all {SUPPORTED}" in run(cluster, "config list")
    for _ in range(2):
        assert f"already {SUPPORTED}" in run(cluster, "upgrade finish")
    assert "kvnode upgrade" not in run(cluster, "status --timeout 10")
