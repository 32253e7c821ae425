"""Tests that a real node reports corruption in its data directory and repairs it from peers, which keep serving.

Afterward, `kvnode verify` must pass, all nodes must have the same data, and no acknowledged write may be lost.
"""

from __future__ import annotations

import random
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from kvnode.log.mark import decode_mark
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, Info, eventually, node_environment, program
from tests.support.cluster.load import WriteOutcomes, load
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults import corruption
from tests.support.faults.cluster import (
    EXIT_LOST,
    KILLED,
    SHORT_TIMEOUTS,
    WRITERS,
    FaultyCluster,
    current_leader,
    leader_and_follower,
    wait_for_a_leader,
)
from tests.support.faults.fixtures import MakeFaulty

KEYS = 600


@pytest.fixture
def cluster(make_faulty: MakeFaulty) -> FaultyCluster:
    """Three nodes with a leader. They are not shared, because these tests depend on the contents of their logs."""
    cluster = make_faulty(segment_bytes=16384)
    started(cluster)
    return cluster


def verify(cluster: Cluster, id: str) -> None:
    """Run `kvnode verify` on a node's data directory, which may be in use."""
    done = subprocess.run(
        [*program("kvnode"), "verify", str(cluster.data(id))],
        capture_output=True,
        text=True,
        timeout=HANG_S,
        cwd=ROOT,
        env=node_environment(),
        check=False,
    )
    assert done.returncode == 0, f"{id}: {done.stdout}{done.stderr}"


def check_repaired(cluster: Cluster, results: WriteOutcomes) -> None:
    """Check that all nodes are voters, have the same data with every acknowledged write, and pass `kvnode verify`."""
    cluster.wait_until_all_vote()
    check_everywhere(cluster, results)
    for id in cluster.ids:
        verify(cluster, id)


def fill(cluster: Cluster) -> WriteOutcomes:
    """Fill several segments with acknowledged writes."""
    with load(cluster, "before", clients=1, pipeline=4, value_bytes=200) as writers:
        writers.wait_for(KEYS)
        results = writers.stop()
    cluster.wait_until_equal()
    counts = {id: len(corruption.segments(cluster.data(id))) for id in cluster.ids}
    assert min(counts.values()) >= 5, counts
    return results


def merge_results(first: WriteOutcomes, second: WriteOutcomes) -> WriteOutcomes:
    first.acknowledged |= second.acknowledged
    first.refused |= second.refused
    first.faults += second.faults
    return first


def repaired_entries(cluster: Cluster, id: str) -> list[int]:
    """Return the number of entries fetched by each repair in the node's server log."""
    lines = [line for line in cluster.log_text(id).splitlines() if "healed: the log is whole again" in line]
    return [int(line.partition("entries=")[2].split()[0]) for line in lines]


def flip_one(directory: Path) -> None:
    corruption.flip_records(directory, [corruption.last_seq(directory) // 2])


def flip_several(directory: Path) -> None:
    end = corruption.last_seq(directory)
    corruption.flip_records(directory, [end * part // 8 for part in range(1, 8)])


def flip_first_record(directory: Path) -> None:
    corruption.flip_records(directory, [1])


def flip_a_header(directory: Path) -> None:
    corruption.flip(corruption.segments(directory)[2], 20, 4)


def zero_a_block(directory: Path) -> None:
    (location,) = corruption.locate_records(directory, [corruption.last_seq(directory) // 3])
    with location.path.open("r+b") as file:
        file.seek(location.offset // 4096 * 4096)
        file.write(bytes(4096))


def remove_a_segment(directory: Path) -> None:
    corruption.segments(directory)[2].unlink()


def remove_the_first_segment(directory: Path) -> None:
    corruption.segments(directory)[0].unlink()


def truncate_a_segment(directory: Path) -> None:
    path = corruption.segments(directory)[1]
    with path.open("r+b") as file:
        file.truncate(path.stat().st_size // 2)


def copy_a_record(directory: Path) -> None:
    """Overwrite a record with another valid record, as a misdirected write would (D8)."""
    end = corruption.last_seq(directory)
    source, target = corruption.locate_records(directory, [end // 4, end // 2])
    data = source.path.read_bytes()[source.offset : source.offset + source.size]
    with target.path.open("r+b") as file:
        file.seek(target.offset)
        file.write(data)


Corruptions = list[Callable[[Path], None]]
SOME_GAPS: Corruptions = [flip_several, flip_a_header, remove_a_segment, copy_a_record]
OTHER_GAPS: Corruptions = [flip_one, flip_first_record, zero_a_block, remove_the_first_segment, truncate_a_segment]


def parametrize_corruptions(some: Corruptions, others: Corruptions) -> pytest.MarkDecorator:
    """Mark `others` as slow. tests/unit/log covers all of these cases without real nodes."""
    parts = [some, pytest.param(others, marks=pytest.mark.slow)]
    return pytest.mark.parametrize("corruptions", parts, ids=["some", "others"])


@parametrize_corruptions(SOME_GAPS, OTHER_GAPS)
def test_gaps_are_repaired_while_clients_write(cluster: FaultyCluster, corruptions: Corruptions) -> None:
    """Corrupt the leader and the followers in turn. Each repair must fetch only the missing records."""
    results = fill(cluster)
    with load(cluster, "key", **WRITERS) as writers:
        for number, corrupt in enumerate(corruptions):
            leader, follower = leader_and_follower(cluster, number)
            id = leader if number % 3 == 0 else follower
            cluster.kill(id)
            corrupt(cluster.data(id))
            before, log_offset = len(repaired_entries(cluster, id)), len(cluster.log_text(id))
            cluster.start(id)
            cluster.wait_for_log(id, "healed: the log is whole again", log_offset)
            repaired = repaired_entries(cluster, id)[before:]
            assert len(repaired) == 1, f"{corrupt.__name__}: {cluster.log_text(id)[-2000:]}"
            assert repaired[0] <= KEYS / 2, corrupt.__name__
            writers.wait_for(20)
        merge_results(results, writers.stop())
    check_repaired(cluster, results)


def corrupt_tail(directory: Path) -> None:
    """Corrupt the log from the durable marker's record on. A later record alone would look like a torn write."""
    marked = decode_mark((directory / "mark").read_bytes()).seq
    corruption.flip_records(directory, range(marked, corruption.last_seq(directory) + 1))


def lose_the_last_segments(directory: Path) -> None:
    for path in corruption.segments(directory)[-2:]:
        path.unlink()


def lose_all_segments(directory: Path) -> None:
    for path in corruption.segments(directory):
        path.unlink()


def corrupt_both_hard_states(directory: Path) -> None:
    corruption.flip(directory / "ballot", 12, 4)
    corruption.flip(directory / "ballot", 4096 + 12, 4)


def corrupt_marker(directory: Path) -> None:
    corruption.flip(directory / "mark", 12, 4)


def empty(name: str) -> Callable[[Path], None]:
    def corrupt(directory: Path) -> None:
        (directory / name).write_bytes(b"")

    corrupt.__name__ = f"empty_{name}"
    return corrupt


def remove(name: str) -> Callable[[Path], None]:
    def corrupt(directory: Path) -> None:
        (directory / name).unlink()

    corrupt.__name__ = f"remove_{name}"
    return corrupt


SOME_LOSSES: Corruptions = [corrupt_tail, lose_all_segments, corrupt_both_hard_states, remove("identity")]
OTHER_LOSSES: Corruptions = [
    lose_the_last_segments,
    corrupt_marker,
    remove("ballot"),
    remove("mark"),
    empty("ballot"),
    empty("mark"),
    empty("identity"),
]


@parametrize_corruptions(SOME_LOSSES, OTHER_LOSSES)
def test_node_with_lost_tail_or_metadata_is_a_non_voter_until_resynced(
    cluster: FaultyCluster, corruptions: Corruptions
) -> None:
    """The node no longer knows what it acknowledged or voted for, so it must not vote until it has caught up."""
    results = fill(cluster)
    with load(cluster, "key", **WRITERS) as writers:
        for number, corrupt in enumerate(corruptions):
            leader, follower = leader_and_follower(cluster, number)
            id = leader if number % 3 == 0 else follower
            cluster.kill(id)
            corrupt(cluster.data(id))
            before = len(cluster.log_text(id))
            cluster.start(id)
            cluster.wait_until_all_vote()
            output = cluster.wait_for_log(id, "may vote from now on", before)
            assert "set aside: no vote until a leader" in output, f"{corrupt.__name__}: {output}"
            writers.wait_for(20)
        merge_results(results, writers.stop())
    check_repaired(cluster, results)


def test_one_intact_copy_of_the_hard_state_is_enough(cluster: FaultyCluster) -> None:
    results = fill(cluster)
    for number, offset in enumerate((12, 4096 + 12)):
        _, id = leader_and_follower(cluster, number)
        cluster.kill(id)
        corruption.flip(cluster.data(id) / "ballot", offset, 4)
        before = len(cluster.log_text(id))
        cluster.start(id)
        assert "set aside" not in cluster.log_text(id)[before:]
        assert cluster.info(id)["may_vote"] == 1
    check_repaired(cluster, results)


REPAIR_CRASHES = [
    "open .log.tmp n={n} crash=after",
    "pwrite .log.tmp n={n} short=100 crash=after",
    "pwrite .log.tmp n={n} crash=after",
    "fsync .log.tmp n={n} crash=before",
    "fsync .log.tmp n={n} crash=after",
    "rename .log n={n} crash=before",
    "rename .log n={n} crash=after",
    "fsync / n={n} crash=after",
]


@pytest.mark.slow
def test_repair_resumes_after_a_crash(cluster: FaultyCluster) -> None:
    """Crash the node at each kind of disk call. Every restart must continue with the remaining gaps."""
    results = fill(cluster)
    rng = random.Random("healing")
    with load(cluster, "key", **WRITERS) as writers:
        _, id = leader_and_follower(cluster, 0)
        cluster.kill(id)
        end = corruption.last_seq(cluster.data(id))
        corruption.flip_records(cluster.data(id), [end * part // 41 for part in range(1, 41)])
        for call in REPAIR_CRASHES:
            cluster.inject_faults(id, call.format(n=rng.randrange(1, 4)) + " lose")
            cluster.launch(id)
            assert cluster.wait_for_exit(id) == KILLED, call
        cluster.clear_faults(id)
        cluster.start(id)
        assert len(repaired_entries(cluster, id)) == 1
        writers.wait_for(20)
        merge_results(results, writers.stop())
    check_repaired(cluster, results)


RECOVERY_CRASHES = [
    (corrupt_tail, "rename identity crash=after"),
    (corrupt_tail, "ftruncate .log crash=before"),
    (lose_all_segments, "rename .log crash=before"),
    (corrupt_both_hard_states, "rename ballot crash=before"),
    (corrupt_marker, "rename mark crash=after"),
    (remove("identity"), "rename identity crash=before"),
]


@pytest.mark.slow
def test_node_with_lost_data_stays_a_non_voter_after_a_crash_in_recovery(cluster: FaultyCluster) -> None:
    """Recovery must make the node a non-voter before it changes anything else."""
    results = fill(cluster)
    for number, (corrupt, call) in enumerate(RECOVERY_CRASHES):
        _, id = leader_and_follower(cluster, number)
        cluster.kill(id)
        corrupt(cluster.data(id))
        cluster.inject_faults(id, call + " lose")
        cluster.launch(id)
        assert cluster.wait_for_exit(id) == KILLED, call
        cluster.clear_faults(id)
        log_offset = len(cluster.log_text(id))
        cluster.start(id)
        cluster.wait_until_all_vote()
        output = cluster.wait_for_log(id, "may vote from now on", log_offset)
        assert "set aside: no vote until a leader" in output, call
    check_repaired(cluster, results)


@pytest.mark.slow
def test_nodes_with_different_gaps_repair_each_other(cluster: FaultyCluster) -> None:
    """Each node has lost different entries, so none can become the leader before it is repaired."""
    results = fill(cluster)
    cluster.kill(*cluster.ids)
    for turn, id in enumerate(cluster.ids):
        end = corruption.last_seq(cluster.data(id))
        corruption.flip_records(cluster.data(id), [end * (3 * part + turn + 1) // 25 for part in range(8)])
    cluster.start()
    assert all(len(repaired_entries(cluster, id)) == 1 for id in cluster.ids)
    cluster.wait_for_leader()
    check_repaired(cluster, results)


def test_one_peer_is_enough_for_repair(cluster: FaultyCluster) -> None:
    """The third node is down, so the intact node has no quorum and there is no leader."""
    results = fill(cluster)
    cluster.kill(*cluster.ids)
    flip_several(cluster.data("A"))
    cluster.launch("A")
    eventually(lambda: "set aside until the log is healed" in cluster.log_text("A"), "A is in repair mode")
    assert cluster.stop("A") == 0
    cluster.start("A", "B")
    cluster.wait_for_leader()
    cluster.start("C")
    check_repaired(cluster, results)


def test_nodes_exit_if_a_record_is_corrupt_on_all_of_them(make_faulty: MakeFaulty) -> None:
    """Every node exits and names the lost entries. Restoring one segment on one node recovers the cluster."""
    cluster = make_faulty(segment_bytes=16384)
    cluster.start()
    cluster.wait_until_all_vote()
    results = fill(cluster)
    cluster.kill(*cluster.ids)
    files = {path: path.read_bytes() for path in corruption.segments(cluster.data("B"))}
    seq = corruption.last_seq(cluster.data("A")) // 2
    for id in cluster.ids:
        (corrupted,) = corruption.flip_records(cluster.data(id), [seq])
    names = {id: {path.name: path.read_bytes() for path in corruption.segments(cluster.data(id))} for id in cluster.ids}
    cluster.launch(*cluster.ids, **SHORT_TIMEOUTS)  # A node gives up after ten election timeouts.
    for id in cluster.ids:
        assert cluster.wait_for_exit(id) == EXIT_LOST
        errors = [line for line in cluster.log_text(id).splitlines() if "level=error" in line]
        entries = f"entries {corrupted.record.first_seq} to {corrupted.record.last_seq}"
        if corrupted.record.first_seq == corrupted.record.last_seq:
            entries = f"entry {corrupted.record.first_seq}"
        assert entries in errors[-1]
        assert "No other member has an intact copy of these entries" in errors[-1]
        assert {path.name: path.read_bytes() for path in corruption.segments(cluster.data(id))} == names[id]
    for path, data in files.items():
        if path.read_bytes() != data:
            path.write_bytes(data)
    cluster.start()
    cluster.wait_for_leader()
    check_repaired(cluster, results)


SCRUB = {"scrub_bytes_per_second": "64MiB", "scrub_pause_ms": 20}


def test_scrub_finds_and_repairs_corruption_on_a_running_node(make_faulty: MakeFaulty) -> None:
    """INFO reports the corruption, and the node keeps serving. A leader first transfers its leadership."""
    cluster = make_faulty(segment_bytes=16384, **SCRUB)
    cluster.start()
    cluster.wait_until_all_vote()
    results = fill(cluster)
    pids = {id: cluster.pid(id) for id in cluster.ids}
    with load(cluster, "key", **WRITERS) as writers:
        for number, corrupt in enumerate((flip_one, flip_several, flip_a_header, zero_a_block)):
            leader, follower = leader_and_follower(cluster, number)
            id = leader if number % 2 == 0 else follower
            before = cluster.info(id, "persistence")
            log_offset = len(cluster.log_text(id))
            corrupt(cluster.data(id))

            def is_repaired(id: str = id, before: Info = before) -> bool:
                info = cluster.info(id, "persistence")
                has_more = all(info[name] > before[name] for name in ("damage_found", "damage_healed"))
                return has_more and info["damaged_entries"] == 0

            eventually(is_repaired, f"{id} is repaired after {corrupt.__name__}")
            output = cluster.log_text(id)[log_offset:]
            assert ("handing over leadership" in output) == (id == leader), output
            writers.wait_for(20)
        merge_results(results, writers.stop())
    check_repaired(cluster, results)
    assert {id: cluster.pid(id) for id in cluster.running} == pids


def forge_and_start(cluster: FaultyCluster, id: str, part: float, *, rules: str = "") -> None:
    """Give a stopped node a diverged log, start it, and wait until it has resynced."""
    corruption.forge(cluster.data(id), int(corruption.last_seq(cluster.data(id)) * part))
    log_offset = len(cluster.log_text(id))
    if rules:
        cluster.inject_faults(id, rules)
        cluster.launch(id)
        assert cluster.wait_for_exit(id) == KILLED, rules
        cluster.clear_faults(id)
    cluster.start(id)
    eventually(lambda: "may vote from now on" in cluster.log_text(id)[log_offset:], f"{id} has come back")
    assert "set aside: this log is not the cluster's" in cluster.log_text(id)[log_offset:]


@pytest.mark.slow
def test_diverged_log_with_valid_checksums_is_resynced(cluster: FaultyCluster) -> None:
    """A node whose log differs from the majority's becomes a non-voter and fetches the majority's log."""
    results = fill(cluster)
    with load(cluster, "key", **WRITERS) as writers:
        leader = wait_for_a_leader(cluster)
        cluster.kill(leader)
        wait_for_a_leader(cluster)
        forge_and_start(cluster, leader, 0.95)
        for rules in ("rename identity crash=after lose", "ftruncate .log crash=after lose"):
            _, id = leader_and_follower(cluster, 0)
            cluster.kill(id)
            forge_and_start(cluster, id, 0.5, rules=rules)
        writers.wait_for(20)
        merge_results(results, writers.stop())
    check_repaired(cluster, results)


@pytest.mark.slow
def test_two_diverged_nodes_acknowledge_nothing_until_the_third_returns(make_faulty: MakeFaulty) -> None:
    """Two nodes cannot tell which log is correct. The majority's log wins, whichever of them was the leader."""
    cluster = make_faulty(segment_bytes=16384, request_timeout_ms=1000)
    cluster.start()
    cluster.wait_until_all_vote()
    results = fill(cluster)
    cluster.kill(*cluster.ids)
    corruption.forge(cluster.data("A"), corruption.last_seq(cluster.data("A")) // 2)
    cluster.start("A", "B")
    leader = eventually(lambda: current_leader(cluster), "one of the two leads")
    eventually(lambda: cluster.info(leader)["histories_differ"], "the leader reports the divergence")
    assert cluster.ask(leader, "SET", "key", "value") in ("UNKNOWN", "CLUSTERDOWN")
    cluster.start("C")
    eventually(lambda: "may vote from now on" in cluster.log_text("A").partition("set aside: this")[2], "A is back")
    check_repaired(cluster, results)


def test_segment_that_is_unreadable_at_startup_is_repaired(cluster: FaultyCluster) -> None:
    """A read error must not be treated as the end of the file, which would truncate the log."""
    results = fill(cluster)
    cluster.kill(*cluster.ids)
    name = corruption.segments(cluster.data("A"))[2].name
    cluster.inject_faults("A", f"pread {name} from=2 EIO")
    cluster.launch("A")
    eventually(lambda: "set aside until the log is healed" in cluster.log_text("A"), "A is in repair mode")
    cluster.wait_for_log("A", "Input/output error")
    cluster.clear_faults("A")
    cluster.start("B", "C")
    eventually(lambda: repaired_entries(cluster, "A"), "A is repaired")
    cluster.wait_for_leader()
    check_repaired(cluster, results)


@pytest.mark.slow
def test_follower_catches_up_despite_a_read_error_on_the_leader(cluster: FaultyCluster) -> None:
    results = fill(cluster)
    leader, lagging = leader_and_follower(cluster, 0)
    cluster.kill(lagging)
    with load(cluster, "key", leader, pipeline=16, value_bytes=2000) as writers:
        writers.wait_for(1500)
        merge_results(results, writers.stop())
    cluster.wipe(lagging)
    cluster.restart(*cluster.running)  # Otherwise the leader would send the records from memory.
    leader = wait_for_a_leader(cluster)
    cluster.inject_faults(leader, "pread .log n=2 EIO")
    cluster.start(lagging)
    eventually(lambda: cluster.faults(leader), "the leader reads")
    cluster.clear_faults(leader)
    eventually(lambda: cluster.info(lagging)["last_seq"] > KEYS, "it is sent everything")
    for id in set(cluster.ids) - set(cluster.running):
        cluster.start(id)
    check_repaired(cluster, results)
