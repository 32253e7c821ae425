"""Tests that a node that rejoins with an empty disk is a non-voter until it has caught up with a leader."""

from __future__ import annotations

from tests.support.cluster.harness import Cluster
from tests.support.cluster.load import load


def test_a_wiped_node_catches_up_under_load_and_becomes_a_voter(cluster: Cluster) -> None:
    cluster.client(cluster.wait_for_leader()).mset({f"key{number}": number for number in range(500)})
    cluster.wait_until_equal()
    wiped = cluster.followers()[0]
    cluster.kill(wiped)
    cluster.wipe(wiped)
    with load(cluster, "key", *cluster.running) as writers:
        writers.wait_for(100)
        cluster.start(wiped)
        cluster.wait_until_all_vote()
        writers.wait_for(100)
        outcomes = writers.stop()
    cluster.wait_until_equal()
    assert cluster.info(wiped)["catch_up_entries_received"] > 0
    assert cluster.client(wiped).dbsize() == 500 + len(outcomes.acknowledged)
    # Without one of the others, a quorum needs the wiped node.
    cluster.kill(next(id for id in cluster.ids if id != wiped))
    cluster.wait_for_leader()
    outcomes.check(cluster.client(wiped))
