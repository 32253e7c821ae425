"""Disk faults from rows.py that no other suite covers. See test_directories.py for faults found at startup."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from kvnode.log.directory import read_mark
from kvnode.log.files import REAL
from tests.fault_matrix.traffic import (
    LIGHT_PAUSE_MS,
    LONG_TIMEOUTS,
    NOISE_MS,
    SLOWDOWN_MAX,
    nodes_except,
    p99,
    timeouts_for,
    under_traffic,
    wait_for_leader_among,
)
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.faults import corruption
from tests.support.faults.cluster import (
    EXIT_DISK_FAILED,
    EXIT_REFUSED,
    SHORT_TIMEOUTS,
    FaultyCluster,
    check_fatal_error,
)
from tests.support.faults.fixtures import MakeFaulty, small_disks
from tests.support.faults.small_disks import SmallDisks
from tests.support.forms import size

__all__ = ["small_disks"]


def test_d05_flipped_bytes_at_a_minority(make_cluster: MakeFaulty) -> None:
    """Corrupt random bytes in a stopped leader's or follower's log. The others keep serving, and it is repaired."""
    cluster, rng = make_cluster("d05", segment_bytes=16384, **SHORT_TIMEOUTS), Random("d05")
    with under_traffic(cluster, "d05", pause_ms=LIGHT_PAUSE_MS) as traffic:
        traffic.wait_for(500)
        for number in range(size(5, 5, long=64)):
            leader = wait_for_leader_among(cluster, cluster.ids)
            id = leader if number % 3 == 2 else nodes_except(cluster, leader)[number % 2]
            cluster.kill(id)
            for _ in range(rng.choice((1, 1, 3, 20))):
                path = rng.choice(corruption.segments(cluster.data(id)))
                corruption.flip(path, rng.randrange(path.stat().st_size))
            traffic.wait_for(20)
            cluster.start(id)
            cluster.wait_until_all_vote()


def test_d08_misplaced_and_old_chunks(make_cluster: MakeFaulty) -> None:
    """Overwrite a record or a block with another one, or roll a segment back to an earlier state."""
    cluster, rng = make_cluster("d08", segment_bytes=8192, **SHORT_TIMEOUTS), Random("d08")
    with under_traffic(cluster, "d08") as traffic:
        traffic.wait_for(600)
        id = cluster.followers()[0]
        directory = cluster.data(id)
        for kind in ("record", "block", "old segment", "old end"):
            traffic.wait_for(100)
            cluster.kill(id)
            while (locations := _durable_locations(directory))[-1].path != corruption.segments(directory)[-1]:
                cluster.start(id)  # The node had just started a new segment, which has no durable record yet.
                traffic.wait_for(100)
                cluster.kill(id)
            first, *_, last = segments = corruption.segments(directory)
            assert len(segments) > 2
            if kind == "record":
                source, target = rng.sample(locations[:100], 2)
                _overwrite(target.path, target.offset, source.record.raw)
            elif kind == "block":
                source_at, target_at = rng.sample(range(0, first.stat().st_size - 1024, 1024), 2)
                _overwrite(first, target_at, first.read_bytes()[source_at : source_at + 1024])
            else:  # An earlier state of an append-only file is a prefix that ends at a record boundary.
                path = segments[1] if kind == "old segment" else last
                offsets = [location.offset for location in locations if location.path == path]
                os.truncate(path, offsets[len(offsets) // 2])
            log_offset = len(cluster.log_text(id))
            cluster.start(id)
            cluster.wait_until_all_vote()
            assert "damage in the" in cluster.log_text(id)[log_offset:], kind


def _durable_locations(directory: Path) -> list[corruption.RecordLocation]:
    """Return the records up to the durable marker. Losing a later one is an ordinary torn write, not corruption."""
    durable_seq = read_mark(REAL, directory).seq
    return [location for location in corruption.record_locations(directory) if location.record.last_seq <= durable_seq]


def _overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


PARTIAL_SIZES = size((1, 10, 11, 40, -1), (*range(1, 70), -1, -2))


def test_d11_part_of_a_write_then_an_error(make_cluster: MakeFaulty) -> None:
    """The node exits, and recovery removes the partial record. A short write without an error is completed."""
    cluster = make_cluster("d11", **SHORT_TIMEOUTS)
    with under_traffic(cluster, "d11", pause_ms=LIGHT_PAUSE_MS) as traffic:
        for number, length in enumerate(PARTIAL_SIZES):
            leader = wait_for_leader_among(cluster, cluster.ids)
            id = leader if number % 2 else nodes_except(cluster, leader)[0]
            cluster.inject_faults(id, f"pwrite .log$ short={abs(length)}")
            traffic.wait_for(10)
            log_offset = len(cluster.log_text(id))
            cluster.inject_faults(id, f"pwrite .log$ n=3 short={length} | pwrite .log$ from=4 EIO")
            assert cluster.wait_for_exit(id) == EXIT_DISK_FAILED
            check_fatal_error(cluster, id, cluster.log_text(id)[log_offset:], "Input/output error")
            cluster.clear_faults(id)
            traffic.wait_for(10)
            cluster.start(id)


@contextmanager
def slow_fsyncs(cluster: FaultyCluster, id: str, ms: int) -> Iterator[None]:
    cluster.inject_faults(id, f"sync .log delay_ms={ms}")
    eventually(lambda: cluster.faults(id), "an fsync begins")
    yield
    cluster.clear_faults(id)


DELAYS_MS = size((50, 1000), (50, 1000, 10_000))


def test_d14_slow_fsync_of_the_leader(make_cluster: MakeFaulty, is_timed: bool) -> None:
    """The leader is replaced only if an fsync outlasts the election timeout."""
    cluster = make_cluster("d14.leader", **timeouts_for(is_timed))
    with under_traffic(cluster, "d14.leader") as traffic:
        traffic.wait_for(100)
        for ms in DELAYS_MS if is_timed else size((50, 3000), (50, 3000, 10_000)):
            slow = cluster.wait_for_leader()
            with slow_fsyncs(cluster, slow, ms):
                if ms == 50:
                    traffic.wait_for(100)
                    assert cluster.wait_for_leader() == slow
                else:
                    wait_for_leader_among(cluster, nodes_except(cluster, slow))
                    traffic.wait_for(100)
                    assert cluster.info(slow)["role"] != "leader"


def test_d14_slow_fsync_of_a_follower(make_cluster: MakeFaulty, is_timed: bool) -> None:
    cluster = make_cluster("d14.follower", **LONG_TIMEOUTS)
    with under_traffic(cluster, "d14.follower") as traffic:
        traffic.wait_for(100)
        slow = cluster.followers()[0]
        others = nodes_except(cluster, slow)
        before_s = time.monotonic()
        traffic.wait_for(200)
        until_s = time.monotonic()
        before = p99(traffic.latencies_ms(others, before_s, until_s))
        for ms in DELAYS_MS:
            with slow_fsyncs(cluster, slow, ms):
                slow_s = time.monotonic()
                traffic.wait_for(200)
                until_s = time.monotonic()
            during = p99(traffic.latencies_ms(others, slow_s, until_s))
            if is_timed:
                assert during < SLOWDOWN_MAX * max(before, NOISE_MS), f"p99 {before:.0f} ms, with {ms} ms {during:.0f}"
    assert all(cluster.info(id)["term"] == 1 for id in cluster.ids)


@pytest.mark.parametrize("small_disks", ["ext4"], indirect=True)
def test_d21_the_file_system_becomes_read_only(small_disks: SmallDisks) -> None:
    """ext4 does this after a device error. The leader, and then a follower, must log the cause and exit."""
    cluster = small_disks
    with under_traffic(cluster, "d21.read_only") as traffic:
        for number in range(2):
            leader = wait_for_leader_among(cluster, cluster.ids)
            id = nodes_except(cluster, leader)[0] if number else leader
            traffic.wait_for(50)
            log_offset = len(cluster.log_text(id))
            cluster.fail(id)
            assert cluster.wait_for_exit(id) == EXIT_DISK_FAILED
            output = cluster.log_text(id)[log_offset:]
            assert any(reason in output for reason in ("Input/output error", "Read-only file system")), output
            traffic.wait_for(50)
            code, output = cluster.refused_start(id)
            assert (code, "Traceback" in output) == (EXIT_REFUSED, False), output
            assert "Read-only file system" in output
            cluster.remount(id)
            cluster.start(id)


def test_d21_too_many_clients_for_the_descriptors(make_cluster: MakeFaulty) -> None:
    """Excess clients are refused, so the log can still open files and existing clients keep working."""
    cluster = make_cluster("d21", is_started=False, segment_bytes=16384)
    cluster.prefixes = {id: ["prlimit", "--nofile=150:150"] for id in cluster.ids}
    started(cluster)
    before = {id: len(corruption.segments(cluster.data(id))) for id in cluster.ids}
    with under_traffic(cluster, "d21.descriptors") as traffic:
        traffic.wait_for(50)
        crowd = [cluster.connect(id) for _ in range(100) for id in cluster.ids]
        try:
            traffic.wait_for(500)
            assert any(connection.ask(b"PING\r\n").startswith(b"-ERR max number of clients") for connection in crowd)
        finally:
            for connection in crowd:
                connection.close()
        assert all(len(corruption.segments(cluster.data(id))) > before[id] for id in cluster.ids)
