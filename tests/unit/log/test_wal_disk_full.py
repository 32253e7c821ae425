"""Tests the WAL on a full disk: failed writes roll back and can be retried, and the reserve covers the hard state."""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import replace

import pytest

from kvnode.log.errors import DiskError, NoSpaceError
from kvnode.log.identity import cluster_id
from kvnode.log.mark import decode_mark
from kvnode.log.record import Record
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions, WriteAheadLog
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, open_memory, raws, segment_paths
from tests.support.log.open_logs import empty_log, filled_log, read_all

ALLOCATING_CALLS = ("create", "pwrite", "rename", "mkdir")
SYNCS = ("fsync", "fdatasync", "fsync_dir")
NO_SPACE_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
RECORDS = 20
"""The records fill four segments. The second one starts with records[6]."""


def truncate_three_segments(log: WriteAheadLog, records: list[Record]) -> None:
    log.truncate(records[1].last_seq)


Op = Callable[[WriteAheadLog, list[Record]], object]
OPS: dict[str, Op] = {
    "append": lambda log, records: log.append(chain(1, after=records[-1], value=b"")),
    "append that begins a segment": lambda log, records: log.append(chain(4, after=records[-1])),
    "hard state": lambda log, records: log.save_hard_state(2, "B"),
    "identity": lambda log, records: log.save_identity(replace(log.identity, may_vote=True)),
    "truncation within the last segment": lambda log, records: log.truncate(records[-2].last_seq),
    "truncation between segments": lambda log, records: log.truncate(records[5].last_seq),
    "truncation of three segments": truncate_three_segments,
    "resync": lambda log, records: log.truncate_diverged(records[1].last_seq, "its records differ"),
    "repair": lambda log, records: log.repair(end_of(records[2]), records[8].last_seq, b"".join(raws(records[3:9]))),
    "repair a header": lambda log, records: log.repair(end_of(records[5]), records[5].last_seq, b""),
}


def calls_of(op: str) -> list[tuple[str, str]]:
    disk, log, records = filled_log(RECORDS)
    OPS[op](log, records)
    return list(disk.calls)


def fault_points(names: tuple[str, ...]) -> list[tuple[str, int]]:
    return [(op, n) for op in OPS for n, (name, _) in enumerate(calls_of(op)) if name in names]


BEFORE_DURABLE = [
    (op, n)
    for op, n in fault_points(ALLOCATING_CALLS)
    if not (op.startswith("append") and calls_of(op)[n] == ("pwrite", "mark"))
]


def snapshot(disk: MemoryDisk) -> dict[str, bytes]:
    """Return all files except two that are not rolled back: `mark` may be lower, and `identity` keeps a demotion."""
    return {path: data for path, data in disk.contents().items() if not path.endswith(("/mark", "/identity"))}


@pytest.mark.parametrize("part", [0.0, 0.5, 0.99])
@pytest.mark.parametrize(("op", "n"), BEFORE_DURABLE)
def test_operation_on_a_full_disk_rolls_back_and_can_be_retried(op: str, n: int, part: float) -> None:
    disk, log, records = filled_log(RECORDS)
    before, seq = snapshot(disk), log.last_seq
    begun = {f"/data/{path.name}" for path in segment_paths(disk)}
    for number in NO_SPACE_ERRORS:
        disk.calls.clear()
        disk.fail_at, disk.part_written = {n: OSError(number, "No space")}, part
        with pytest.raises(NoSpaceError, match=r"Cannot write .* in /data.*: No space\. .*\. Writes then resume"):
            OPS[op](log, records)
        after = snapshot(disk)
        # A newly created segment remains, with only its header.
        assert {path: data for path, data in after.items() if path in before} == before
        assert all(path.endswith(".log") and path not in begun for path in after.keys() - before.keys())
        assert (log.last_seq, read_all(log)) == (seq, raws(records))
        disk.fail_at = {}
        log.idle()
        assert decode_mark(disk.file(DIRECTORY / "mark").synced).seq == seq
        if set(after) != set(before):
            return  # With the new segment, a retry would make different disk calls.
    OPS[op](log, records)
    end, found = log.last_seq, read_all(log)
    log.close()
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).cut is None
    assert (seen[-1].last_seq, raws(seen)) == (end, found)


@pytest.mark.parametrize(("op", "n"), BEFORE_DURABLE)
def test_other_operations_work_after_an_out_of_space_error(op: str, n: int) -> None:
    disk, log, records = filled_log(RECORDS)
    disk.fail_at, disk.part_written = {n: OSError(errno.ENOSPC, "No space")}, 0.5
    with pytest.raises(NoSpaceError):
        OPS[op](log, records)
    log.save_hard_state(3, "C")
    other = chain(3, term=3, after=records[-1], value=b"other")
    log.append(other)
    cut_at = other[0].last_seq
    log.truncate(cut_at)
    log.close()
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).cut is None
    assert raws(seen) == raws(records + other[:1])


@pytest.mark.parametrize(
    ("op", "n"), [place for place in fault_points(ALLOCATING_CALLS) if place not in BEFORE_DURABLE]
)
def test_append_succeeds_without_space_for_the_durable_marker(op: str, n: int) -> None:
    """The records are already durable. The marker is written later, at the latest before the next segment."""
    disk, log, records = filled_log(RECORDS)
    disk.fail_at = dict.fromkeys((n, n + 1), OSError(errno.ENOSPC, "No space"))
    OPS[op](log, records)
    old = decode_mark(bytes(disk.file(DIRECTORY / "mark").data)).seq
    assert old < log.last_seq
    with pytest.raises(NoSpaceError, match="mark"):
        log.idle()
    crashed = disk.after_crash("kept")
    assert open_memory(crashed).last_seq == log.last_seq
    log.idle()
    assert decode_mark(disk.file(DIRECTORY / "mark").synced).seq == log.last_seq


def test_deferred_durable_marker_is_written_before_the_next_segment() -> None:
    disk, log = empty_log()
    disk.fail_at = {2: OSError(errno.ENOSPC, "No space")}
    records = chain(2, value=bytes(200))
    log.append(records[:1])
    log.append(records[1:])
    begun = next(n for n, (name, _) in enumerate(disk.calls) if name == "create")
    assert disk.calls[begun - 2 : begun] == [("pwrite", "mark"), ("fdatasync", "mark")]
    assert decode_mark(disk.file(DIRECTORY / "mark").synced).seq == records[0].last_seq


@pytest.mark.parametrize(("op", "n"), fault_points(SYNCS))
@pytest.mark.parametrize("number", [*NO_SPACE_ERRORS, errno.EIO])
def test_every_fsync_error_is_fatal(op: str, n: int, number: int) -> None:
    disk, log, records = filled_log(RECORDS)
    disk.fail_at = {n: OSError(number, "Broken")}
    with pytest.raises(DiskError, match=r"Could not .*: Broken\. .*the node must exit") as first:
        OPS[op](log, records)
    assert not isinstance(first.value, NoSpaceError)
    calls = list(disk.calls)
    again: list[Op] = [*OPS.values(), lambda log, _: log.release_reserve(), lambda log, _: log.refill_reserve()]
    for other in again:
        with pytest.raises(DiskError, match="Broken") as later:
            other(log, records)
        assert not isinstance(later.value, NoSpaceError)
    log.close()
    assert disk.calls == calls
    seen: list[Record] = []
    open_memory(disk.after_crash("synced"), seen=seen)
    kept = 1 if "resync" in op else 2 if "truncation" in op else len(records)
    assert raws(seen)[:kept] == raws(records)[:kept]


@pytest.mark.parametrize(("op", "n"), fault_points((*ALLOCATING_CALLS, "truncate", "unlink")))
def test_every_io_error_is_fatal(op: str, n: int) -> None:
    disk, log, records = filled_log(RECORDS)
    disk.fail_at = {n: OSError(errno.EIO, "Broken")}
    for _ in range(2):
        with pytest.raises(DiskError, match="Broken") as error:
            OPS[op](log, records)
        assert not isinstance(error.value, NoSpaceError)


@pytest.mark.parametrize("undo", [1, 2])
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
def test_failed_rollback_of_a_partial_append_is_fatal(undo: int, number: int) -> None:
    disk, log, records = filled_log(2)
    disk.fail_at = {0: OSError(errno.ENOSPC, "No space"), undo: OSError(number, "Broken")}
    disk.part_written = 0.5
    for _ in range(2):
        with pytest.raises(DiskError, match="Broken") as error:
            log.append(chain(2, after=records[-1]))
        assert not isinstance(error.value, NoSpaceError)
    assert disk.calls[1][0] == "truncate"
    assert disk.calls[2:] == [("fsync", segment_paths(disk)[0].name)][: undo - 1]


def test_failed_rollback_of_a_truncation_is_fatal() -> None:
    disk, log, records = filled_log(RECORDS)
    renames = [
        n
        for n, (name, what) in enumerate(calls_of("truncation of three segments"))
        if "rename" in name and "tmp" not in what
    ]
    second = renames[1]
    disk.fail_at = {second: OSError(errno.ENOSPC, "No space"), second + 1: OSError(errno.ENOSPC, "No room")}
    for _ in range(2):
        with pytest.raises(DiskError, match="Could not complete or roll back") as error:
            truncate_three_segments(log, records)
        assert not isinstance(error.value, NoSpaceError)
    seen: list[Record] = []
    open_memory(disk.after_crash("kept"), seen=seen)
    assert 2 <= len(seen) < len(records)


def test_truncation_recreates_the_discarded_directory() -> None:
    disk, log, records = filled_log(RECORDS)
    for names in (disk.cached, disk.synced):  # An operator may remove the directory at any time.
        del names[str(DIRECTORY / "discarded")], names[str(DIRECTORY)]["discarded"]
    log.truncate(records[1].last_seq)
    assert len(disk.listdir(DIRECTORY / "discarded")) == 4


# The reserve file


def open_with_reserve(disk: MemoryDisk, reserve_bytes: int, seen: list[Record] | None = None) -> WriteAheadLog:
    options = LogOptions(segment_bytes=4000, reserve_bytes=reserve_bytes)
    return open_log(
        DIRECTORY,
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=options,
        files=disk,
        on_record=None if seen is None else seen.append,
    ).log


def test_releasing_the_reserve_allows_small_writes_on_a_full_disk() -> None:
    disk = MemoryDisk()
    log = open_with_reserve(disk, 10_000)
    log.save_hard_state(1, "A")
    assert log.refill_reserve()
    disk.capacity = disk.bytes_used + 30_000
    records: list[Record] = []
    for record in chain(1000, value=bytes(100)):
        try:
            log.append([record])
        except NoSpaceError:
            break
        records.append(record)
    assert 50 < len(records) < 1000
    with pytest.raises(NoSpaceError):
        log.save_hard_state(2, None)
    assert log.hard_state.term == 1
    assert log.release_reserve()
    assert not log.release_reserve()
    log.save_hard_state(2, "B")
    small = chain(1, term=2, after=records[-1], value=bytes(1000))
    log.append(small)
    records += small
    assert not log.refill_reserve()
    assert not [name for name in disk.listdir(DIRECTORY) if name.startswith("reserve") or name.endswith(".tmp")]
    disk.capacity += 20_000
    assert log.refill_reserve()
    log.append(more := chain(20, term=2, after=records[-1]))
    records += more
    log.close()
    seen: list[Record] = []
    again = open_with_reserve(disk.after_crash("synced"), 10_000, seen)
    assert raws(seen) == raws(records)
    assert (again.hard_state.term, again.hard_state.vote) == (2, "B")


def test_reserve_is_incompressible_and_written_once() -> None:
    import zlib

    disk = MemoryDisk()
    log = open_with_reserve(disk, 100_000)
    assert log.refill_reserve()
    data = disk.file(DIRECTORY / "reserve").synced
    assert len(data) == 100_000
    assert len(zlib.compress(data)) >= len(data)
    calls = len(disk.calls)
    assert log.refill_reserve()
    assert len(disk.calls) == calls, "an existing reserve is not rewritten"


@pytest.mark.parametrize("size", [0, 99, 101])
def test_reserve_of_the_wrong_size_is_recreated(size: int) -> None:
    disk = MemoryDisk()
    open_with_reserve(disk, 100).close()
    disk.put(DIRECTORY / "reserve", bytes(size))
    disk.put(DIRECTORY / "reserve.tmp", bytes(50))
    log = open_with_reserve(disk, 100)
    assert log.refill_reserve()
    assert len(disk.file(DIRECTORY / "reserve").synced) == 100
    log.close()
    calls = len(disk.calls)
    assert open_with_reserve(disk, 100).refill_reserve()
    assert {name for name, _ in disk.calls[calls:]} <= {"fsync", "fsync_dir", "drop_cache"}


def test_reserve_can_be_disabled() -> None:
    disk = MemoryDisk()
    log = open_with_reserve(disk, 0)
    assert log.refill_reserve()
    assert not log.release_reserve()
    assert "reserve" not in disk.listdir(DIRECTORY)


def test_the_removal_of_the_reserve_is_durable() -> None:
    disk = MemoryDisk()
    log = open_with_reserve(disk, 100)
    log.refill_reserve()
    disk.calls.clear()
    log.release_reserve()
    assert disk.calls == [("unlink", "reserve"), ("fsync_dir", "data")]
    disk.fail_at = {len(disk.calls) + 4: OSError(errno.ENOSPC, "No space")}
    with pytest.raises(DiskError):
        log.refill_reserve()


def test_failed_append_to_a_new_segment_leaves_only_its_header() -> None:
    """The retried append uses that segment."""
    disk, log = empty_log()
    records = chain(5)
    for record in records[:4]:
        log.append([record])
    disk.capacity = disk.bytes_used + 200
    with pytest.raises(NoSpaceError):
        log.append(more := chain(1, after=records[3], value=bytes(300)))
    assert [disk.file(path).data[-1:] for path in segment_paths(disk)][-1]
    assert len(segment_paths(disk)) == 2
    crashed = open_memory(disk.after_crash("kept"))
    assert (crashed.last_seq, crashed.cut) == (records[3].last_seq, None)
    disk.capacity = None
    log.append(more)
    assert len(segment_paths(disk)) == 2
    assert read_all(log) == raws(records[:4] + more)
