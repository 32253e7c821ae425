"""Tests repairing a log with gaps: which records it accepts or rejects, and which it serves to peers meanwhile."""

from __future__ import annotations

import errno
import random
import threading
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from kvnode.log.errors import DamageError, DiskError, DoesNotFit, ForeignLogError, LockedError, LogError, NoSpaceError
from kvnode.log.identity import cluster_id
from kvnode.log.record import Record, encode
from kvnode.log.recovery import open_log
from kvnode.log.repair import damaged as damaged_module
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.segment import segment_name
from kvnode.log.wal import LogOptions
from tests.support.log.memory_disk import MODELS, MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, make_log, open_memory, raws
from tests.support.log.repairable_log import (
    LOG,
    OWNER,
    RECORDS,
    SEGMENTS,
    RepairSource,
    copy_of_log,
    fill,
    identity_of,
    missing,
    open_damaged,
    repair_gaps,
    segments_of,
    survey_log,
)

FIRST, SECOND, LAST = SEGMENTS


def flip(disk: MemoryDisk, number: int) -> None:
    """Flip a bit in the middle of a record."""
    for path in SEGMENTS:
        data = bytes(disk.file(path).data)
        if RECORDS[number].raw in data:
            at = data.index(RECORDS[number].raw) + 30
            disk.put(path, data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])


def disk_with_gaps(*numbers: int) -> MemoryDisk:
    disk = copy_of_log()
    for number in numbers:
        flip(disk, number)
    return disk


def without_temporary(disk: MemoryDisk) -> dict[str, bytes]:
    return {path: data for path, data in disk.contents().items() if not path.endswith(".tmp")}


def test_damaged_log_reports_its_gaps_until_they_are_repaired() -> None:
    disk = disk_with_gaps(2, 8)
    log = open_damaged(disk)
    assert log.identity == identity_of(disk)
    assert [(gap.first_seq, gap.last_seq) for gap in log.gaps] == [(5, 6), (17, 18)]
    assert (log.last_seq, log.commit_seq) == (24, 22)
    assert repr(log) == "damaged log of A last=24 gaps=2"
    fill(log)
    assert [(gap.first_seq, gap.last_seq) for gap in log.gaps] == [(17, 18)]
    fill(log)
    assert log.gaps == []
    log.close()
    log.close()
    assert segments_of(disk) == segments_of(LOG)


def test_intact_log_has_no_gaps() -> None:
    log = open_damaged(copy_of_log())
    assert (log.gaps, log.last_seq) == ([], 24)


def test_damaged_log_refuses_missing_locked_and_foreign_directories(tmp_path: Path) -> None:
    whose = {"cluster_id": cluster_id(MEMBERS), "members": MEMBERS}
    with pytest.raises(LogError, match="not a directory"):
        DamagedLog.open(tmp_path / "A", node_id="A", **whose)  # type: ignore[arg-type]
    with pytest.raises(LogError, match="it contains no data"):
        DamagedLog.open(tmp_path, node_id="A", **whose)  # type: ignore[arg-type]
    good = open_log(tmp_path / "A", node_id="A", **whose).log  # type: ignore[arg-type]
    with pytest.raises(LockedError):
        DamagedLog.open(tmp_path / "A", node_id="A", **whose)  # type: ignore[arg-type]
    good.close()
    with pytest.raises(ForeignLogError):
        DamagedLog.open(tmp_path / "A", node_id="B", **whose)  # type: ignore[arg-type]
    first = DamagedLog.open(tmp_path / "A", node_id="A", **whose)  # type: ignore[arg-type]
    with pytest.raises(LockedError):
        open_log(tmp_path / "A", node_id="A", **whose)  # type: ignore[arg-type]
    first.close()
    open_log(tmp_path / "A", node_id="A", **whose).log.close()  # type: ignore[arg-type]


def test_opening_syncs_files_and_evicts_them_from_the_page_cache() -> None:
    disk = disk_with_gaps(2)
    open_damaged(disk)
    synced = {what for name, what in disk.calls if name == "fsync"}
    dropped = {what for name, what in disk.calls if name == "drop_cache"}
    assert synced == dropped
    assert {path.name for path in SEGMENTS} < synced


def test_opening_removes_leftover_temporary_files() -> None:
    disk = disk_with_gaps(2)
    disk.put(DIRECTORY / (FIRST.name + ".tmp"), b"half")
    open_damaged(disk)
    assert not any(name.endswith(".tmp") for name in disk.listdir(DIRECTORY))


@pytest.mark.parametrize("missing_name", ["identity", "mark", "ballot"])
def test_missing_metadata_is_left_to_the_next_recovery(missing_name: str) -> None:
    disk = disk_with_gaps(2)
    disk.remove(DIRECTORY / missing_name)
    repair_gaps(disk)
    assert missing_name not in disk.listdir(DIRECTORY)
    with pytest.raises(DamageError):  # An unrepaired log is refused, whereas the repaired one opens.
        open_memory(disk_with_gaps(2))
    assert missing_name in open_memory(disk).identity.set_aside


# Accepting and rejecting records


def mismatched_chunks() -> dict[str, tuple[list[bytes], str]]:
    """Return invalid chunks for the gap at records 2 and 3, with the side on which the last chunk mismatches."""
    wanted = RECORDS[2:4]
    other = chain(2, after=RECORDS[1], value=b"other")
    long = chain(1, entries=5, after=RECORDS[1])
    two_terms = [wanted[0], encode(wanted[0].checksum, wanted[1].first_seq, 9, 0, 0, [["NOOP"]] * 2)]
    flipped = bytearray(wanted[1].raw)
    flipped[30] ^= 1
    return {
        "of a diverged log": (raws(other), "after"),
        "not the next one": ([wanted[1].raw], "before"),
        "one from before": ([RECORDS[1].raw], "before"),
        "that does not chain": ([chain(1, after=RECORDS[5])[0].raw], "before"),
        "that does not chain to the first": ([wanted[0].raw, RECORDS[5].raw], "before"),
        "that do not chain in one piece": ([wanted[0].raw + RECORDS[5].raw], "within"),
        "that is longer than the gap": ([long[0].raw], "before"),
        "of a later term than what follows": (raws(two_terms), "after"),
        "that does not verify": ([wanted[0].raw, bytes(flipped)], "within"),
        "that is cut short": ([wanted[0].raw, wanted[1].raw[:-1]], "within"),
        "that is no record": ([b"junk"], "within"),
    }


MISMATCHED_CHUNKS = mismatched_chunks()


@pytest.mark.parametrize("name", MISMATCHED_CHUNKS)
def test_mismatched_records_are_rejected_without_changes(name: str) -> None:
    """Safety: Only records that chain to both sides of the gap can be the lost ones."""
    pieces, side = MISMATCHED_CHUNKS[name]
    disk = disk_with_gaps(2, 3)
    log = open_damaged(disk)
    (gap,) = log.gaps
    before = disk.contents()
    feeder = RepairSource(log)
    for piece in pieces[:-1]:
        assert not feeder.supply(piece)
    with pytest.raises(DoesNotFit) as caught:
        feeder.supply(pieces[-1])
    assert caught.value.side == side
    assert log.gaps == [gap]
    assert without_temporary(disk) == before
    assert RepairSource(log).supply(b"".join(raws(RECORDS[2:4])))
    assert segments_of(disk) == segments_of(LOG)


def test_last_repaired_record_must_chain_to_its_successor() -> None:
    """Matching seqs, size and predecessor do not prove that a record is the missing one."""
    disk = disk_with_gaps(11 - 1)
    log = open_damaged(disk)
    other = chain(1, after=RECORDS[9], value=b"w")[0]
    assert other.size == RECORDS[10].size
    with pytest.raises(DoesNotFit) as caught:
        RepairSource(log).supply(other.raw)
    assert caught.value.side == "after"


def test_repaired_record_must_not_cross_a_segment_boundary() -> None:
    """Even the correct record is rejected, because it would not match the segment's file name."""
    disk = copy_of_log()
    disk.put(DIRECTORY / segment_name(14), b"\0" + bytes(disk.file(SECOND).data)[1:])
    disk.remove(SECOND)
    log = open_damaged(disk)
    (gap,) = log.gaps
    assert (gap.first_seq, gap.last_seq) == (13, 14)
    before = disk.contents()
    with pytest.raises(DoesNotFit, match="crosses the segment boundary") as caught:
        fill(log)
    assert caught.value.side == "after"
    assert disk.contents() == before


def test_records_beyond_the_gap_are_ignored() -> None:
    disk = disk_with_gaps(2)
    log = open_damaged(disk)
    assert RepairSource(log).supply(b"".join(raws(RECORDS[2:])))
    assert segments_of(disk) == segments_of(LOG)


def test_repair_accepts_records_in_chunks_of_any_size() -> None:
    for cuts in range(1 << 4):
        disk = copy_of_log()
        disk.remove(SECOND)
        log = open_damaged(disk)
        pieces: list[list[Record]] = [[]]
        for number, record in enumerate(missing(log.gaps[0])):
            pieces[-1].append(record)
            if cuts >> number & 1:
                pieces.append([])
        feeder = RepairSource(log)
        done = [feeder.supply(b"".join(raws(piece))) for piece in pieces if piece]
        assert done == [False] * (len(done) - 1) + [True]
        assert segments_of(disk) == segments_of(LOG)
        assert not log.gaps


def test_first_record_of_a_gap_restarts_its_repair() -> None:
    """Earlier chunks may have come from a diverged member, even though they chained to the start of the gap."""
    disk = copy_of_log()
    disk.remove(FIRST)
    log = open_damaged(disk)
    diverged = chain(3, value=b"another history")
    for records in (RECORDS[:3], diverged[:2], diverged, RECORDS[:1], RECORDS[:5]):
        feeder = RepairSource(log)
        for record in records:
            assert not feeder.supply(record.raw)
    assert feeder.supply(RECORDS[5].raw)
    assert segments_of(disk) == segments_of(LOG)


def test_partial_repair_starts_over_after_a_restart() -> None:
    disk = copy_of_log()
    disk.remove(FIRST)
    log = open_damaged(disk)
    assert not RepairSource(log).supply(RECORDS[0].raw)
    log.close()
    assert without_temporary(disk) == disk.contents()
    repair_gaps(disk)
    assert segments_of(disk) == segments_of(LOG)


@pytest.mark.parametrize("segment_bytes", [1, 150, 400, 1 << 20])
def test_large_gap_is_split_into_segments_of_the_configured_size(segment_bytes: int) -> None:
    disk = copy_of_log()
    disk.remove(FIRST)
    disk.remove(SECOND)
    log = open_damaged(disk, segment_bytes)
    fill(log)
    log.close()
    sizes = [len(data) for data in segments_of(disk).values()][:-1]
    assert all(size <= max(segment_bytes, 130) for size in sizes)
    assert len(sizes) == {1: 11, 150: 11, 400: 2, 1 << 20: 1}[segment_bytes]
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).findings == []
    assert raws(seen) == raws(RECORDS)


def test_logs_with_different_gaps_repair_each_other() -> None:
    a, b = open_damaged(disk_with_gaps(1, 8)), open_damaged(disk_with_gaps(2, 3, 7))
    for log, other in ((a, b), (b, a), (a, b), (b, a), (a, b), (b, a)):
        while log.gaps:
            feeder = RepairSource(log)
            while True:
                data, _ = other.read(feeder.at.seq, feeder.at.checksum, 1)
                if not data or feeder.supply(data):
                    break
            if not data:
                break
    assert (a.gaps, b.gaps) == ([], [])


@pytest.mark.parametrize("name", ["a record", "two segments"])
@pytest.mark.parametrize("model", MODELS)
def test_repaired_gap_is_durable(name: str, model: str) -> None:
    """Safety: The node votes again after the repair."""
    disk = disk_with_gaps(2)
    if name == "two segments":
        disk.put(FIRST, b"garbage")
        disk.remove(SECOND)
    log = open_damaged(disk)
    fill(log)
    after = disk.after_crash(model)
    assert segments_of(after) == segments_of(LOG)
    seen: list[Record] = []
    assert open_memory(after, seen=seen).findings == []
    assert raws(seen) == raws(RECORDS)


def test_repaired_segment_is_verified_on_disk_before_the_rename() -> None:
    disk = disk_with_gaps(2)
    log = open_damaged(disk)
    begun = len(disk.calls)
    fill(log)
    temporary = FIRST.name + ".tmp"
    steps = [call for call in disk.calls[begun:] if call[0] != "pwrite"]
    assert steps == [
        ("create", temporary),
        ("fsync", temporary),
        ("drop_cache", temporary),
        ("rename", f"{temporary} {FIRST.name}"),
        ("fsync_dir", DIRECTORY.name),
    ]


# Serving records to peers


def test_damaged_log_serves_only_intact_records() -> None:
    log = open_damaged(disk_with_gaps(2, 6))
    expected = {0: RECORDS[:2], 1: RECORDS[1:2], 3: RECORDS[3:6], 5: RECORDS[5:6], 7: RECORDS[7:11], 11: RECORDS[11:]}
    for number, wanted in expected.items():
        after = RECORDS[number - 1] if number else None
        seq, checksum = (after.last_seq, after.checksum) if after else (0, 0)
        assert log.read(seq, checksum, 1 << 20) == (b"".join(raws(wanted)), wanted[-1].last_seq)
        assert log.read(seq, checksum, 1) == (wanted[0].raw, wanted[0].last_seq)
        assert log.read(seq, checksum + 1, 1) == (b"", seq)
    for number in (2, 6, 12):  # The next record is corrupt or does not exist.
        after = RECORDS[number - 1]
        assert log.read(after.last_seq, after.checksum, 1 << 20) == (b"", after.last_seq)
    assert log.read(1, 0, 100) == (b"", 1)  # No record ends at seq 1.
    assert log.read(99, 0, 100) == (b"", 99)


def test_reading_after_a_gap_requires_the_checksum_of_the_lost_record() -> None:
    log = open_damaged(disk_with_gaps(2))
    assert log.read(RECORDS[2].last_seq, RECORDS[2].checksum, 1)[0] == RECORDS[3].raw
    assert log.read(RECORDS[2].last_seq, RECORDS[2].checksum ^ 1, 1)[0] == b""


def test_checksums_are_known_only_for_intact_records() -> None:
    log = open_damaged(disk_with_gaps(2, 6))
    assert log.checksum_at(0) == 0
    for number, record in enumerate(RECORDS):
        assert log.checksum_at(record.last_seq) == (None if number in (2, 6) else record.checksum)
        assert log.checksum_at(record.first_seq) is None
    assert log.checksum_at(99) is None


def test_repaired_records_are_served() -> None:
    log = open_damaged(disk_with_gaps(2))
    fill(log)
    assert log.read(0, 0, 1 << 20)[0] == b"".join(raws(RECORDS[:6]))
    assert log.checksum_at(RECORDS[2].last_seq) == RECORDS[2].checksum


def test_records_that_became_unreadable_are_not_served() -> None:
    disk = disk_with_gaps(2)
    log = open_damaged(disk)
    disk.file(FIRST).unreadable = {70}
    assert log.read(0, 0, 1) == (b"", 0)
    disk.remove(SECOND)
    assert log.read(RECORDS[7].last_seq, RECORDS[7].checksum, 1) == (b"", RECORDS[7].last_seq)


def test_read_is_retried_when_repair_replaces_its_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    """The offsets from the first attempt refer to the old file."""
    disk = copy_of_log()
    data = bytes(disk.file(FIRST).data)
    at = data.index(RECORDS[1].raw)
    disk.put(FIRST, data[:at] + b"junk" + data[at + RECORDS[1].size :])
    log = open_damaged(disk)
    read_piece = damaged_module.read_piece

    def swap_first(*place: Any) -> bytes:
        if log.gaps:
            fill(log)
        return read_piece(*place)

    monkeypatch.setattr(damaged_module, "read_piece", swap_first)
    assert log.read(RECORDS[2].last_seq, RECORDS[2].checksum, 1)[0] == RECORDS[3].raw


@pytest.mark.system
def test_concurrent_reads_during_repair_return_only_intact_records(tmp_path: Path) -> None:
    """This test uses real files and reader threads."""
    directory = tmp_path / "A"
    options = LogOptions(segment_bytes=20_000)
    log = open_log(directory, options=options, **OWNER).log  # type: ignore[arg-type]
    log.save_hard_state(1, None)
    records = chain(300, value=b"v" * 200)
    for record in records:
        log.append([record])
    log.close()
    for path in sorted(directory.glob("*.log")):
        data = bytearray(path.read_bytes())
        for at in range(500, len(data), 3000):
            data[at] ^= 1
        path.write_bytes(data)
    damaged = DamagedLog.open(directory, options=options, **OWNER)  # type: ignore[arg-type]
    assert len(damaged.gaps) > 20
    by_start = {record.first_seq: record for record in records}
    wrong: list[str] = []
    is_over = threading.Event()

    def read() -> None:
        rng = random.Random(1)
        while not is_over.is_set():
            record = rng.choice(records)
            data, last_seq = damaged.read(record.first_seq - 1, record.prev_checksum, 5000)
            expected = b""
            at = record.first_seq
            while at <= last_seq:
                expected += by_start[at].raw
                at = by_start[at].last_seq + 1
            if data != expected:
                wrong.append(f"after {record.first_seq - 1}")

    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    while damaged.gaps:
        fill(damaged, records)
    is_over.set()
    for reader in readers:
        reader.join()
    damaged.close()
    assert wrong == []
    seen: list[Record] = []
    open_log(directory, options=options, on_record=seen.append, **OWNER).log.close()  # type: ignore[arg-type]
    assert raws(seen) == raws(records)


# Disk errors


def test_repair_on_a_full_disk_changes_nothing_and_can_be_retried() -> None:
    for room in range(0, 900, 7):
        disk = copy_of_log()
        disk.remove(FIRST)
        disk.remove(SECOND)
        log = open_damaged(disk)
        before = disk.contents()
        disk.capacity = disk.bytes_used + room
        try:
            fill(log)
        except NoSpaceError:
            assert disk.contents() == before, f"room for {room} bytes"
            disk.capacity = None
            fill(log)
        assert segments_of(disk) == segments_of(LOG), f"room for {room} bytes"
        assert log.gaps == []


def test_repair_can_be_retried_when_a_rename_runs_out_of_space() -> None:
    def prepare() -> tuple[MemoryDisk, DamagedLog]:
        disk = copy_of_log()
        for path in (FIRST, SECOND):
            disk.put(path, b"garbage")
        return disk, open_damaged(disk)

    disk, log = prepare()
    begun = len(disk.calls)
    fill(log)
    renames = [number for number, call in enumerate(disk.calls) if number >= begun and call[0] == "rename"]
    assert len(renames) == 4
    for number in renames:
        disk, log = prepare()
        disk.fail_at = {number: OSError(errno.ENOSPC, "No space left on device")}
        with pytest.raises(NoSpaceError):
            fill(log)
        while log.gaps:
            fill(log)
        log.close()
        assert segments_of(disk) == segments_of(LOG)


@pytest.mark.parametrize("error", [errno.EIO, errno.EROFS])
def test_other_disk_errors_during_repair_are_fatal(error: int) -> None:
    disk = disk_with_gaps(2)
    log = open_damaged(disk)
    begun = len(disk.calls)
    fill(log)
    calls = len(disk.calls)
    for number in range(begun, calls):
        disk = disk_with_gaps(2)
        log = open_damaged(disk)
        disk.fail_at = {number: OSError(error, "injected error")}
        with pytest.raises(DiskError, match="injected error"):
            fill(log)
        with pytest.raises(DiskError, match="injected error"):
            log.repair([RECORDS[2]], is_first=True)
        with pytest.raises(DiskError, match="injected error"):
            log.truncate_at_gap("never committed")
        log.close()
        disk.fail_at = {}
        if survey_log(disk).gaps:
            repair_gaps(disk)
        assert segments_of(disk) == segments_of(LOG)


def test_repaired_segment_that_fails_verification_is_not_installed() -> None:
    class ZeroingDisk(MemoryDisk):
        def pread(self, fd: int, count: int, offset: int) -> bytes:
            data = super().pread(fd, count, offset)
            return bytes(len(data)) if self._open[fd][0].suffix == ".tmp" else data

    disk = ZeroingDisk()
    made = disk_with_gaps(2)
    disk.cached, disk.synced = made.cached, made.synced
    before = segments_of(disk)
    log = open_damaged(disk)
    with pytest.raises(DiskError, match="was corrupt when read back"):
        fill(log)
    assert segments_of(disk) == before


def test_other_unreadable_ranges_of_a_repaired_segment_remain_gaps() -> None:
    """Rewriting a segment must not make its other corrupt records look valid."""
    records = chain(40, value=b"v" * 2000)
    disk = make_log(records, segment_bytes=1 << 20)
    path = DIRECTORY / segment_name(1)
    data = bytes(disk.file(path).data)
    at = data.index(records[2].raw) + 100
    disk.put(path, data[:at] + b"\0" + data[at + 1 :])
    disk.file(path).unreadable = {data.index(records[20].raw) + 500}
    log = open_damaged(disk, 1 << 20)
    gaps = [(gap.first_seq, gap.last_seq) for gap in log.gaps]
    fill(log, records)
    assert [(gap.first_seq, gap.last_seq) for gap in log.gaps] == gaps[1:]
    log.close()
    assert not disk.file(path).unreadable
    repair_gaps(disk, records)
    seen: list[Record] = []
    open_memory(disk, seen=seen)
    assert raws(seen) == raws(records)


# Truncating at a gap


def test_truncating_at_a_gap_makes_the_node_a_non_voter() -> None:
    disk = disk_with_gaps(2, 8)
    log = open_damaged(disk)
    assert not log.repair([], is_first=True)
    cut = log.truncate_at_gap("B leads and does not have it")
    assert (cut.first_seq, cut.path) == (5, FIRST)
    assert (log.gaps, log.last_seq, log.identity) == ([], 4, identity_of(disk))
    assert (log.identity.may_vote, log.identity.set_aside) == (False, "B leads and does not have it")
    assert log.read(0, 0, 1 << 20)[0] == b"".join(raws(RECORDS[:2]))
    assert not any(name.endswith(".tmp") for name in disk.listdir(DIRECTORY))
    log.close()
    recovered = open_memory(disk)
    assert (recovered.last_seq, recovered.findings) == (4, [])


def test_truncating_at_a_gap_recreates_a_missing_identity_file() -> None:
    disk = disk_with_gaps(2)
    disk.remove(DIRECTORY / "identity")
    log = open_damaged(disk)
    log.truncate_at_gap("never committed")
    assert identity_of(disk) == log.identity
    assert not log.identity.may_vote


def test_memory_is_bounded_while_a_large_segment_is_filled(tmp_path: Path) -> None:
    """A segment of 24 MiB arrives in pieces of 1 MiB."""
    directory = tmp_path / "A"
    options = LogOptions(segment_bytes=24 << 20)
    log = open_log(directory, options=options, **OWNER).log  # type: ignore[arg-type]
    log.save_hard_state(1, None)
    records = chain(60, value=random.Random(5).randbytes(250_000))
    log.append(records[:30])
    log.append(records[30:])
    log.close()
    first, *rest = sorted(directory.glob("*.log"))
    assert first.stat().st_size > 12 << 20
    kept = first.read_bytes()
    first.unlink()
    damaged = DamagedLog.open(directory, options=options, **OWNER)  # type: ignore[arg-type]
    (gap,) = damaged.gaps
    tracemalloc.start()
    feeder = RepairSource(damaged)
    for record in missing(gap, records):
        feeder.supply(record.raw)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert damaged.gaps == []
    assert first.read_bytes() == kept
    assert rest
    assert peak < 16 << 20
