"""Tests that the tools explain the mistake when they are given a Sentinel port."""

import subprocess
import sys

from tests.support.cli.running import output_of
from tests.support.cluster.harness import HOST
from tests.support.cluster.sentinel_ports import add_sentinel_ports


def test_the_tools_ask_for_the_client_port(make_cluster, tmp_path):
    cluster = make_cluster("A")
    address = f"{HOST}:{cluster.client_ports['A'] + add_sentinel_ports(cluster)}"
    cluster.start()
    for command in (
        ["kvnode", "status", "--node", address],
        ["kvnode", "backup", address, str(tmp_path / "backup")],
        ["kvclient", "--node", address, "status", "--pretty"],
    ):
        done = subprocess.run([sys.executable, "-m", *command], capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode != 0
        assert "is a Sentinel port" in done.stdout + done.stderr
        assert "client port" in done.stdout + done.stderr
    cluster.wait_for_leader()
    assert "1 of 1 member up" in output_of("status", "--timeout", 30, "--node", f"{HOST}:{cluster.client_ports['A']}")
