"""Tests log compaction on real nodes: checkpoints match, and a node that is too far behind installs one."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.cluster.checkpoints import SMALL, oldest, persistence
from tests.support.cluster.fixtures import MakeCluster
from tests.support.cluster.harness import Cluster, eventually, node_environment, program
from tests.support.cluster.load import load

PACED = {"clients": 1, "pipeline": 32, "pause_ms": 30}
"""Writers at full rate would starve the checkpoint process on a busy machine, while the data keeps growing."""


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    cluster = make_cluster(options=dict(SMALL))
    cluster.start()
    cluster.wait_for_leader()
    cluster.wait_until_all_vote()
    return cluster


def checkpoints(cluster: Cluster) -> dict[str, tuple[int, str]]:
    found = {id: persistence(cluster, id) for id in cluster.running}
    return {id: (info["checkpoint_seq"], info["checkpoint_digest"]) for id, info in found.items()}


def test_compaction_gives_identical_checkpoints_that_survive_a_restart(cluster: Cluster) -> None:
    with load(cluster, "key", value_bytes=100, **PACED) as writers:
        eventually(lambda: oldest(cluster) > 1, "the logs are compacted")
        outcomes = writers.stop()
    client = cluster.client("A")
    assert client.bgsave()
    eventually(
        lambda: len(set(checkpoints(cluster).values())) == 1 and min(checkpoints(cluster).values())[0], "all match"
    )
    outcomes.check(client)
    before = cluster.wait_until_equal()
    for id in cluster.ids:
        cluster.kill(id)
    cluster.start()
    cluster.wait_for_leader()
    outcomes.check(cluster.client("B"))
    assert cluster.wait_until_equal() == before
    logs = "".join(cluster.log_text(id) for id in cluster.ids)
    assert "damage" not in logs
    assert "corrupt" not in logs


def test_checkpoint_command_compares_the_digests_of_all_members(cluster: Cluster) -> None:
    cluster.client("A").mset({f"key{number}": "value" for number in range(100)})
    command = [*program("kvnode"), "checkpoint", "--node", "{}:{}".format(*cluster.address("B"))]
    done = subprocess.run(command, capture_output=True, text=True, env=node_environment(), check=False)
    rows = [line.split("  ") for line in done.stdout.splitlines()]
    assert (done.returncode, done.stderr) == (0, "")
    assert [id for id, *_ in rows] == list(cluster.ids)
    assert len({tuple(same) for _, *same in rows}) == 1
    assert rows[0][2] == f"digest {persistence(cluster, 'C')['checkpoint_digest']}"
    cluster.kill("C")
    done = subprocess.run(command, capture_output=True, text=True, env=node_environment(), check=False)
    assert (done.returncode, len(done.stdout.splitlines())) == (1, 2)
    assert done.stderr.startswith("kvnode: C at ")


def test_a_node_killed_while_it_fetches_a_checkpoint_catches_up(cluster: Cluster) -> None:
    cluster.client("A").set("before", "1")
    away = next(id for id in cluster.ids if id != cluster.wait_for_leader())
    cluster.kill(away)
    with load(cluster, "missed", *cluster.running, value_bytes=1000, **PACED) as writers:
        writers.wait_for(4000)
        eventually(lambda: oldest(cluster) > 100, "the other nodes compact their logs")
        missed = writers.stop()
    # The node loads the checkpoint at low priority. Writers at full rate would starve it while the data keeps growing.
    with load(cluster, "key", clients=1, pipeline=8, value_bytes=1000, pause_ms=50) as writers:
        cluster.start(away)
        eventually(lambda: "fetching a checkpoint" in cluster.log_text(away), "the node starts the transfer")
        cluster.kill(away)
        cluster.start(away)
        eventually(lambda: "Installed a checkpoint" in cluster.log_text(away), "the node installs it")
        outcomes = writers.stop()
    cluster.wait_until_equal()
    missed.check(cluster.client(away))
    outcomes.check(cluster.client(away))
    cluster.wait_for_info(away, may_vote=1)


def test_nodes_recover_from_a_wiped_disk_and_from_corrupt_checkpoints(cluster: Cluster) -> None:
    with load(cluster, "key", value_bytes=100, **PACED) as writers:
        eventually(lambda: oldest(cluster) > 1, "the logs are compacted")
        outcomes = writers.stop()
    leader = cluster.wait_for_leader()
    wiped, corrupted = (id for id in cluster.ids if id != leader)
    cluster.kill(wiped)
    cluster.wipe(wiped)
    cluster.start(wiped)
    cluster.wait_until_all_vote()
    cluster.wait_until_equal()
    cluster.stop(corrupted)
    for path in cluster.data(corrupted).glob("checkpoints/*"):
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
    cluster.start(corrupted)
    eventually(lambda: "Installed a checkpoint" in cluster.log_text(corrupted), "a checkpoint is installed")
    cluster.wait_until_equal()
    outcomes.check(cluster.client(corrupted))
