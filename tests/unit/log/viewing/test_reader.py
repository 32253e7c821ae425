"""Tests the read-only log reader: it returns valid records, reports corruption and tolerates concurrent writes."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from kvnode.log.errors import LogError
from kvnode.log.files import RealFiles
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import Record, SegmentHeader, decode_header, encode_header, frame
from kvnode.log.recovery import open_log
from kvnode.log.repair.survey import survey
from kvnode.log.viewing.listing import SegmentFile, list_log, read_mark
from kvnode.log.viewing.reader import Fault, Found, Item, Reader, Replaced, find_last_seq
from kvnode.log.wal import LogOptions, WriteAheadLog
from tests.support.forms import size
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, make_log, raws, segment_paths

RECORDS = chain(12)


def fill(directory: Path, records: list[Record], segment_bytes: int = 400) -> WriteAheadLog:
    log = open_log(
        directory,
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=LogOptions(segment_bytes=segment_bytes),
    ).log
    log.save_hard_state(2, None)
    for record in records:
        log.append([record])
    return log


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    fill(tmp_path / "A", RECORDS).close()
    return tmp_path / "A"


def items(path: Path, from_seq: int | None = None, to_seq: int | None = None) -> list[Item]:
    return list(Reader(list_log(path), from_seq, to_seq))


def found(given: list[Item]) -> list[bytes]:
    return [item.record.raw for item in given if isinstance(item, Found)]


def faults(given: list[Item]) -> list[Fault]:
    return [item for item in given if isinstance(item, Fault)]


def segments(path: Path) -> list[SegmentFile]:
    return list(list_log(path).segments)


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0xFF
    path.write_bytes(data)


def locations(given: list[Item]) -> dict[int, tuple[Path, int]]:
    """Map each record's first seq to its path and offset."""
    return {item.record.first_seq: (item.path, item.offset) for item in given if isinstance(item, Found)}


# Intact logs


def test_reading_a_live_log_modifies_no_file(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS)
    before = {path: path.stat().st_mtime_ns for path in (tmp_path / "A").rglob("*")}
    given = items(tmp_path / "A")
    assert found(given) == raws(RECORDS)
    assert len(given) == len(RECORDS)
    assert {path: path.stat().st_mtime_ns for path in (tmp_path / "A").rglob("*")} == before
    log.close()


@pytest.mark.parametrize("from_seq", [None, 0, 1, 2, 9, 10, 24, 25])
@pytest.mark.parametrize("to_seq", [None, 1, 8, 9, 24, 99])
def test_reader_returns_the_requested_seq_range(directory: Path, from_seq: int | None, to_seq: int | None) -> None:
    wanted = [
        record
        for record in RECORDS
        if record.last_seq >= (from_seq or 0) and (to_seq is None or record.first_seq <= to_seq)
    ]
    given = items(directory, from_seq, to_seq)
    assert found(given) == raws(wanted)
    assert faults(given) == []


def test_reader_reports_the_path_and_offset_of_each_record(directory: Path) -> None:
    given = items(directory)
    for item in given:
        assert isinstance(item, Found)
        assert item.path.read_bytes()[item.offset :].startswith(item.record.raw)
    assert len({item.path for item in given if isinstance(item, Found)}) == len(segments(directory)) >= 3


def test_single_segments_and_discarded_files_are_readable(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS)
    second = segments(tmp_path / "A")[1]
    assert found(items(second.path))[0] == RECORDS[second.first_seq // 2].raw
    cut = log.truncate(RECORDS[5].last_seq)
    log.close()
    assert cut is not None
    assert [raw for path in cut.copies for raw in found(items(path))] == raws(RECORDS[6:])


def test_growing_log_is_read_at_least_to_its_initial_end(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS[:7])
    reader = Reader(list_log(tmp_path / "A"))
    for record in RECORDS[7:]:
        log.append([record])
    given = found(list(reader))
    assert given[:7] == raws(RECORDS[:7])
    assert given == raws(RECORDS)[: len(given)]
    log.close()


def test_record_larger_than_a_chunk_is_readable(tmp_path: Path) -> None:
    records = chain(3, entries=1, value=bytes(9_000_000))
    fill(tmp_path / "A", records).close()
    assert found(items(tmp_path / "A")) == raws(records)


def test_reported_progress_adds_up_to_the_estimated_size(directory: Path) -> None:
    read: list[int] = []
    reader = Reader(list_log(directory), 20)
    last = [segment for segment in segments(directory) if segment.first_seq <= 20][-1]
    ahead = sum(segment.size for segment in segments(directory) if segment.first_seq >= last.first_seq)
    assert reader.bytes_to_read == ahead
    list(reader.read(read.append))
    assert sum(read) == ahead


def test_last_seq_comes_from_the_durable_marker_or_the_last_segment(directory: Path) -> None:
    assert find_last_seq(list_log(directory)) == 24
    (directory / "mark").unlink()
    assert find_last_seq(list_log(directory)) == 24
    assert find_last_seq(list_log(segments(directory)[0].path)) == segments(directory)[1].first_seq - 1


# Corruption is reported and skipped


def test_flipped_byte_loses_only_one_record(directory: Path) -> None:
    path, offset = locations(items(directory))[5]
    flip(path, offset + 30)
    given = items(directory)
    assert found(given) == raws(RECORDS[:2] + RECORDS[3:])
    assert given[2] == Fault(path, offset, RECORDS[2].size, "checksum mismatch", 5, 6)
    assert str(given[2]) == (f"{path} at offset {offset}: checksum mismatch; entries 5 to 6 cannot be read")


def test_reader_finds_the_next_record_after_a_corrupt_length(directory: Path) -> None:
    path, offset = locations(items(directory))[5]
    flip(path, offset + 8)
    given = items(directory)
    assert found(given) == raws(RECORDS[:2] + RECORDS[3:])
    (fault,) = faults(given)
    assert (fault.offset, fault.size, fault.first_seq, fault.last_seq) == (offset, RECORDS[2].size, 5, 6)


def test_reader_ignores_a_record_embedded_in_a_value(tmp_path: Path) -> None:
    copy = chain(1, after=RECORDS[1], value=b"not this one")[0]
    records = [*RECORDS[:2], *chain(1, after=RECORDS[1], value=b"v" * 50 + copy.raw + b"v" * 50)]
    records += chain(3, after=records[-1])
    fill(tmp_path / "A", records, 4000).close()
    path, offset = locations(items(tmp_path / "A"))[5]
    flip(path, offset + 40)
    assert found(items(tmp_path / "A")) == raws(records[:2] + records[3:])


def test_corruption_outside_the_range_is_not_reported(directory: Path) -> None:
    path, offset = locations(items(directory))[5]
    flip(path, offset + 30)
    for from_seq, to_seq in [(7, None), (7, 9), (None, 4)]:
        assert faults(items(directory, from_seq, to_seq)) == []
    for from_seq, to_seq in [(6, None), (6, 6), (None, 5), (1, 24)]:
        assert len(faults(items(directory, from_seq, to_seq))) == 1


def test_missing_segment_is_reported_with_its_seq_range(directory: Path) -> None:
    first, second, third, *_ = segments(directory)
    second.path.unlink()
    given = items(directory)
    assert faults(given) == [
        Fault(third.path, 0, 0, "the records before this segment are missing", second.first_seq, third.first_seq - 1)
    ]
    kept = [record for record in RECORDS if not second.first_seq <= record.first_seq < third.first_seq]
    assert found(given) == raws(kept)
    first.path.unlink()
    assert [(fault.first_seq, fault.last_seq) for fault in faults(items(directory))] == [(1, third.first_seq - 1)]


def test_durable_marker_reveals_a_missing_tail(directory: Path) -> None:
    *_, before, last = segments(directory)
    last.path.unlink()
    (fault,) = faults(items(directory))
    assert (fault.path, fault.offset, fault.size) == (before.path, before.size, 0)
    assert fault.reason == "the log ends here, but it was durable up to seq 24"
    assert (fault.first_seq, fault.last_seq, fault.is_torn) == (last.first_seq, 24, False)


def test_truncated_segment_is_reported(directory: Path) -> None:
    first, second, *_ = segments(directory)
    os.truncate(first.path, first.size - 1)
    (fault,) = faults(items(directory))
    assert (fault.path, fault.last_seq) == (first.path, second.first_seq - 1)
    assert fault.reason.startswith("truncated record")
    assert not fault.is_torn


def test_a_bad_header_hides_no_record(directory: Path) -> None:
    _, second, *_ = segments(directory)
    flip(second.path, 20)
    given = items(directory)
    assert found(given) == raws(RECORDS)
    (fault,) = faults(given)
    assert (fault.path, fault.offset, fault.first_seq) == (second.path, 0, None)
    assert fault.reason == "the segment header is corrupt: checksum mismatch"
    assert found(items(directory, second.first_seq)) == raws(RECORDS[second.first_seq // 2 :])


@pytest.mark.parametrize("position", [0, 1, -1])
def test_zeroed_segment_is_reported_with_its_seq_range(directory: Path, position: int) -> None:
    segment = segments(directory)[position]
    missing = {item.record.first_seq for item in items(segment.path) if isinstance(item, Found)}
    segment.path.write_bytes(bytes(segment.size))
    given = items(directory)
    assert found(given) == raws([record for record in RECORDS if record.first_seq not in missing])
    (fault,) = faults(given)
    assert (fault.path, fault.offset, fault.size, fault.is_torn) == (segment.path, 0, 0, False)
    assert (fault.first_seq, fault.last_seq) == (min(missing), max(missing) + 1)


def test_foreign_and_misnamed_segments_are_reported(directory: Path, tmp_path: Path) -> None:
    _, second, third, *_ = segments(directory)
    data = second.path.read_bytes()
    header = encode_header(SegmentHeader(cluster_id(MEMBERS), "B", second.first_seq, 0, 0))
    second.path.write_bytes(header + data[100:])
    size = len(header + data[100:])
    assert faults(items(directory)) == [
        Fault(second.path, 0, size, "the segment belongs to node B"),
        Fault(third.path, 0, 0, "the records before this segment are missing", second.first_seq, third.first_seq - 1),
    ]
    second.path.write_bytes(third.path.read_bytes())
    assert faults(items(directory))[0].reason == (
        f"the segment header has first seq {third.first_seq}, but the file name has {second.first_seq}"
    )


def test_header_that_does_not_chain_is_reported(directory: Path) -> None:
    _, second, *_ = segments(directory)
    data = second.path.read_bytes()
    old, size = decode_header(data)
    header = encode_header(replace(old, prev_checksum=old.prev_checksum ^ 1))
    second.path.write_bytes(header + data[size:])
    reasons = [fault.reason for fault in faults(items(directory))]
    assert reasons[0] == "the segment does not chain to the previous segment"
    assert "checksum chain mismatch: the record follows" in reasons[1]
    assert found(items(directory)) == raws(RECORDS)


def test_a_single_file_with_a_bad_header_shows_its_records(directory: Path) -> None:
    _, second, third, *_ = segments(directory)
    flip(second.path, 20)
    given = items(second.path)
    assert found(given) == raws(RECORDS[second.first_seq // 2 : third.first_seq // 2])
    assert [(fault.offset, fault.first_seq) for fault in faults(given)] == [(0, None)]


def test_listing_tolerates_concurrently_deleted_segments(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS)

    class TruncatingFiles(RealFiles):
        looks = 0

        def listdir(self, path: Path) -> list[str]:
            names = super().listdir(path)
            self.looks += 1
            if self.looks == 1:
                log.truncate(4)
            return names

    listing = list_log(tmp_path / "A", TruncatingFiles())
    assert [segment.path for segment in listing.segments] == [segment.path for segment in segments(tmp_path / "A")]
    assert len(listing.segments) == 1
    log.close()


def test_later_record_in_an_earlier_segment_hides_no_records(directory: Path) -> None:
    first, *_ = segments(directory)
    first.path.write_bytes(first.path.read_bytes() + RECORDS[9].raw)
    given = items(directory)
    assert found(given) == raws(RECORDS)
    assert [(fault.offset, fault.size) for fault in faults(given)] == [(first.size, RECORDS[9].size)]


def test_corruption_of_unknown_extent_covers_all_later_seqs(directory: Path) -> None:
    (directory / "mark").unlink()
    path = segments(directory)[-1].path
    path.write_bytes(path.read_bytes() + frame(b"\x90")[0])
    for from_seq in (None, 99):
        (fault,) = faults(items(directory, from_seq))
        assert (fault.first_seq, fault.last_seq, fault.is_torn) == (25, None, False)
    assert faults(items(directory, to_seq=24)) == []


def test_misplaced_valid_record_is_reported(directory: Path) -> None:
    path = segments(directory)[-1].path
    size = path.stat().st_size
    path.write_bytes(path.read_bytes() + RECORDS[0].raw)
    given = items(directory)
    assert found(given) == raws(RECORDS)
    assert faults(given) == [Fault(path, size, RECORDS[0].size, "the record starts at seq 1, expected 25")]


def test_duplicate_records_do_not_hide_later_ones(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS, 4000).close()
    path, offset = locations(items(tmp_path / "A"))[9]
    data = path.read_bytes()
    twice = RECORDS[2].raw + RECORDS[3].raw
    path.write_bytes(data[:offset] + twice + data[offset:])
    given = items(tmp_path / "A")
    assert found(given) == raws(RECORDS)
    assert faults(given) == [Fault(path, offset, len(twice), "the record starts at seq 5, expected 9")]


def test_record_from_a_diverged_log_is_reported_as_a_chain_mismatch(tmp_path: Path) -> None:
    other = chain(1, after=RECORDS[1], term=2, value=b"w")[0]
    assert other.size == RECORDS[2].size
    fill(tmp_path / "A", RECORDS, 4000).close()
    path, offset = locations(items(tmp_path / "A"))[5]
    data = path.read_bytes()
    path.write_bytes(data[:offset] + other.raw + data[offset + other.size :])
    given = items(tmp_path / "A")
    assert [type(item) for item in given[1:6]] == [Found, Found, Fault, Found, Found]
    assert "checksum chain mismatch: the record follows" in faults(given)[0].reason
    assert len(faults(given)) == 1 or faults(given)[1].offset == offset + other.size


def corrupt_randomly(disk: MemoryDisk, random: Random) -> None:
    """Apply one random corruption."""
    path = random.choice(segment_paths(disk))
    data = bytes(disk.file(path).data)
    at = random.randrange(len(data) + 1)
    record = random.choice(RECORDS).raw
    match random.randrange(8):
        case 0:
            disk.put(path, data[:at] + bytes([random.randrange(256)]) + data[at + 1 :])
        case 1:
            disk.put(path, data[:at])
        case 2 if len(segment_paths(disk)) > 1:
            disk.remove(path)
        case 3:
            disk.put(path, data + random.choice([bytes(50), random.randbytes(30), record]))
        case 4:
            disk.put(path, bytes(disk.file(random.choice(segment_paths(disk))).data))
        case 5:
            disk.put(path, data[:at] + record + data[at:])
        case 6:
            disk.put(path, data[:at] + data[random.randrange(at, len(data) + 1) :])
        case _:
            disk.put(path, data[:at] + random.randbytes(random.randrange(60)) + data[at:])


@pytest.mark.parametrize("seeds", range(size(8, 8, long=40)))
def test_random_corruption_yields_only_valid_records_and_reports_every_loss(seeds: int) -> None:
    base = make_log(RECORDS)
    for seed in range(25 * seeds, 25 * seeds + 25):
        disk = base.copy()
        random = Random(seed)
        for _ in range(random.randrange(1, 7)):
            corrupt_randomly(disk, random)
        try:
            given = list(Reader(list_log(DIRECTORY, disk), files=disk))
        except LogError:
            continue
        seqs = [item.record.first_seq for item in given if isinstance(item, Found)]
        assert seqs == sorted(set(seqs)), f"seed {seed}: out of order"
        assert set(found(given)) <= set(raws(RECORDS)), f"seed {seed}: a wrong record"
        reported = {
            seq
            for fault in faults(given)
            if fault.first_seq is not None
            for seq in range(fault.first_seq, (fault.last_seq or 24) + 1)
        }
        missing = {
            seq for record in RECORDS if record.raw not in found(given) for seq in (record.first_seq, record.last_seq)
        }
        assert missing == reported & set(range(1, 25)), f"seed {seed}: the reported and the missing seqs differ"


@pytest.mark.parametrize("seed", range(60))
def test_reader_and_recovery_agree_on_a_single_corrupt_range(seed: int) -> None:
    """The survey chooses records after reading everything, whereas the reader chooses them while it streams."""
    disk = make_log(RECORDS)
    random = Random(seed)
    path = random.choice(segment_paths(disk))
    data = bytes(disk.file(path).data)
    at = random.randrange(len(data))
    disk.put(path, data[:at] + random.randbytes(min(random.randrange(1, 80), len(data) - at)) + data[at:][80:])
    given = list(Reader(list_log(DIRECTORY, disk), files=disk))
    found_survey = survey(DIRECTORY, files=disk)
    kept = [seq for run in found_survey.layout.kept for seq in run.last_seqs]
    assert kept == [item.record.last_seq for item in given if isinstance(item, Found)]
    damaged = [fault for fault in faults(given) if not fault.is_torn]
    gaps = [(gap.path, gap.offset) for gap in found_survey.gaps]
    tail = found_survey.tail_damage
    assert gaps + ([(tail.path, tail.offset)] if tail else []) == [(fault.path, fault.offset) for fault in damaged]


def test_unreadable_page_loses_only_its_records(tmp_path: Path) -> None:
    records = chain(12, entries=1, value=bytes(2000))
    fill(tmp_path / "A", records, 100_000).close()
    path, offset = locations(items(tmp_path / "A"))[6]

    class BadDisk(RealFiles):
        def pread(self, fd: int, count: int, at: int) -> bytes:
            if os.path.samestat(os.fstat(fd), path.stat()) and at <= offset < at + count:
                raise OSError(5, "Input/output error")
            return super().pread(fd, count, at)

    given = list(Reader(list_log(tmp_path / "A"), files=BadDisk()))
    (fault,) = faults(given)
    assert fault.reason == "the disk reports a read error (Input/output error)"
    bad_page = range(offset - offset % 4096, offset - offset % 4096 + 4096)
    kept = [item.record for item in given if isinstance(item, Found)]
    assert fault.first_seq == kept[fault.first_seq - 2].last_seq + 1
    assert len(kept) == 12 - (fault.last_seq - fault.first_seq + 1)
    assert all(at + 2000 < bad_page.start or at >= bad_page.stop for _, at in locations(given).values())
    assert fault.last_seq - fault.first_seq < 4, "records on readable pages are returned"


# Torn tails


@pytest.mark.parametrize("junk", [b"\x92", RECORDS[0].raw[:-1], bytes(100) + b"\1", b"\xffjunk"])
def test_torn_tail_is_not_reported_as_corruption(directory: Path, junk: bytes) -> None:
    path = segments(directory)[-1].path
    size = path.stat().st_size
    path.write_bytes(path.read_bytes() + junk)
    given = items(directory)
    assert found(given) == raws(RECORDS)
    (fault,) = faults(given)
    assert (fault.path, fault.offset, fault.size, fault.is_torn) == (path, size, len(junk), True)
    assert fault.first_seq is None


@pytest.mark.parametrize("mark", [None, RecordEnd(18, 1, 0)])
def test_only_the_last_record_can_count_as_torn(directory: Path, mark: RecordEnd | None) -> None:
    path, offset = locations(items(directory))[21]
    last = locations(items(directory))[23]
    (directory / "mark").write_bytes(b"" if mark is None else encode_mark(mark))
    flip(path, offset + 30)
    (fault,) = faults(items(directory))
    assert not fault.is_torn, "a later valid record shows that it was committed"
    flip(*last)
    assert faults(items(directory))[-1].is_torn


# Concurrent changes


class InterruptedFiles(RealFiles):
    """Real files that call `op` before read number `reads`."""

    def __init__(self, reads: int, op: object) -> None:
        self.reads = reads
        self.op = op

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        self.reads -= 1
        if self.reads == 0:
            assert callable(self.op)
            self.op()
        return super().pread(fd, count, offset)


@pytest.mark.parametrize("reads", range(1, 16))
@pytest.mark.parametrize("kept", [0, 1, 4, 9])
@pytest.mark.parametrize("is_rewritten", [True, False])
def test_concurrent_truncation_is_not_reported_as_corruption(
    tmp_path: Path, reads: int, kept: int, is_rewritten: bool
) -> None:
    log = fill(tmp_path / "A", RECORDS)
    after = RECORDS[kept - 1] if kept else None
    replacement = chain(12 - kept, term=2, after=after, value=b"longer than before")

    def cut() -> None:
        log.truncate(after.last_seq if after else 0)
        for record in replacement if is_rewritten else []:
            log.append([record])

    given = list(Reader(list_log(tmp_path / "A"), files=InterruptedFiles(reads, cut)))
    log.close()
    assert faults(given) == []
    log_now: list[bytes] = []
    for item in given:
        if isinstance(item, Found):
            log_now.append(item.record.raw)
        elif isinstance(item, Replaced):
            del log_now[item.after_seq // 2 :]
    old, new = raws(RECORDS), raws(RECORDS[:kept] + (replacement if is_rewritten else []))
    assert log_now == new or log_now == old[: len(log_now)], "the result must not mix the old and the new log"


def test_concurrent_repair_is_not_reported_as_corruption(directory: Path) -> None:
    path, offset = locations(items(directory))[5]
    good = path.read_bytes()
    flip(path, offset + 30)

    def repair() -> None:
        path.with_name("repaired.tmp").write_bytes(good)
        path.with_name("repaired.tmp").rename(path)

    for reads in range(1, 5):  # These reads come before the file is reopened for the second check.
        given = list(Reader(list_log(directory), files=InterruptedFiles(reads, repair)))
        assert found(given) == raws(RECORDS)
        assert faults(given) == []
        flip(path, offset + 30)


def test_corrupt_ranges_cause_a_bounded_number_of_reads(directory: Path) -> None:
    for first_seq in (3, 9, 15, 21):
        path, offset = locations(items(directory))[first_seq]
        flip(path, offset + 30)
    counting = InterruptedFiles(0, None)
    given = list(Reader(list_log(directory), files=counting))
    assert len(faults(given)) == 4
    assert -counting.reads < 100


# Following a growing log


def test_following_returns_new_records_up_to_the_durable_marker(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS[:3])
    reader = Reader(list_log(tmp_path / "A"))
    assert found(list(reader)) == raws(RECORDS[:3])
    for position in range(3, 12):
        log.append([RECORDS[position]])
        mark = read_mark(tmp_path / "A")
        assert mark is not None
        assert found(list(reader.read_on(mark))) == [RECORDS[position].raw]
        assert list(reader.read_on(mark)) == []
    log.close()


def test_following_opens_no_earlier_segment(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS[:9])
    opened: list[Path] = []

    class Watched(RealFiles):
        def open_read(self, path: Path) -> int:
            opened.append(path)
            return super().open_read(path)

    reader = Reader(list_log(tmp_path / "A"), files=Watched())
    list(reader)
    last = segments(tmp_path / "A")[-1].path
    opened.clear()
    log.append([RECORDS[9]])
    assert len(list(reader.read_on(RecordEnd(20, 1, RECORDS[9].checksum)))) == 1
    assert {path for path in opened if path.suffix == ".log"} == {last}
    log.close()


def test_following_detects_a_truncation_even_after_new_appends(tmp_path: Path) -> None:
    log = fill(tmp_path / "A", RECORDS)
    reader = Reader(list_log(tmp_path / "A"))
    list(reader)
    log.truncate(10)
    assert list(reader.read_on(RecordEnd(10, 1, RECORDS[4].checksum))) == [Replaced(10)]
    replacement = chain(9, term=2, after=RECORDS[4])
    for record in replacement:
        log.append([record])
    assert found(list(reader.read_on(RecordEnd(28, 2, replacement[-1].checksum)))) == raws(replacement)
    log.truncate(12)
    again = chain(2, term=2, after=replacement[0], value=b"w")
    log.append(again)
    given = list(reader.read_on(RecordEnd(16, 2, again[-1].checksum)))
    assert given[0] == Replaced(12)
    assert found(given) == raws(again)
    log.truncate(0)
    assert list(reader.read_on(RecordEnd())) == [Replaced(0)]
    assert list(reader.read_on(RecordEnd())) == []
    new = chain(3, term=2, value=b"new")
    log.append(new)
    assert found(list(reader.read_on(RecordEnd(6, 2, new[-1].checksum)))) == raws(new)
    log.close()


def test_following_restarts_after_a_truncation_beyond_its_tracked_positions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.log.viewing.reader.PLACES_MAX", 4)
    log = fill(tmp_path / "A", RECORDS)
    reader = Reader(list_log(tmp_path / "A"))
    list(reader)
    log.truncate(6)
    replacement = chain(10, term=2, after=RECORDS[2])
    log.append(replacement)
    given = list(reader.read_on(RecordEnd(26, 2, replacement[-1].checksum)))
    assert given[0] == Replaced(0)
    assert found(given) == raws(RECORDS[:3] + replacement)
    log.close()


def test_a_large_record_is_found_in_a_file_whose_header_is_damaged(tmp_path: Path) -> None:
    fill(tmp_path / "A", chain(1, entries=1, value=Random(1).randbytes(2_000_000)), segment_bytes=4_000_000).close()
    damaged = tmp_path / "damaged"
    data = bytearray(segments(tmp_path / "A")[0].path.read_bytes())
    data[0] ^= 1
    damaged.write_bytes(data)
    assert [segment.first_seq for segment in segments(damaged)] == [1]


# Paths that are not logs


@pytest.mark.parametrize("data", [b"", b"*3\r\n$3\r\nSET\r\n", bytes(5000), b"\x92\xce" * 50, encode_mark(RecordEnd())])
def test_file_that_is_not_a_log_is_rejected(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "file"
    path.write_bytes(data)
    with pytest.raises(LogError, match=f"{path} is not a kvnode log: "):
        list_log(path)


def test_directory_without_a_log_is_rejected_with_the_reason(directory: Path, tmp_path: Path) -> None:
    def reason(path: Path) -> str:
        with pytest.raises(LogError) as error:
            Reader(list_log(path))
        return str(error.value).removeprefix(f"{path} ")

    (tmp_path / "empty").mkdir()
    assert reason(tmp_path / "empty") == "is not a kvnode data directory: it is empty."
    assert reason(tmp_path) == (
        f"is not a kvnode data directory: specify one of the data directories inside it: {directory}."
    )
    (tmp_path / "home").mkdir()
    (tmp_path / "home" / "notes.txt").write_text("")
    assert reason(tmp_path / "home").endswith("it contains no log segments.")
    for segment in segments(directory):
        segment.path.unlink()
    assert reason(directory).endswith("all log segments are missing.")
    (tmp_path / "zeros").mkdir()
    (tmp_path / "zeros" / f"{1:020d}.log").write_bytes(bytes(1000))
    assert reason(tmp_path / "zeros").endswith("the identity file and all segment headers are corrupt or missing.")


def test_missing_paths_and_special_files_are_rejected(tmp_path: Path, directory: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(LogError, match="it is neither a file nor a directory"):
        list_log(tmp_path / "fifo")
    with pytest.raises(LogError, match="no such file or directory"):
        list_log(tmp_path / "nothing")
    with pytest.raises(LogError, match="File name too long"):
        list_log(tmp_path / ("x" * 5000))
    (tmp_path / "link").symlink_to(directory)
    assert found(items(tmp_path / "link")) == raws(RECORDS)
    segment = segments(directory)[1].path
    segment.unlink()
    segment.symlink_to(segments(directory)[0].path)
    with pytest.raises(LogError, match="not a regular file"):
        list_log(directory)


@pytest.mark.system
def test_documented_example_program_reads_a_log(directory: Path) -> None:
    text = (Path(__file__).parents[4] / "docs/reference/LOG_FORMAT.md").read_text()
    program = text.split("```python\n")[1].split("```")[0]
    command = [sys.executable, "-c", program, *map(str, sorted(directory.glob("*.log")))]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert lines == [f"{seq} 1 SET b'key {seq}' b'v'" for seq in range(1, 25)]
