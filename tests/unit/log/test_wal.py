"""Tests WAL operations: the disk calls that each one makes, their order, and the arguments that it rejects."""

from __future__ import annotations

import threading
from dataclasses import replace
from pathlib import Path

import pytest

from kvnode.invariant import InvariantError
from kvnode.log.errors import DiskError, ForeignLogError
from kvnode.log.identity import cluster_id
from kvnode.log.mark import decode_mark
from kvnode.log.record import Record, split
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, open_memory, raws, segment_paths
from tests.support.log.open_logs import empty_log, filled_log, read_all

MARK = DIRECTORY / "mark"


def test_append_syncs_once_and_then_updates_the_durable_marker() -> None:
    disk, log = empty_log(segment_bytes=10_000)
    records = chain(10)
    log.append(records)
    name = segment_paths(disk)[0].name
    assert disk.calls == [("pwrite", name), ("pwrite", name), ("fdatasync", name), ("pwrite", "mark")], (
        "one write preallocates"
    )
    assert decode_mark(bytes(disk.file(MARK).data)).seq == log.last_seq == records[-1].last_seq
    assert (log.counters.appends, log.counters.records) == (1, 10)
    assert log.counters.bytes_written == sum(record.size for record in records)
    log.append([])
    assert len(disk.calls) == 4
    log.append(chain(1, after=records[-1]))
    assert disk.calls[4:] == [("pwrite", name), ("fdatasync", name), ("pwrite", "mark")]


def test_small_records_use_preallocated_space() -> None:
    disk, log = empty_log(segment_bytes=8000, preallocate_bytes=2000)
    (path,) = segment_paths(disk)
    records = chain(40)
    for record in records:
        calls = len(disk.calls)
        size = len(disk.file(path).data)
        end = len(bytes(disk.file(path).data).rstrip(b"\0"))
        log.append([record])
        names = [name for name, what in disk.calls[calls:] if what == path.name]
        grew = len(disk.file(path).data) - size
        is_new = end + record.size > size
        assert (names, grew) == ((["pwrite", "pwrite", "fdatasync"], grew) if is_new else (["pwrite", "fdatasync"], 0))
    assert bytes(disk.file(path).data).rstrip(b"\0").endswith(b"".join(raws(records)))
    assert read_all(log) == raws(records)
    large = chain(1, after=records[-1], value=bytes(500))
    before = len(bytes(disk.file(path).data).rstrip(b"\0"))
    log.append(large)
    assert len(disk.file(path).data) <= before + 2000 + large[0].size, "large records are not written twice"


@pytest.mark.parametrize("ending", ["close", "cut", "segment"])
def test_unused_preallocated_space_is_released(ending: str) -> None:
    disk, log = empty_log(segment_bytes=8000, preallocate_bytes=2000)
    (path,) = segment_paths(disk)
    header = len(disk.file(path).data)
    records = chain(3)
    for record in records:
        log.append([record])
    assert len(disk.file(path).data) > header + sum(record.size for record in records)
    if ending == "close":
        log.close()
    elif ending == "cut":
        log.truncate(records[1].last_seq)
        records = records[:2]
    else:
        log.append(chain(1, after=records[-1], value=bytes(9000)))
    assert bytes(disk.file(path).data)[header:] == b"".join(raws(records))
    assert disk.file(path).synced == bytes(disk.file(path).data)


def test_append_succeeds_without_space_for_preallocation() -> None:
    disk, log = empty_log(segment_bytes=8000, preallocate_bytes=2000)
    records = chain(20)
    disk.capacity = disk.bytes_used + sum(record.size for record in records) + 100
    for record in records:
        log.append([record])
    assert read_all(log) == raws(records)
    assert log.counters.appends == len(records)


def test_durable_marker_is_synced_before_a_new_segment_is_created() -> None:
    disk, log = empty_log()
    records = chain(12)
    for record in records:
        log.append([record])
    second = segment_paths(disk)[1].name
    roll = disk.calls.index(("create", f"{second}.tmp"))
    assert disk.calls[roll - 1 : roll + 5] == [
        ("fdatasync", "mark"),
        ("create", f"{second}.tmp"),
        ("pwrite", f"{second}.tmp"),
        ("fsync", f"{second}.tmp"),
        ("rename", f"{second}.tmp {second}"),
        ("fsync_dir", DIRECTORY.name),
    ]
    assert len(segment_paths(disk)) >= 3
    assert read_all(log) == raws(records)


def test_a_batch_larger_than_a_segment_is_written_whole() -> None:
    disk, log = empty_log()
    records = chain(3, value=bytes(500))
    log.append(records)
    log.append(chain(1, after=records[-1]))
    assert len(segment_paths(disk)) == 2
    assert len(read_all(log)) == 4


def test_idle_syncs_the_durable_marker_once() -> None:
    disk, log = empty_log()
    log.append(chain(1))
    disk.calls.clear()
    log.idle()
    log.idle()
    assert disk.calls == [("fdatasync", "mark")]
    assert decode_mark(disk.file(MARK).synced).seq == log.last_seq


@pytest.mark.parametrize("bytes_max", [0, 1, 150, 200, 1 << 20])
def test_read_returns_complete_records(bytes_max: int) -> None:
    _, log, records = filled_log()
    assert read_all(log, 0, bytes_max) == raws(records)
    for count, record in enumerate(records):
        data, last_seq = log.read(record.last_seq, bytes_max)
        if last_seq > record.last_seq:
            assert len(data) <= max(bytes_max, records[count + 1].size)
        assert read_all(log, record.last_seq, bytes_max) == raws(records[count + 1 :])


def test_read_returns_nothing_unless_a_record_follows_the_seq() -> None:
    _, log, records = filled_log()
    for seq in (1, 3, records[-1].last_seq, records[-1].last_seq + 1, 10**9):
        assert log.read(seq, 1000) == (b"", seq)


@pytest.mark.parametrize("count", range(12))
def test_log_can_be_truncated_at_any_record_then_appended_and_reopened(count: int) -> None:
    disk, log, records = filled_log()
    end = records[count - 1].last_seq if count else 0
    cut = log.truncate(end)
    assert cut is not None
    assert cut.first_seq == end + 1
    assert (log.last_seq, log.last_checksum) == (end, records[count - 1].checksum if count else 0)
    assert read_all(log) == raws(records[:count])
    discarded = b"".join(bytes(disk.file(path).data) for path in cut.copies)
    assert all(record.raw in discarded for record in records[count:])
    log.save_hard_state(2, None)
    later = chain(5, term=2, after=records[count - 1] if count else None, value=b"w")
    for record in later:
        log.append([record])
    assert read_all(log) == raws(records[:count] + later)
    log.close()
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).cut is None
    assert raws(seen) == raws(records[:count] + later)


COPY = "00000000000000000007.log"
COPYING = (f"{COPY}.tmp", f"{COPY}.tmp {COPY}", "discarded")


def test_durable_marker_is_lowered_and_synced_before_truncation() -> None:
    disk, log, records = filled_log()
    log.truncate(records[2].last_seq)
    first_change = next(i for i, (_, what) in enumerate(disk.calls) if what not in COPYING)
    lowered = disk.calls.index(("pwrite", "mark"))
    assert disk.calls[lowered + 1] == ("fdatasync", "mark")
    moved = [what for name, what in disk.calls if name == "rename" and "tmp" not in what]
    assert moved == sorted(moved, reverse=True), "the newest segment is moved first"
    truncated = disk.calls.index(("truncate", segment_paths(disk)[0].name))
    assert disk.calls[truncated + 1][0] == "fsync"
    assert all(disk.calls.index(("rename", what)) < truncated for what in moved)
    assert first_change == lowered, "the copy, which needs disk space, comes first"


def test_truncating_at_the_end_does_nothing() -> None:
    disk, log, records = filled_log()
    assert log.truncate(records[-1].last_seq) is None
    assert disk.calls == []


def test_repeated_truncation_keeps_both_discarded_copies() -> None:
    disk, log, records = filled_log(2)
    log.truncate(records[0].last_seq)
    log.append([records[1]])
    log.truncate(records[0].last_seq)
    assert disk.listdir(DIRECTORY / "discarded") == ["00000000000000000003.1.log", "00000000000000000003.log"]


@pytest.mark.parametrize("seq", [1, 7, 25, 1000])
def test_truncating_inside_a_record_or_past_the_end_raises(seq: int) -> None:
    disk, log, _ = filled_log()
    with pytest.raises(InvariantError):
        log.truncate(seq)
    assert disk.calls == []


def test_append_rejects_records_that_do_not_chain() -> None:
    disk, log, records = filled_log(3)
    for wrong in (records[2], chain(5)[4], chain(4, value=b"w")[3]):
        with pytest.raises(InvariantError, match="append"):
            log.append([wrong])
    with pytest.raises(InvariantError, match="append"):
        log.append([chain(1, after=records[2])[0], records[0]])
    assert disk.calls == []


def test_append_requires_the_term_to_be_saved_first() -> None:
    disk, log, records = filled_log(1)
    later = chain(1, term=2, after=records[0])
    with pytest.raises(InvariantError, match="higher than the saved term"):
        log.append(later)
    assert disk.calls == []
    log.save_hard_state(2, "B")
    log.append(later)


def test_append_rejects_an_oversized_record() -> None:
    disk = MemoryDisk()
    open_memory(disk).log.close()
    log = open_log(
        DIRECTORY,
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=LogOptions(record_bytes_max=100),
        files=disk,
    ).log
    log.save_hard_state(1, None)
    with pytest.raises(InvariantError, match="bytes"):
        log.append(chain(1, value=bytes(100)))


def test_hard_state_is_replaced_atomically_and_durably() -> None:
    disk, log = empty_log()
    log.save_hard_state(2, "C")
    assert disk.calls == [
        ("create", "ballot.tmp"),
        ("pwrite", "ballot.tmp"),
        ("fsync", "ballot.tmp"),
        ("rename", "ballot.tmp ballot"),
        ("fsync_dir", DIRECTORY.name),
    ]
    log.close()
    assert open_memory(disk).hard_state == log.hard_state


@pytest.mark.parametrize(("term", "vote"), [(4, None), (5, "B"), (5, None)])
def test_hard_state_rejects_a_lower_term_or_a_changed_vote(term: int, vote: str | None) -> None:
    _, log = empty_log()
    log.save_hard_state(5, None)
    log.save_hard_state(5, "A")
    log.save_hard_state(5, "A")
    with pytest.raises(InvariantError):
        log.save_hard_state(term, vote)
    assert log.hard_state.vote == "A"


def test_voter_status_is_persisted() -> None:
    disk, log = empty_log()
    log.save_identity(replace(log.identity, may_vote=True))
    with pytest.raises(ForeignLogError):
        log.save_identity(replace(log.identity, members=("A",)))
    log.close()
    assert open_memory(disk).identity.may_vote


@pytest.mark.parametrize(("call", "number"), [(0, 5), (1, 5), (1, 28), (2, 5)])
def test_failed_write_or_sync_is_never_retried(call: int, number: int) -> None:
    disk, log, records = filled_log(2)
    disk.fail_at = {call: OSError(number, "Broken")}
    more = chain(3, after=records[1])
    with pytest.raises(DiskError, match=r"append.*Broken"):
        log.append(more)
    calls = list(disk.calls)
    for attempt in (lambda: log.append(more), lambda: log.save_hard_state(9, None), lambda: log.truncate(0)):
        with pytest.raises(DiskError, match="Broken"):
            attempt()
    log.close()
    assert disk.calls == calls
    assert "closed" in repr(log)
    seen: list[Record] = []
    open_memory(disk.after_crash("synced"), seen=seen)
    assert raws(seen)[:2] == raws(records)


@pytest.mark.parametrize("call", [0, 1, 2])
def test_disk_error_during_close_is_raised_and_loses_no_records(call: int) -> None:
    """The failing call syncs the durable marker, or truncates or syncs the preallocated space."""
    disk, log = empty_log(segment_bytes=100_000)
    records = chain(2)
    log.append(records)
    disk.calls.clear()
    disk.fail_at = {call: OSError(5, "Broken")}
    with pytest.raises(DiskError, match="Broken"):
        log.close()
    assert len(disk.calls) == call + 1
    assert "closed" in repr(log)
    for model in ("kept", "synced"):
        seen: list[Record] = []
        open_memory(disk.after_crash(model), seen=seen)
        assert raws(seen) == raws(records)


def test_a_failed_append_is_not_readable() -> None:
    disk, log, records = filled_log(2)
    disk.fail_at = {1: OSError(5, "Broken")}
    with pytest.raises(DiskError):
        log.append(chain(1, after=records[1]))
    assert read_all(log) == raws(records)
    assert log.last_seq == records[1].last_seq


def test_close_is_idempotent_and_prevents_appends() -> None:
    disk, log, records = filled_log(2)
    log.close()
    log.close()
    with pytest.raises(InvariantError, match="closed"):
        log.append(chain(1, after=records[1]))
    assert open_memory(disk).last_seq == records[1].last_seq


@pytest.mark.system
def test_concurrent_reads_return_valid_records_during_appends_and_truncations(tmp_path: Path) -> None:
    members = ("A",)
    log = open_log(
        tmp_path / "A",
        cluster_id=cluster_id(members),
        node_id="A",
        members=members,
        options=LogOptions(segment_bytes=3000),
    ).log
    faults: list[BaseException] = []
    stop = threading.Event()
    pieces = 0

    def read() -> None:
        nonlocal pieces
        after_seq = 0
        try:
            while not stop.is_set() or not pieces:
                data, last_seq = log.read(after_seq, 1000)
                records = split(data)
                pieces += len(records)
                assert not records or (records[0].first_seq, records[-1].last_seq) == (after_seq + 1, last_seq)
                after_seq = last_seq if records else 0
        except BaseException as fault:
            faults.append(fault)

    reader = threading.Thread(target=read)
    reader.start()
    last: Record | None = None
    for term in range(1, 30):
        log.save_hard_state(term, None)
        more = chain(12, term=term, after=last, value=b"%d" % term * (term % 7))
        for at in range(0, 12, 2):
            log.append(more[at : at + 2])
        last = more[4]
        log.truncate(last.last_seq)
    stop.set()
    reader.join()
    log.close()
    assert faults == []
    assert pieces


class SlowDisk(MemoryDisk):
    """Blocks the reader until its file is truncated, and then blocks the truncation until the reader is done."""

    def __init__(self) -> None:
        super().__init__()
        self.is_armed = False
        self.has_truncated = threading.Event()
        self.reader_is_done = threading.Event()

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        if self.is_armed and threading.current_thread().name == "reader":
            assert self.has_truncated.wait(10)
        return super().pread(fd, count, offset)

    def truncate(self, fd: int, size: int) -> None:
        super().truncate(fd, size)
        self.has_truncated.set()
        assert self.reader_is_done.wait(10)


@pytest.mark.system
def test_read_is_retried_after_a_concurrent_truncation() -> None:
    disk = SlowDisk()
    log = open_memory(disk, segment_bytes=10_000).log
    log.save_hard_state(1, None)
    records = chain(6)
    log.append(records)
    results: list[object] = []

    def read() -> None:
        try:
            results.append(log.read(0, 1 << 20))
        except DiskError as error:
            results.append(error)
        disk.reader_is_done.set()

    original = disk.open_read

    def open_read(path: Path) -> int:
        if threading.current_thread() is reader:
            disk.is_armed = True
            opened.set()
        return original(path)

    opened = threading.Event()
    disk.open_read = open_read  # type: ignore[method-assign]
    reader = threading.Thread(target=read, name="reader")
    reader.start()
    assert opened.wait(10)
    log.truncate(records[2].last_seq)
    reader.join()
    assert results == [(b"".join(raws(records[:3])), records[2].last_seq)]
