"""Tests the permanent loss of a leader while another node has only part of its log."""

from __future__ import annotations

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.load import load
from tests.support.cluster.recovery import check_everywhere, recovered_seq
from tests.support.faults.cluster import KILLED, FaultyCluster, leader_and_follower
from tests.support.faults.fixtures import MakeFaulty

PARTS = 50
PART_BYTES = 20_000
SLOW_MS = 500
"""The lagging member's fsync delay. It is below the election timeout, but makes the catch-up take seconds."""


def part(number: int) -> bytes:
    return str(number).rjust(PART_BYTES, ".").encode()


def test_catch_up_resumes_after_the_leader_is_killed(make_faulty: MakeFaulty) -> None:
    """X5: The next leader continues from the member's position. No entry is skipped or applied twice."""
    cluster = make_faulty(segment_bytes=16384, catch_up_window_bytes=PART_BYTES)
    started(cluster)
    leader, member = leader_and_follower(cluster, 0)
    other = next(id for id in cluster.ids if id not in (leader, member))
    cluster.kill(member)
    client = cluster.client(leader)
    for number in range(PARTS):
        client.append("key", part(number))
    cluster.wait_until_equal()
    end = cluster.info(other)["last_seq"]
    log_offset = len(cluster.log_text(member))
    cluster.inject_faults(member, f"fdatasync .log delay_ms={SLOW_MS}")
    cluster.start(member)
    start_seq = recovered_seq(cluster.wait_for_log(member, "log read", log_offset))
    eventually(lambda: cluster.info(member)["durable_seq"] > start_seq, "the member has something", poll_s=0.005)
    cluster.kill(leader)
    assert cluster.info(member)["last_seq"] < end, "the catch-up finished too early"
    cluster.clear_faults(member)
    assert cluster.wait_for_leader() == other
    cluster.wait_until_equal()
    received = cluster.info(member)["catch_up_entries_received"]
    assert end - start_seq <= received <= end - start_seq + 1  # The count may include the next leader's no-op.
    cluster.start(leader)
    cluster.wait_until_equal()
    expected = b"".join(map(part, range(PARTS)))
    assert all(cluster.client(id).get("key") == expected for id in cluster.ids)


FOLLOWER_CRASHES = {
    "in the middle of a write, which is torn": "pwrite .log n={n} short=100 crash=after",
    "after the fsync": "fdatasync .log n={n} crash=after lose",
    "before the write": "pwrite .log n={n} crash=before lose",
    "in the middle of a write, which is lost": "pwrite .log n={n} short=100 crash=after lose",
    "before the fsync, and it is lost": "fdatasync .log n={n} crash=before lose",
    "before the fsync, and it is kept": "fdatasync .log n={n} crash=before",
}
"""Crash points of a follower that is about to acknowledge a record."""
QUICK_CASES = 2


@pytest.mark.parametrize(
    "end",
    [
        pytest.param(end, marks=[pytest.mark.slow] * (number >= QUICK_CASES))
        for number, end in enumerate(FOLLOWER_CRASHES)
    ],
)
def test_acknowledged_writes_survive_a_follower_crash_and_loss_of_the_leader(cluster: FaultyCluster, end: str) -> None:
    """X7: Only the leader and one follower have the writes, because the third node is down.

    The follower crashes, and its last record is torn, lost or kept. Without the leader, it must win the election and
    have every acknowledged write.
    """
    leader, member = leader_and_follower(cluster, 0)
    third = next(id for id in cluster.ids if id not in (leader, member))
    cluster.kill(third)
    with load(cluster, "key", leader, clients=2) as writers:
        writers.wait_for(50)
        cluster.inject_faults(member, FOLLOWER_CRASHES[end].format(n=20))
        assert cluster.wait_for_exit(member) == KILLED
        cluster.kill(leader)
        results = writers.stop()
    cluster.clear_faults(member)
    cluster.start(member, third)
    assert cluster.wait_for_leader() == member, "the third lacks what was acknowledged"
    check_everywhere(cluster, results)
    cluster.start(leader)
    check_everywhere(cluster, results)
