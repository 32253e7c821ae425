"""Checkpoints and retention on real nodes with small disks."""

import os

import pytest
import redis

from tests.support.cluster.checkpoints import make_checkpoint, persistence
from tests.support.cluster.harness import eventually
from tests.support.faults.cluster import wait_for_a_leader

MIB = 1024 * 1024


def test_corrupt_newest_checkpoint_and_low_disk_space_lose_nothing(small_disks):
    cluster = small_disks
    client = cluster.client("A")
    for key in "ab":
        client.set(key, key * 100_000)
        make_checkpoint(cluster)
    newest = max(cluster.data("B").glob("checkpoints/*.checkpoint"))
    intact = newest.read_bytes()
    newest.write_bytes(intact[:500] + bytes([intact[500] ^ 1]) + intact[501:])

    cluster.fill("B", 64 * 1024)

    def history_is_deleted():
        cluster.ask("A", "SET", "probe", "x")
        return persistence(cluster, "B")["oldest_seq"] > int(newest.stem)

    eventually(history_is_deleted, "B deletes its history")
    assert newest.read_bytes() == intact
    assert "fetching a checkpoint" not in cluster.log_text("B")


@pytest.mark.slow
def test_overwrites_continue_on_small_disks_with_a_member_down(small_disks):
    """The data takes 18 MB of 64 MiB, and the disk is no larger than checkpoint_min_bytes."""
    cluster = small_disks
    for id in cluster.ids:
        cluster.resize(id, 64 * MIB)
    leader = wait_for_a_leader(cluster)
    cluster.kill(next(id for id in cluster.ids if id != leader))
    value = os.urandom(50_000)
    keys = 360
    for number in range(5 * keys):
        key = f"key{number % keys}"
        eventually(lambda key=key: cluster.ask(leader, "SET", key, value) is True, f"write {number} is accepted")
    assert cluster.client(leader).dbsize() == keys


def test_nodes_report_the_space_that_a_checkpoint_needs(small_disks):
    cluster = small_disks
    client = cluster.client(wait_for_a_leader(cluster))
    client.mset({f"key{number}": os.urandom(100_000) for number in range(20)})
    cluster.wait_until_equal()
    for id in cluster.ids:
        cluster.fill(id, MIB)
    # A leader that finds its disk full hands over, and BGSAVE does not wait for the next one.
    eventually(lambda: cluster.ask("A", "BGSAVE") is True, "a checkpoint is requested")
    for id in cluster.ids:
        eventually(lambda id=id: "disk_bytes_needed=" in cluster.log_text(id), f"{id} logs what it needs")
        eventually(lambda id=id: cluster.is_full(id), f"{id} is full")
    eventually(lambda: cluster.ask("A", "SET", "probe", "x") == "MISCONF", "writes are refused")
    with pytest.raises(redis.ResponseError, match=r"needs \d+ MiB more disk space"):
        cluster.client("A").set("probe", "x")

    def settled_need(id):
        """The file system frees the partial checkpoint a moment after its name is gone."""
        needed = persistence(cluster, id)["disk_bytes_needed"]
        return 3.5 * MIB < needed < 4 * MIB and needed

    for id in cluster.ids:
        needed = eventually(lambda id=id: settled_need(id), f"{id} needs the checkpoint's size and two margins")
        cluster.resize(id, 16 * MIB + needed)
    eventually(lambda: cluster.ask("A", "SET", "probe", "x") is True, "writes are accepted")
    for id in cluster.ids:
        eventually(lambda id=id: persistence(cluster, id)["disk_bytes_needed"] == 0, f"{id} needs no more")
