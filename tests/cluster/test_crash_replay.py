"""Kills real nodes with SIGKILL while clients write or while a node catches up, and then restarts them.

Every acknowledged write must survive, and all nodes must converge to the same state. A restarted node must replay its
own log and fetch only the entries that it missed.

KVNODE_TEST_KILL_ROUNDS sets how many times the whole cluster is killed (default: 3).
"""

from __future__ import annotations

import os
import random
import re

import pytest

from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.load import WriteOutcomes, load
from tests.support.cluster.recovery import check_everywhere, recovered_seq

ROUNDS = int(os.environ.get("KVNODE_TEST_KILL_ROUNDS", "3"))


@pytest.mark.parametrize("killed", ["follower", "leader"])
def test_killed_node_replays_its_log_and_fetches_only_missed_entries(cluster: Cluster, killed: str) -> None:
    node = cluster.wait_for_leader() if killed == "leader" else cluster.followers()[0]
    others = [id for id in cluster.ids if id != node]
    with load(cluster, "key", *others, pipeline=8) as writers:
        writers.wait_for(1000)
        committed = max(cluster.info(id)["commit_seq"] for id in cluster.ids)
        eventually(lambda: cluster.info(node)["durable_seq"] >= committed, f"{node} has stored these writes")
        cluster.kill(node)
        writers.wait_for(2000)
        outcomes = writers.stop()
    cluster.wait_until_equal(*others)
    end = cluster.info(others[0])["last_seq"]
    log = cluster.log_text(node)
    cluster.start(node)
    check_everywhere(cluster, outcomes)
    assert len(outcomes.acknowledged) >= 3000
    # The node must receive exactly the entries that were not in its own log, each of them once. A leader may have been
    # killed after it wrote entries and before it sent them. It must truncate those.
    restart_log = cluster.log_text(node)[len(log) :]
    truncation = re.search(r"records cut.* after_seq=(\d+)", restart_log) if killed == "leader" else None
    recovered = int(truncation[1]) if truncation else recovered_seq(restart_log)
    missed = cluster.info(node)["applied_seq"] - recovered
    assert recovered >= committed >= 1000
    assert missed >= 1500
    assert end - recovered <= missed <= end - recovered + 1  # A new leader may have logged one more entry.
    assert cluster.info(node)["catch_up_entries_received"] == missed


def test_restarted_node_that_missed_nothing_fetches_nothing(cluster: Cluster) -> None:
    node = cluster.followers()[0]
    client = cluster.client(node)
    for number in range(200):
        client.set(f"key{number}", number)
    cluster.wait_until_equal()
    leader = cluster.wait_for_leader()
    cluster.wait_for_info(node, durable_seq=cluster.info(leader)["last_seq"])
    cluster.restart(node)
    cluster.wait_until_equal()
    if cluster.wait_for_leader() == leader:
        assert cluster.info(node)["catch_up_entries_received"] == 0
    assert cluster.client(node).dbsize() == 200


def test_acknowledged_writes_survive_killing_all_nodes(cluster: Cluster) -> None:
    """Kill all nodes at a random moment, together or with one going first. Every round reuses the same logs."""
    rng = random.Random(os.environ.get("KVNODE_TEST_SEED", "kills"))
    all_rounds = WriteOutcomes()
    for number in range(ROUNDS):
        with load(cluster, f"round{number}:", clients=2, pipeline=rng.choice((1, 1, 16))) as writers:
            writers.wait_for(rng.randrange(1, 600))
            order = list(cluster.ids)
            rng.shuffle(order)
            if rng.random() < 0.3:
                cluster.kill(order[0])
                writers.wait_for(1)
                cluster.kill(*order[1:])
            else:
                cluster.kill(*order)
            outcomes = writers.stop()
        all_rounds.acknowledged |= outcomes.acknowledged
        all_rounds.refused |= outcomes.refused
        all_rounds.faults += outcomes.faults
        rng.shuffle(order)
        for id in order:
            cluster.start(id)
        cluster.wait_for_leader()
        # Check this round's writes with linearizable reads. All rounds are checked periodically and at the end.
        outcomes.check(cluster.client(rng.choice(cluster.ids)))
        if number % 10 == 9 or number == ROUNDS - 1:
            check_everywhere(cluster, all_rounds)
    assert all_rounds.acknowledged


def test_node_killed_during_catch_up_recovers(cluster: Cluster) -> None:
    """Kill a follower three times at random points of its catch-up. It must still end up with every write."""
    node = cluster.followers()[0]
    others = [id for id in cluster.ids if id != node]
    cluster.kill(node)
    with load(cluster, "key", *others, pipeline=64, value_bytes=2000) as writers:
        writers.wait_for(4000)
        outcomes = writers.stop()
    end = cluster.info(others[0])["last_seq"]
    rng = random.Random(7)
    for _ in range(3):
        cluster.start(node)
        start_seq = cluster.info(node)["last_seq"]
        goal = min(end, start_seq + rng.randrange(1, 1000))
        eventually(lambda goal=goal: cluster.info(node)["last_seq"] >= goal, "catch-up advances")  # type: ignore[misc]
        cluster.kill(node)
    cluster.start(node)
    check_everywhere(cluster, outcomes)
