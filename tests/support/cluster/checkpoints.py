"""Creates checkpoints on real nodes and reads their progress."""

from __future__ import annotations

from tests.support.cluster.harness import Cluster, eventually

SMALL = {"checkpoint_min_bytes": "256KiB", "segment_bytes": "128KiB", "retain_bytes": "64KiB"}


def oldest(cluster: Cluster) -> int:
    """Return the lowest seq in the log of any running node."""
    return min(persistence(cluster, id)["oldest_seq"] for id in cluster.running)


def persistence(cluster, id="A"):
    return cluster.info(id, "persistence")


def make_checkpoint(cluster):
    leader = cluster.wait_for_leader()
    seq = cluster.info(leader)["last_seq"]
    cluster.client(leader).bgsave()
    for id in cluster.running:
        eventually(lambda id=id: persistence(cluster, id)["checkpoint_seq"] >= seq, f"{id} makes a checkpoint")
