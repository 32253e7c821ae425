"""Kills real nodes before, during or after a chosen disk system call while clients write (fault matrix P7 and D1).

The nodes must restart, converge and keep every acknowledged write, even if all of them lose their unsynced data. shim.c
injects the crashes and documents the syntax of the rules below.

KVNODE_TEST_CRASH_ROUNDS sets how many times each crash point is tested (default: 1). KVNODE_TEST_SEED determines which
node crashes, and at which occurrence of the call.
"""

from __future__ import annotations

import os
import random
import signal

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.load import load
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults.cluster import KILLED, WRITERS, FaultyCluster, fail_and_restart, wait_for_a_leader
from tests.support.faults.fixtures import MakeFaulty

ROUNDS = int(os.environ.get("KVNODE_TEST_CRASH_ROUNDS", "1"))
SEED = os.environ.get("KVNODE_TEST_SEED", "crashes")

APPEND_CRASHES = [
    "pwrite .log n={n} crash=before",
    "pwrite .log n={n} short=30 crash=after",
    "pwrite .log n={n} crash=after",
    "fdatasync .log n={n} crash=before",
    "fdatasync .log n={n} crash=after",
    "pwrite mark n={n} crash=after",
]
"""Crash points in an append. The node crashes at the n-th matching call, for a random n."""
ROLLOVER_CRASHES = [
    "fdatasync mark crash=after",
    "open .log.tmp crash=after",
    "pwrite .log.tmp short=10 crash=after",
    "fsync .log.tmp crash=before",
    "rename .log crash=before",
    "rename .log crash=after",
    "fsync / crash=after",
    "open .log crash=after",
]
HARD_STATE_CRASHES = [
    "pwrite ballot short=50 crash=after",
    "fsync ballot crash=after",
    "rename ballot crash=before",
    "rename ballot crash=after",
    "fsync / crash=after",
]
"""Crash points in saving the term and vote. A follower reaches them in the election after the leader's crash."""


@pytest.mark.slow
def test_acknowledged_writes_survive_a_crash_at_each_disk_call(cluster_of_five: FaultyCluster) -> None:
    """Crash the leader and up to two followers of a five-node cluster at a time, then restart them (P7)."""
    cluster, rng = cluster_of_five, random.Random(SEED)
    with load(cluster, "key", **WRITERS) as writers:
        for _ in range(ROUNDS):
            calls = APPEND_CRASHES + ROLLOVER_CRASHES
            rng.shuffle(calls)
            for number, pair in enumerate(zip(calls[::2], calls[1::2], strict=True)):
                leader = wait_for_a_leader(cluster)
                follower, voter, *_ = rng.sample([id for id in cluster.ids if id != leader], 4)
                rules = dict(zip((leader, follower), pair, strict=True))
                if number < len(HARD_STATE_CRASHES):
                    rules[voter] = HARD_STATE_CRASHES[number]
                rules = {id: rule.format(n=rng.randrange(1, 40)) for id, rule in rules.items()}
                fail_and_restart(cluster, writers, rules, KILLED, restart_at_once=True)
        results = writers.stop()
    check_everywhere(cluster, results)


def test_acknowledged_writes_survive_power_loss_on_all_nodes(cluster: FaultyCluster) -> None:
    """Simulate a power failure: the leader crashes during an append, and the others right after it (D1)."""
    rng = random.Random(SEED)
    for number in range(3 * ROUNDS):
        with load(cluster, f"round{number}:", pipeline=4) as writers:
            writers.wait_for(20)
            leader = wait_for_a_leader(cluster)
            cluster.inject_faults(leader, rng.choice(APPEND_CRASHES[:5]).format(n=rng.randrange(1, 40)) + " lose")
            assert cluster.wait_for_exit(leader) == KILLED
            for id in cluster.running:
                cluster.inject_faults(id, "* * lose crash=before")
                # Shutting down makes the disk call that triggers the crash. The second signal skips the leadership
                # transfer, which is slow when no peer is left.
                for _ in range(2):
                    cluster.send_signal(id, signal.SIGTERM)
            for id in cluster.ids:
                assert cluster.wait_for_exit(id) == KILLED
                cluster.clear_faults(id)
            results = writers.stop()
        cluster.start()
        check_everywhere(cluster, results)


def test_the_checkpoint_process_exits_when_its_node_is_killed(make_faulty: MakeFaulty) -> None:
    """Its disk call stalls for longer than the test waits, so it cannot exit by finishing the checkpoint."""
    cluster = make_faulty("A")
    client = started(cluster).client("A")
    client.set("key", "value")
    cluster.inject_faults("A", "sync checkpoints/ delay_ms=600000")
    client.bgsave()
    eventually(lambda: cluster.faults("A"), "the checkpoint process stalls")
    assert len(cluster.pids("A")) == 2
    cluster.send_signal("A", signal.SIGKILL)  # Unlike `kill`, this reaches only the node.
    eventually(lambda: not cluster.pids("A"), "the checkpoint process exits")
