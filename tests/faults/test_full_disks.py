"""Tests disks that fill up while clients write.

No acknowledged write may be lost, no node may exit, and no partial record may remain. Writes must resume automatically
when space is freed.
"""

from __future__ import annotations

import re
import subprocess
from contextlib import suppress

import pytest
import redis

from kvnode.log.record import BadRecord
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, program
from tests.support.cluster.load import load
from tests.support.cluster.migration import nodes
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults import corruption
from tests.support.faults.cluster import (
    EXIT_DISK_FAILED,
    FaultyCluster,
    check_fatal_error,
    current_leader,
    fail_and_restart,
    leader_and_follower,
    wait_for_a_leader,
)
from tests.support.faults.small_disks import SmallDisks

FREE_BYTES = 64 * 1024


def check_no_partial_record(cluster: Cluster, id: str) -> None:
    """Check that the log ends with a complete record. Retry, because the node may be in the middle of a write."""

    def is_complete() -> bool:
        with suppress(BadRecord):
            return corruption.last_seq(cluster.data(id)) > 0
        return False

    eventually(is_complete, f"the log of {id} ends with a whole record")


def wait_for_free_space(cluster: SmallDisks, *ids: str) -> None:
    """A node that lags may install a checkpoint meanwhile. It then closes its connections and reports no disk state."""

    for id in ids:
        cluster.wait_for_info(id, "persistence", disk_full=0)


def test_writes_continue_while_one_disk_is_full(small_disks: SmallDisks) -> None:
    """Fill a follower's disk, then the leader's. The leader must transfer its leadership."""
    cluster = small_disks
    pids = {id: cluster.pid(id) for id in cluster.ids}
    leader, follower = leader_and_follower(cluster, 0)
    # The pause keeps the writers from filling the other disks while the test waits.
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=500, pause_ms=20) as writers:
        for full in (follower, leader):
            writers.wait_for(50)
            cluster.fill(full, FREE_BYTES)
            eventually(lambda: cluster.is_full(full), "it is full")  # noqa: B023
            eventually(lambda: current_leader(cluster) not in (None, full), "a node with free space leads")  # noqa: B023
            writers.wait_for(200)
            assert current_leader(cluster) != full
            check_no_partial_record(cluster, full)
            cluster.free_space(full)
            wait_for_free_space(cluster, full)
            writers.wait_for(50)
            output = cluster.wait_for_log(full, "the disk has room again")
            errors = [line for line in output.splitlines() if "level=error" in line]
            assert len(errors) == 1, errors
            assert "the disk is full" in errors[0]
            assert "writes are refused" not in output
        results = writers.stop()
    check_everywhere(cluster, results)
    assert {id: cluster.pid(id) for id in cluster.running} == pids


@pytest.mark.parametrize("small_disks", [pytest.param("tmpfs", marks=pytest.mark.slow), "ext4"], indirect=True)
def test_cluster_with_all_disks_full_serves_reads_and_refuses_writes(small_disks: SmallDisks) -> None:
    """Elections and restarts also keep working, and writes resume when space is freed."""
    cluster = small_disks
    cluster.client("A").set("before", "1")
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=500) as writers:
        writers.wait_for(50)
        results = writers.stop()
    # Fill the disks while no client writes, so that all logs end at about the same record. The difference must fit in
    # the reserve. Otherwise two nodes could not commit a new leader's no-op, and so could serve no reads.
    for id in cluster.ids:
        cluster.fill(id, FREE_BYTES)
    for id in cluster.ids:
        eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
    assert all(cluster.ask(id, "GET", "before") == b"1" for id in cluster.ids)
    killed = wait_for_a_leader(cluster)
    cluster.kill(killed)
    leader = wait_for_a_leader(cluster)
    for id in cluster.running:
        eventually(lambda: cluster.ask(id, "GET", "before") == b"1", f"{id} answers reads")  # noqa: B023
        eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
    results.check(cluster.client(leader))
    cluster.start(killed)
    assert "mended while the log was opened" not in cluster.log_text(killed)
    eventually(lambda: cluster.ask(killed, "GET", "before") == b"1", "the killed one answers reads")
    # The restarted node does not know yet that its disk is full, and may become the leader. The other nodes' reserves
    # last for only a few writes.
    eventually(lambda: cluster.ask(killed, "SET", "probe", "x") == "MISCONF", "the killed one refuses writes")
    other = next(id for id in cluster.ids if id != killed)
    assert cluster.stop(other) == 0, "unwritten records must not block the shutdown"
    cluster.start(other)
    pids = {id: cluster.pid(id) for id in cluster.ids}
    for id in cluster.ids:
        cluster.free_space(id)
    for id in cluster.ids:
        eventually(lambda: cluster.ask(id, "SET", f"after {id}", "x") is True, f"{id} accepts writes")  # noqa: B023
    wait_for_free_space(cluster, *cluster.ids)
    check_everywhere(cluster, results)
    assert {id: cluster.pid(id) for id in cluster.running} == pids


def test_full_node_that_lags_beyond_its_reserve_cannot_form_a_quorum(small_disks: SmallDisks) -> None:
    """B's disk fills long before the others.

    After the leader is killed, only one running node has all committed records. Nothing can commit, and no read can be
    served, until B has free space.
    """
    cluster = small_disks
    cluster.client("A").set("before", "1")
    cluster.fill("B", FREE_BYTES)
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=500) as writers:
        eventually(lambda: cluster.is_full("B"), "B is full")
        writers.wait_for(1200)  # B can still log several hundred of these writes, and more after a restart.
        for id in "AC":
            cluster.fill(id)
        for id in cluster.ids:
            eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
        results = writers.stop()
    assert all(cluster.ask(id, "GET", "before") == b"1" for id in cluster.ids)
    cluster.restart("B")  # B loses the unwritten records in its memory, so it cannot become the leader.
    killed = wait_for_a_leader(cluster)
    cluster.kill(killed)
    wait_for_a_leader(cluster)
    assert {cluster.ask(id, "GET", "before") for id in cluster.running} == {"CLUSTERDOWN"}
    pids = {id: cluster.pid(id) for id in cluster.running}
    cluster.free_space("B")

    def all_answer_reads() -> bool:
        with suppress(redis.ConnectionError):  # B may have to install a checkpoint, which closes its connections.
            return all(cluster.ask(id, "GET", "before") == b"1" for id in cluster.running)
        return False

    eventually(all_answer_reads, "both answer reads")
    assert {id: cluster.pid(id) for id in cluster.running} == pids
    for id in "AC":
        cluster.free_space(id)
    cluster.start(killed)
    wait_for_free_space(cluster, *cluster.ids)
    check_everywhere(cluster, results)


def test_writes_are_refused_while_a_majority_of_disks_is_full(small_disks: SmallDisks) -> None:
    """Only the leader has free space, so it could not commit a write."""
    cluster = small_disks
    leader = wait_for_a_leader(cluster)
    others = [id for id in cluster.ids if id != leader]
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=500) as writers:
        writers.wait_for(50)
        for id in others:
            cluster.fill(id, FREE_BYTES)
        for id in cluster.ids:
            eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
            assert isinstance(cluster.ask(id, "DBSIZE"), int)
        # A node that is killed with a full disk has no partial record to truncate, and still finds its disk full.
        cluster.restart(others[1])
        assert "mended while the log was opened" not in cluster.log_text(others[1])
        eventually(lambda: cluster.is_full(others[1]), "it finds its disk full")
        cluster.free_space(others[0])
        writers.wait_for(50)
        cluster.free_space(others[1])
        wait_for_free_space(cluster, *others)
        writers.wait_for(50)
        results = writers.stop()
    check_everywhere(cluster, results)


def test_repair_waits_for_free_disk_space(small_disks: SmallDisks) -> None:
    cluster = small_disks
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=1000) as writers:
        writers.wait_for(600)
        results = writers.stop()
    cluster.wait_until_equal()
    cluster.kill("A")
    corruption.flip_records(cluster.data("A"), [10, 200, 400])
    cluster.fill("A")
    cluster.launch("A")
    eventually(lambda: "the disk is full: healing goes on when there is room" in cluster.log_text("A"), "A waits")
    cluster.free_space("A")
    eventually(lambda: cluster.maybe_info("A"), "A is repaired")
    check_everywhere(cluster, results)


FULL_CALLS = [
    "pwrite .log short=1 n=1 | pwrite .log ENOSPC",
    "pwrite .log short=10 n=1 | pwrite .log ENOSPC",
    "pwrite .log short=11 n=1 | pwrite .log EDQUOT",
    "pwrite .log short=40 n=1 | pwrite .log ENOSPC",
    "pwrite .log short=-1 n=1 | pwrite .log EFBIG",
    "pwrite .log short=-1 n=1 | pwrite .log ENOSPC",
    "pwrite .log.tmp ENOSPC",
    "open .log.tmp ENOSPC",
    "open .log.tmp EDQUOT",
    "rename .log ENOSPC",
    "rename .log EDQUOT",
]
"""Faults in an append or a segment rollover. `short=-1` writes all but the last byte."""


@pytest.mark.slow
def test_disk_that_fills_during_a_write_leaves_no_partial_record(cluster: FaultyCluster) -> None:
    """The disk fills up at various points in a write, alternately on the leader and on a follower."""
    pids = {id: cluster.pid(id) for id in cluster.ids}
    with load(cluster, "key", clients=1) as writers:
        for number, rules in enumerate(FULL_CALLS):
            leader, follower = leader_and_follower(cluster, number)
            full = follower if number % 2 else leader
            before = cluster.log_text(full).count("the disk is full")
            cluster.inject_faults(full, rules)
            eventually(
                lambda: cluster.log_text(full).count("the disk is full") > before,  # noqa: B023
                f"{full} says that it is full: {rules}",
            )
            writers.wait_for(20)
            assert cluster.faults(full)
            check_no_partial_record(cluster, full)
            cluster.clear_faults(full)
            eventually(lambda: not cluster.info(full, "persistence")["disk_full"], f"space after {rules}")  # noqa: B023
        results = writers.stop()
    check_everywhere(cluster, results)
    assert {id: cluster.pid(id) for id in cluster.running} == pids


def test_enospc_from_fsync_is_fatal(cluster_of_five: FaultyCluster) -> None:
    """With delayed allocation, this error can mean that the written data is not on disk."""
    cluster = cluster_of_five
    with load(cluster, "key", clients=1) as writers:
        rules = dict.fromkeys(leader_and_follower(cluster, 0), "fdatasync .log n=3 ENOSPC lose")
        output = fail_and_restart(cluster, writers, rules, EXIT_DISK_FAILED)
        for id in rules:
            check_fatal_error(cluster, id, output[id], "No space left on device")
        results = writers.stop()
    check_everywhere(cluster, results)


def test_deletions_are_accepted_on_full_disks_and_free_space(small_disks: SmallDisks) -> None:
    """The nodes' own data fills the disks, so only a deletion can free space."""
    cluster = small_disks
    with load(cluster, "key", clients=1, pipeline=4, value_bytes=50_000) as writers:
        for id in cluster.ids:
            eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
        writers.stop()
    client = cluster.client(wait_for_a_leader(cluster))
    assert client.delete("key 1") in (0, 1)
    assert client.flushall()
    for id in cluster.ids:
        eventually(lambda: cluster.ask(id, "SET", f"after {id}", "x") is True, f"{id} accepts writes")  # noqa: B023
    assert client.dbsize() == len(cluster.ids)
    wait_for_free_space(cluster, *cluster.ids)


@pytest.mark.slow
def test_a_setting_lets_workers_empty_a_queue_that_has_filled_the_disks(small_disks: SmallDisks) -> None:
    """Each pop logs a copy of its job as a receipt, so the checkpoints must keep up."""
    cluster, pushed, taken = small_disks, 0, set()
    client = cluster.client(cluster.followers()[0])

    def fill() -> bool:
        nonlocal pushed
        try:
            while True:
                client.lpush("queue:jobs", b"%020000d" % pushed)
                pushed += 1
        except redis.ResponseError as error:
            return str(error).startswith("MISCONF")

    def work() -> bool:
        with suppress(redis.ConnectionError):  # A follower with a full disk closes the connections that wait.
            while popped := client.brpop("queue:jobs", 1):
                taken.add(int(popped[1][-9:]))
        return taken >= set(range(pushed))

    eventually(fill, "the disks are full")
    eventually(
        lambda: cluster.ask(cluster.wait_for_leader(), "CONFIG", "CLUSTERSET", "drain_when_full", "1") == b"OK",
        "the full cluster accepts the setting",
    )
    eventually(work, "the workers have taken every job", 120)
    wait_for_free_space(cluster, *cluster.ids)


def test_a_recovery_stops_on_full_disks_and_continues_when_space_is_freed(small_disks: SmallDisks, tmp_path) -> None:
    cluster, jobs = small_disks, [b"%0500d" % number for number in range(1000)]
    cluster.client("A").pipeline(transaction=False).rpush("queue", *jobs).flushall().rpush("queue", "new").execute()
    command = [*program("kvnode"), "recover", *nodes(cluster)]
    options = {"env": node_environment() | {"XDG_STATE_HOME": str(tmp_path / "state")}, "timeout": HANG_S}
    listed = subprocess.check_output(command, text=True, **options)  # This saves the history, which a full node drops.
    command += [*re.search(r"--undo \d+", listed)[0].split(), "--merge", "--yes"]
    for id in cluster.ids:
        cluster.fill(id, FREE_BYTES)
    for id in cluster.ids:
        eventually(lambda: cluster.ask(id, "SET", "probe", "x") == "MISCONF", f"{id} refuses writes")  # noqa: B023
    refused = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert (refused.returncode, "free some disk space" in refused.stderr) == (1, True), refused.stderr
    for id in cluster.ids:
        cluster.free_space(id)
    wait_for_free_space(cluster, *cluster.ids)
    subprocess.run(command, check=True, **options)
    assert cluster.client("A").lrange("queue", 0, -1) == [*jobs, b"new"]
