"""Tests that a node that rejoins with an empty disk is a non-voter until it has caught up with a leader."""

from __future__ import annotations

from tests.cluster.harness import Cluster, eventually
from tests.cluster.load import load


def wipe(cluster: Cluster, id: str) -> None:
    if id in cluster.running:
        cluster.kill(id)
    cluster.wipe(id)


def test_it_is_brought_up_to_date_and_votes(cluster: Cluster) -> None:
    client = cluster.client(cluster.wait_for_leader())
    client.mset({f"key{number}": number for number in range(500)})
    cluster.wait_until_equal()
    wiped = cluster.followers()[0]
    wipe(cluster, wiped)
    with load(cluster, "key", *cluster.running) as writers:
        writers.wait_for(100)
        cluster.start(wiped)
        cluster.wait_until_all_vote()
        writers.wait_for(100)
        told = writers.stop()
    cluster.wait_until_equal()
    info = cluster.info(wiped)
    assert info["catch_up_entries_received"] > 0
    assert cluster.client(wiped).dbsize() == 500 + len(told.acknowledged)
    # Now its vote counts: it and one other are a majority.
    cluster.kill(next(id for id in cluster.ids if id != wiped))
    cluster.wait_for_leader()
    told.check(cluster.client(wiped))


def test_the_leader_is_wiped(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    others = cluster.followers()
    with load(cluster, "key", *others) as writers:
        writers.wait_for(200)
        wipe(cluster, leader)
        cluster.start(leader)
        writers.wait_for(200)
        told = writers.stop()
    cluster.wait_until_all_vote()
    cluster.wait_until_equal()
    for id in cluster.ids:
        told.check(cluster.client(id))


def test_wiped_while_it_is_brought_up_to_date(cluster: Cluster) -> None:
    """Killed half way: what it has is no right to vote, and it goes on where it was."""
    with load(cluster, "key", pipeline=32, value_bytes=2000) as writers:
        writers.wait_for(3000)
        told = writers.stop()
    wiped = cluster.followers()[0]
    wipe(cluster, wiped)
    cluster.start(wiped)
    eventually(lambda: cluster.info(wiped)["last_seq"] > 0, "it is sent something", poll_s=0.002)
    cluster.kill(wiped)
    cluster.start(wiped)
    cluster.wait_until_all_vote()
    cluster.wait_until_equal()
    told.check(cluster.client(wiped))
