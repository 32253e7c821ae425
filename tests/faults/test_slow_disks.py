"""Tests slow disks.

A leader whose fsync outlasts the election timeout must be replaced, and a slow follower must not delay writes. The node
must log how slow its disk was.
"""

from __future__ import annotations

import re

import pytest

from tests.support.cluster.harness import HANG_S, eventually
from tests.support.cluster.load import load
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults.cluster import FaultyCluster, current_leader, leader_and_follower, wait_for_a_leader

SLOW_MS = 3000
LATENCY_MAX_S = 1.5
"""The latency limit for a write that does not wait for the slow disk. It is far below SLOW_MS."""


def logged_delays_ms(cluster: FaultyCluster, id: str) -> list[int]:
    """Return the durations in the node's slow disk warnings."""
    lines = [line for line in cluster.log_text(id).splitlines() if "slow disk" in line]
    return [int(match[1]) for line in lines if (match := re.search(r"\bms=(\d+)", line))]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_fsync_delay_below_the_election_timeout_causes_no_election(cluster: FaultyCluster, role: str) -> None:
    leader, follower = leader_and_follower(cluster, 0)
    term = cluster.info(leader)["term"]
    with load(cluster, "key", pipeline=4) as writers:
        cluster.inject_faults(leader if role == "leader" else follower, "sync * delay_ms=50")
        writers.wait_for(300)
        results = writers.stop()
    assert cluster.faults(leader if role == "leader" else follower)
    check_everywhere(cluster, results)
    assert (wait_for_a_leader(cluster), cluster.info(leader)["term"]) == (leader, term)


def test_leader_whose_fsync_outlasts_the_election_timeout_is_replaced(cluster: FaultyCluster, is_timed: bool) -> None:
    slow, timeout_s = wait_for_a_leader(cluster), 6 if is_timed else HANG_S
    with load(cluster, "key", clients=1) as writers:
        writers.wait_for(20)
        cluster.inject_faults(slow, f"fdatasync .log delay_ms={SLOW_MS}")
        eventually(lambda: current_leader(cluster) not in (None, slow), "another one leads", timeout_s)
        writers.wait_for(300)
        assert current_leader(cluster) != slow
        eventually(lambda: logged_delays_ms(cluster, slow), "the node logs its slow disk")
        assert logged_delays_ms(cluster, slow)[0] >= SLOW_MS
        if is_timed:
            assert logged_delays_ms(cluster, slow)[0] < SLOW_MS + 2000
        cluster.clear_faults(slow)
        results = writers.stop()
    check_everywhere(cluster, results)


def test_slow_follower_disk_does_not_delay_writes(cluster: FaultyCluster, is_timed: bool) -> None:
    leader, slow = leader_and_follower(cluster, 0)
    term = cluster.info(leader)["term"]
    others = [id for id in cluster.ids if id != slow]
    # A slow fsync of the previous test may still be running.
    assert cluster.client(leader).pipeline(transaction=False).set("first", 1).wait(2, 0).execute() == [True, 2]
    with load(cluster, "key", *others, clients=1) as writers:
        writers.wait_for(20)
        cluster.inject_faults(slow, f"fdatasync .log delay_ms={SLOW_MS}")
        eventually(lambda: logged_delays_ms(cluster, slow), "the node logs its slow disk")
        writers.wait_for(300)
        results = writers.stop()
    if is_timed:
        assert results.longest_s < LATENCY_MAX_S
    cluster.clear_faults(slow)
    check_everywhere(cluster, results)
    assert (wait_for_a_leader(cluster), cluster.info(leader)["term"]) == (leader, term)


def test_stalled_disk_does_not_block_shutdown(cluster: FaultyCluster) -> None:
    leader, slow = leader_and_follower(cluster, 0)
    cluster.inject_faults(slow, "fdatasync .log delay_ms=600000")
    assert cluster.client(leader).set("key", "value")
    eventually(lambda: cluster.faults(slow), "its disk stalls")
    assert cluster.stop(slow) == 0
    cluster.wait_for_log(slow, "stopping without it")
    cluster.clear_faults(slow)
    cluster.start(slow)
    cluster.wait_until_equal()
