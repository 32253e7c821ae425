"""`kvnode status`, /status and /metrics show the lag of a real archive."""

import json
import subprocess

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, program
from tests.support.cluster.web import fetch


def test_the_lag_of_an_archive_from_cron_is_shown_and_warned_of(tmp_path, clusters):
    cluster = Cluster(tmp_path / "cluster", "A").with_http()
    clusters.append(cluster)
    started(cluster)

    def kvnode(*arguments):
        command = [*program("kvnode"), *arguments, "--node", f":{cluster.client_ports['A']}"]
        return subprocess.check_output(command, env=node_environment(), text=True, timeout=HANG_S)

    assert "archive_" not in fetch(cluster, "A", "/metrics").text
    assert "archive" not in json.loads(kvnode("status", "--json"))
    kvnode("config", "set", "archive_lag_warn_ms", "100ms")
    kvnode("archive", str(tmp_path / "archive"), "--once")
    seq = cluster.info("A")["commit_seq"]
    assert json.loads(kvnode("status", "--json"))["archive"] == {"seq": seq, "lag_ms": 0, "lag_warn_ms": 100}
    assert "kvnode_archive_lag_seconds 0.0\n" in fetch(cluster, "A", "/metrics").text

    cluster.client("A").set("key", "value")
    warning = "The archive is more than 0.1 s behind."
    eventually(lambda: warning in fetch(cluster, "A", "/status").text, "the live page warns")
    text = kvnode("status")
    assert warning in text
    assert f"behind (seq {seq})." in text
    kvnode("config", "unset", "archive_lag_warn_ms")
    assert "The archive is" not in kvnode("status")
