"""Tests a cluster in which 2 of 3 data directories are rolled back to older copies.

The third node still has the writes that the cluster lost. It must never return them to a client, and it must log the
reason and resync automatically.
"""

from __future__ import annotations

import shutil

import redis

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import HANG_S, Cluster, eventually

ROLLED_BACK = ("A", "B")


def roll_back_directories(cluster: Cluster) -> None:
    """Stop the cluster and roll two data directories back, so that only C has the latest writes."""
    client = cluster.client(cluster.wait_for_leader())
    for number in range(50):
        client.set("key", f"old {number}")
    cluster.wait_until_equal()
    for id in cluster.ids:
        cluster.stop(id)
    for id in ROLLED_BACK:
        shutil.copytree(cluster.data(id), cluster.directory / f"{id} copy")
    cluster.start()
    cluster.wait_until_all_vote()
    client = cluster.client(cluster.wait_for_leader())
    for number in range(100):
        client.set("key", f"forgotten {number}")
    cluster.wait_until_equal()
    for id in cluster.ids:
        cluster.stop(id)
    for id in ROLLED_BACK:
        cluster.wipe(id)
        (cluster.directory / f"{id} copy").rename(cluster.data(id))


def ask(client: redis.Redis) -> bytes | None:
    try:
        return client.get("key")  # type: ignore[return-value]
    except redis.RedisError:
        return None


def test_a_node_never_returns_writes_that_the_quorum_has_lost(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster())
    roll_back_directories(cluster)
    cluster.start(*ROLLED_BACK)
    writer = cluster.client(cluster.wait_for_leader())
    assert writer.get("key") == b"old 49"
    cluster.start("C")
    client = cluster.client("C", socket_timeout=HANG_S)
    replies: set[bytes | None] = set()

    def has_replied() -> bool:
        replies.add(ask(client))
        return bool(replies - {None})

    eventually(has_replied, "C answers again", poll_s=0.001)
    eventually(lambda: "set aside: this log is not the cluster's" in cluster.log_text("C"), "C logs the divergence")
    cluster.wait_until_all_vote()
    assert replies - {None} == {b"old 49"}
    assert any((cluster.data("C") / "discarded").iterdir())
    writer.set("key", "new")
    assert ask(client) == b"new"
    cluster.wait_until_equal()
