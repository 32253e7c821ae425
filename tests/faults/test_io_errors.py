"""Tests that a node exits immediately after a disk I/O error and rejoins once the disk works again.

The other nodes must keep serving, and no acknowledged write may be lost. In a five-node cluster, the leader and other
nodes fail together and are restarted before the next fault.
"""

from __future__ import annotations

import errno
import os

import pytest

from tests.support.cluster.load import load
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults.cluster import (
    EXIT_DISK_FAILED,
    EXIT_REFUSED,
    WRITERS,
    FaultyCluster,
    check_fatal_error,
    fail_and_restart,
    leader_and_follower,
    wait_for_a_leader,
)
from tests.support.forms import size

FSYNCS = size(4, 5, long=50)
"""How many of the first fsync calls are tested."""


def test_node_exits_after_a_failed_fsync_and_rejoins(cluster_of_five: FaultyCluster) -> None:
    cluster = cluster_of_five
    with load(cluster, "key", **WRITERS) as writers:
        for number in range(1, FSYNCS + 1):
            rules = dict.fromkeys(leader_and_follower(cluster, number), f"sync * n={number} EIO lose")
            output = fail_and_restart(cluster, writers, rules, EXIT_DISK_FAILED, restart_at_once=number % 5 > 0)
            for id in rules:
                check_fatal_error(cluster, id, output[id], "Input/output error")
        results = writers.stop()
    check_everywhere(cluster, results)


# Faults in an append or in a segment rollover, which happens every 16 KiB.
SEGMENT_CALLS = [
    "pwrite .log n=3 EIO",
    "pwrite .log n=7 short=1 | pwrite .log from=8 EIO",
    "pwrite mark n=5 EROFS",
    "fdatasync mark EIO",
    "open .log.tmp EMFILE",
    "pwrite .log.tmp n=1 short=20 | pwrite .log.tmp from=2 EIO",
    "fsync .log.tmp EIO",
    "rename .log EACCES",
    "fsync / EIO",
    "open .log EIO",
]
HARD_STATE_CALLS = ["open ballot EMFILE", "pwrite ballot EIO", "fsync ballot EIO", "rename ballot EROFS", "fsync / EIO"]


def reason_of(rules: str) -> str:
    return os.strerror(getattr(errno, rules.split()[-1]))


@pytest.mark.parametrize("half", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_node_exits_after_an_io_error_and_rejoins(cluster_of_five: FaultyCluster, half: int) -> None:
    """Inject each fault on the leader in one half of the test, and on a follower in the other.

    In the first rounds, a third node also fails to save its hard state in the election that follows.
    """
    cluster = cluster_of_five
    with load(cluster, "key", **WRITERS) as writers:
        middle = len(SEGMENT_CALLS) // 2
        for number in range(half * middle, (half + 1) * middle):
            leader = wait_for_a_leader(cluster)
            follower, voter, *_ = [id for id in cluster.ids if id != leader]
            rules = {leader: SEGMENT_CALLS[number], follower: SEGMENT_CALLS[number - middle]}
            if number < len(HARD_STATE_CALLS):
                rules[voter] = HARD_STATE_CALLS[number]
            output = fail_and_restart(cluster, writers, rules, EXIT_DISK_FAILED, restart_at_once=True)
            for id in rules:
                check_fatal_error(cluster, id, output[id], reason_of(rules[id]))
        results = writers.stop()
    check_everywhere(cluster, results)


# Each case is (rules, expected exit code).
STARTUP_FAULTS = [
    ("fsync identity EIO", EXIT_DISK_FAILED),
    ("fsync .log EIO", EXIT_DISK_FAILED),
    ("fsync / EIO", EXIT_DISK_FAILED),
    ("open mark EACCES", EXIT_REFUSED),
    ("open .log EMFILE", EXIT_REFUSED),
]


def test_io_error_at_startup_leaves_the_files_unchanged(cluster: FaultyCluster) -> None:
    cluster.client(cluster.wait_for_leader()).set("key", "value")
    cluster.wait_until_equal()
    id = cluster.followers()[0]
    cluster.kill(id)
    before = files_of(cluster, id)
    for rules, code in STARTUP_FAULTS:
        cluster.inject_faults(id, rules)
        exit_code, output = cluster.refused_start(id)
        assert cluster.faults(id), rules
        assert exit_code == code, f"{rules}: {output}"
        assert reason_of(rules) in output
        assert "Traceback" not in output
        assert files_of(cluster, id) == before
    cluster.clear_faults(id)
    cluster.start(id)
    cluster.wait_until_equal()


@pytest.mark.parametrize("rules", ["fdatasync mark EIO", "ftruncate .log EIO", "fsync .log EIO"])
def test_io_error_at_shutdown_is_reported(cluster: FaultyCluster, rules: str) -> None:
    """No acknowledged write depends on these calls, but the operator must learn that the disk is failing."""
    leader = cluster.wait_for_leader()
    cluster.client(leader).set("key", "value")
    cluster.wait_until_equal()
    id = cluster.followers()[0]
    length = len(cluster.log_text(id))
    cluster.inject_faults(id, rules)
    cluster.client(leader).set("key", "another")  # This leaves the durable marker unsynced.
    exit_code = cluster.stop(id)
    output = cluster.log_text(id)[length:]
    assert cluster.faults(id), output
    assert exit_code == EXIT_DISK_FAILED, output
    check_fatal_error(cluster, id, output, reason_of(rules))
    cluster.clear_faults(id)
    cluster.start(id)
    cluster.wait_until_equal()


def files_of(cluster: FaultyCluster, id: str) -> dict[str, bytes]:
    paths = [path for path in cluster.data(id).rglob("*") if path.is_file() and path.name != "lock"]
    return {str(path): path.read_bytes() for path in paths}
