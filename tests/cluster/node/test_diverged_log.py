"""Tests that a diverged log is detected and resynced, under load.

The test replaces one record in a stopped node's log and keeps the checksum chain valid. After the node starts, the
cluster must detect the difference by comparing checksums, and the node must resync without exiting.
"""

from __future__ import annotations

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.forged_log import forge
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.load import load


def has_resynced(cluster: Cluster, id: str) -> bool:
    return "set aside: this log is not the cluster's" in cluster.log_text(id)


def test_a_diverged_follower_resyncs_while_the_others_serve(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster())  # `forge` needs a log that starts at seq 1.
    leader = cluster.wait_for_leader()
    wrong, right = cluster.followers()
    with load(cluster, "key", leader, right) as writers:
        eventually(lambda: cluster.info(wrong)["applied_seq"] >= 300, f"{wrong} has the entry to change")
        cluster.stop(wrong)
        forge(cluster.data(wrong), wrong, cluster.ids, 100)
        cluster.start(wrong)
        pid = cluster.pid(wrong)
        eventually(lambda: has_resynced(cluster, wrong), f"{wrong} logs the divergence")
        eventually(lambda: any(cluster.data(wrong).glob("discarded/*")), f"{wrong} truncates its log")
        cluster.wait_until_all_vote()
        writers.wait_for(100)
        outcomes = writers.stop()
    cluster.wait_until_equal()
    assert cluster.pid(wrong) == pid
    assert wrong in cluster.running
    eventually(lambda: "histories differ" in cluster.log_text(leader), "the leader logs the divergence")
    outcomes.check(cluster.client(wrong))
    assert not any(has_resynced(cluster, id) for id in (leader, right))
