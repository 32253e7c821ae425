"""A running node needs none of its installed files, so an upgrade can replace them before the restart."""

from __future__ import annotations

import shutil
from pathlib import Path

from kvnode.node.commands.table import COMMANDS
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import ROOT

# Reports every import after the package is removed, including imports of dependencies and of the standard library.
SITECUSTOMIZE = """
import os, sys

class Reporter:
    def find_spec(self, name, path=None, target=None):
        if not os.path.exists(__file__):
            os.write(2, f"late import: {name}\\n".encode())

sys.meta_path.insert(0, Reporter())
"""


def test_nodes_keep_serving_after_the_package_is_removed(make_cluster: MakeCluster, tmp_path: Path) -> None:
    installed = tmp_path / "installed"
    for package in ("kvnode", "kvclient"):
        shutil.copytree(ROOT / package, installed / package)
    (installed / "sitecustomize.py").write_text(SITECUSTOMIZE)
    cluster = make_cluster()
    cluster.environments = {id: {"PYTHONPATH": str(installed)} for id in cluster.ids}
    started(cluster)
    shutil.rmtree(installed)

    for id in cluster.ids:
        client = cluster.client(id)
        assert client.eval("return cjson.encode({bit.band(3, '0x1'), cmsgpack.pack(65)})", 0) == b'[1,"A"]'
        assert client.info("everything")
        assert client.config_get("*")
    follower = cluster.followers()[0]
    for command in COMMANDS:
        if command.name not in ("SHUTDOWN", "SAVE", "BGSAVE", "FAILOVER", "WAIT"):
            with cluster.connect(follower) as wire:
                wire.ask(command.name.encode() + b" 1" * (abs(command.arity) - 1) + b"\r\n")

    # The others elect a leader, and then bring a member with an empty directory up to date.
    leader = cluster.wait_for_leader()
    assert cluster.stop(leader) == 0
    assert cluster.client(cluster.wait_for_leader()).eval("return redis.call('SET', 'k', 'v')", 0) == b"OK"
    cluster.wipe(leader)
    del cluster.environments[leader]
    cluster.start(leader)
    cluster.wait_until_equal()

    lines = [line for id in cluster.ids for line in cluster.log_text(id).splitlines()]
    assert [line for line in lines if "late import" in line] == []
