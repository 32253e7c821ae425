"""Tests scrubbing an open WAL, rewriting its corrupt ranges, and demoting the node to a non-voter."""

from __future__ import annotations

import errno
import threading
from contextlib import suppress
from pathlib import Path

import msgpack
import pytest

from kvnode.invariant import InvariantError
from kvnode.log.errors import DiskError, DoesNotFit
from kvnode.log.files import CHUNK_BYTES, PAGE_BYTES
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd
from kvnode.log.record import HEADER_BYTES, Record, SegmentHeader, encode_header, frame
from kvnode.log.recovery import open_log
from kvnode.log.repair.scrub import BadRange
from kvnode.log.wal import LogOptions, WriteAheadLog
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, open_memory, raws, segment_paths
from tests.support.log.open_logs import filled_log, read_all

COUNT = 20
STARTS = (0, 6, 11, 16)
"""The indexes of the records that start a segment."""


def expected(records: list[Record]) -> list[tuple[int, int]]:
    return [(record.last_seq, record.checksum) for record in records]


def joined(records: list[Record]) -> bytes:
    return b"".join(raws(records))


def locate(disk: MemoryDisk, record: Record) -> tuple[Path, int]:
    for path in segment_paths(disk):
        offset = bytes(disk.file(path).data).find(record.raw)
        if offset >= 0:
            return path, offset
    raise AssertionError(f"{record} is not on the disk")


def flip(disk: MemoryDisk, record: Record, at: int = 20) -> None:
    path, offset = locate(disk, record)
    disk.file(path).data[offset + at % record.size] ^= 0xFF


def segments_of(disk: MemoryDisk) -> dict[str, bytes]:
    return {path.name: bytes(disk.file(path).data) for path in segment_paths(disk)}


def seq_before(records: list[Record], position: int) -> int:
    return records[position - 1].last_seq if position else 0


def end_at(records: list[Record], seq: int) -> RecordEnd:
    """Return the position of the record that ends at `seq`."""
    return next((RecordEnd(seq, each.term, each.checksum) for each in records if each.last_seq == seq), RecordEnd(seq))


def scrub(log: WriteAheadLog, after_seq: int, records: list[Record], first: int = 0) -> tuple[list[BadRange], int]:
    """Scrub the log, expecting `records[first:]` after `after_seq`."""
    return log.scrub(after_seq, end_at(records, after_seq).checksum, expected(records[first:]))


def repair(log: WriteAheadLog, records: list[Record], after_seq: int, to_seq: int, data: bytes = b"") -> None:
    log.repair(end_at(records, after_seq), to_seq, data)


# Scrubbing


def test_scrub_finds_no_corruption_in_any_range_of_an_intact_log() -> None:
    disk, log, records = filled_log(COUNT)
    for first in range(COUNT):
        for last in range(first, COUNT + 1):
            bad, size = scrub(log, seq_before(records, first), records[:last], first)
            assert bad == []
            assert size >= sum(record.size for record in records[first:last])
    assert not [call for call in disk.calls if call[0] != "drop_cache"], "a scrub writes nothing"


def test_scrub_bypasses_the_page_cache() -> None:
    disk, log, records = filled_log(COUNT)
    scrub(log, 0, records[:8])
    assert disk.calls == [("drop_cache", path.name) for path in segment_paths(disk)[:2]]


@pytest.mark.parametrize("position", range(COUNT))
@pytest.mark.parametrize("at", [0, 3, 7, 12, -1])
def test_scrub_detects_a_flipped_byte(position: int, at: int) -> None:
    disk, log, records = filled_log(COUNT)
    flip(disk, records[position], at)
    [(after_seq, last_seq, reason)], _ = scrub(log, 0, records)
    assert (after_seq, last_seq) == (seq_before(records, position), records[position].last_seq)
    assert reason


def test_adjacent_corrupt_records_form_one_range_per_segment() -> None:
    disk, log, records = filled_log(COUNT)
    for position in (1, 2, 3, 5, 6, 9):
        flip(disk, records[position])
    bad, _ = scrub(log, 0, records)
    seqs = [record.last_seq for record in records]
    assert [each[:2] for each in bad] == [
        (seqs[0], seqs[3]),
        (seqs[4], seqs[5]),
        (seqs[5], seqs[6]),
        (seqs[8], seqs[9]),
    ]


def test_scrub_detects_a_valid_record_with_an_unexpected_checksum() -> None:
    disk, log, records = filled_log(COUNT)
    path, offset = locate(disk, records[7])
    other = chain(1, after=records[6], value=b"w")[0]
    assert other.size == records[7].size
    disk.file(path).data[offset : offset + other.size] = other.raw
    [(after_seq, last_seq, reason)], _ = scrub(log, 0, records)
    assert (after_seq, last_seq, reason) == (
        records[6].last_seq,
        records[7].last_seq,
        "a different record was found at this offset",
    )


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("at", [0, 5, 30, 60])
def test_scrub_detects_a_corrupt_segment_header(start: int, at: int) -> None:
    disk, log, records = filled_log(COUNT)
    path, _ = locate(disk, records[start])
    disk.file(path).data[at] ^= 0xFF
    seq = seq_before(records, start)
    [(after_seq, last_seq, reason)], _ = scrub(log, 0, records)
    assert (after_seq, last_seq) == (seq, seq)
    assert reason.startswith("the segment header is corrupt")
    assert scrub(log, records[start].last_seq, records, start + 1)[0] == [], "a later range skips the header"


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (SegmentHeader("0" * 32, "A", 13, 0, 1), "another cluster"),
        (SegmentHeader(cluster_id(MEMBERS), "B", 13, 0, 1), "node B"),
        (SegmentHeader(cluster_id(MEMBERS), "A", 12, 0, 1), "has first seq 12"),
        (SegmentHeader(cluster_id(MEMBERS), "A", 13, 7, 1), "the segment header has an unexpected size or version"),
        (SegmentHeader(cluster_id(MEMBERS), "A", 13, 0xFFFFFFFF, 1), "does not chain to the previous segment"),
    ],
)
def test_scrub_detects_the_header_of_another_segment(header: SegmentHeader, reason: str) -> None:
    disk, log, records = filled_log(COUNT)
    path, start = locate(disk, records[6])
    encoded = encode_header(header)
    disk.file(path).data[: len(encoded)] = encoded
    if len(encoded) != start:
        disk.file(path).data[len(encoded) : start] = b""
        disk.file(path).data.extend(bytes(start - len(encoded)))
    bad, _ = scrub(log, 0, records)
    assert bad[0][:2] == (12, 12)
    assert reason in bad[0][2]


def test_scrub_reports_read_errors_as_corruption() -> None:
    """A read error affects a whole page, and this segment fits in one page."""
    disk, log, records = filled_log(COUNT)
    path, offset = locate(disk, records[8])
    disk.file(path).unreadable.add(offset + 3)
    reason = "the disk reports a read error (Input/output error)"
    assert scrub(log, 0, records)[0] == [(12, 12, reason), (12, 22, reason)]


def test_scrub_reports_missing_and_truncated_segments() -> None:
    disk, log, records = filled_log(COUNT)
    second, third = segment_paths(disk)[1:3]
    disk.remove(second)
    del disk.file(third).data[-1:]
    bad, _ = scrub(log, 0, records)
    gone = "the file cannot be opened (No such file or directory)"
    assert bad[:2] == [(12, 12, gone), (12, 22, gone)]
    assert [each[:2] for each in bad[2:]] == [(30, 32)]
    assert "truncated record" in bad[2][2]


def test_file_descriptor_exhaustion_is_not_reported_as_corruption() -> None:
    disk, log, records = filled_log(COUNT)

    def open_read(path: Path) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    disk.open_read = open_read  # type: ignore[method-assign]
    with pytest.raises(DiskError, match="Too many open files"):
        scrub(log, 0, records)


def test_scrub_ignores_records_removed_by_truncation() -> None:
    disk, log, records = filled_log(COUNT)
    log.truncate(records[8].last_seq)
    assert scrub(log, 0, records)[0] == []
    assert scrub(log, records[9].last_seq, records, 10) == ([], 0)
    flip(disk, records[4])
    assert [each[:2] for each in scrub(log, 0, records)[0]] == [(8, 10)]
    log.append(chain(2, entries=3, after=records[8]))
    assert [each[:2] for each in scrub(log, 0, records)[0]] == [(8, 10)]


def test_scrub_ignores_ranges_outside_the_log() -> None:
    _, log, records = filled_log(COUNT)
    more = chain(3, after=records[-1])
    assert scrub(log, 0, records + more)[0] == []
    assert scrub(log, records[-1].last_seq, records + more, COUNT) == ([], 0)
    assert scrub(log, 3, records) == ([], 0), "no record ends there"
    assert scrub(log, 0, []) == ([], 0)


def test_scrub_and_repair_handle_records_larger_than_a_chunk(tmp_path: Path) -> None:
    log = open_log(tmp_path / "A", cluster_id=cluster_id(("A",)), node_id="A", members=("A",)).log
    log.save_hard_state(1, None)
    records = chain(7, entries=1, value=bytes(CHUNK_BYTES // 3))
    records += chain(1, entries=1, after=records[-1], value=bytes(CHUNK_BYTES + 17))
    records += chain(3, after=records[-1])
    log.append(records)
    [path] = (tmp_path / "A").glob("0*.log")
    data = path.read_bytes()
    for record in (records[2], records[7], records[9]):
        with path.open("r+b") as file:
            file.seek(data.find(record.raw) + 50)
            file.write(b"!")
    bad, size = scrub(log, 0, records)
    assert size == len(data)
    assert [each[:2] for each in bad] == [(r.first_seq - 1, r.last_seq) for r in (records[2], records[7], records[9])]
    for record in (records[2], records[7], records[9]):
        repair(log, records, record.first_seq - 1, record.last_seq, record.raw)
    assert path.read_bytes() == data
    assert scrub(log, 0, records) == ([], len(data))
    log.close()


# Repair


@pytest.mark.parametrize("first", range(COUNT))
def test_any_range_of_records_can_be_repaired(first: int) -> None:
    for last in range(first, COUNT):
        disk, log, records = filled_log(COUNT)
        before = segments_of(disk)
        for record in records[first : last + 1]:
            flip(disk, record)
        repair(log, records, seq_before(records, first), records[last].last_seq, joined(records[first : last + 1]))
        assert segments_of(disk) == before
        assert scrub(log, 0, records)[0] == []
        assert read_all(log) == raws(records)
        more = chain(1, after=records[-1])
        log.append(more)
        assert len(segment_paths(disk)) == len(before), "the append uses the rewritten segment"
        log.close()
        seen: list[Record] = []
        assert open_memory(disk.after_crash("synced"), seen=seen).cut is None
        assert raws(seen) == raws(records + more)


@pytest.mark.parametrize("start", STARTS)
def test_segment_header_can_be_repaired(start: int) -> None:
    disk, log, records = filled_log(COUNT)
    before = segments_of(disk)
    path, end = locate(disk, records[start])
    disk.file(path).data[:end] = bytes(end)
    seq = seq_before(records, start)
    repair(log, records, seq, seq)
    assert segments_of(disk) == before
    assert read_all(log) == raws(records)


def test_repair_recreates_a_missing_segment() -> None:
    disk, log, records = filled_log(COUNT)
    before = segments_of(disk)
    for path in segment_paths(disk):
        disk.remove(path)
    while bad := scrub(log, 0, records)[0]:
        after_seq, last_seq, _ = bad[0]
        repair(log, records, after_seq, last_seq, joined([r for r in records if after_seq < r.first_seq <= last_seq]))
    assert segments_of(disk) == before


@pytest.mark.parametrize("missing", [1, 100, 250])
def test_repair_restores_the_size_of_a_truncated_segment(missing: int) -> None:
    disk, log, records = filled_log(COUNT)
    before = segments_of(disk)
    third = segment_paths(disk)[2]
    del disk.file(third).data[-missing:]
    repair(log, records, 22, 24, records[11].raw)
    assert len(disk.file(third).data) == len(before[third.name])
    [(after_seq, last_seq, _)] = scrub(log, 22, records, 11)[0]
    assert last_seq == 32
    repair(log, records, after_seq, last_seq, joined([r for r in records if after_seq < r.first_seq <= last_seq]))
    assert segments_of(disk) == before


def test_header_of_a_different_size_is_not_rewritten() -> None:
    """A later release may write a longer header. Replacing it would shift every record."""
    disk, log, records = filled_log(COUNT)
    log.close()
    path, start = locate(disk, records[11])
    data = disk.file(path).synced
    fields = msgpack.unpackb(data[HEADER_BYTES:start])
    disk.put(path, frame(msgpack.packb([*fields, "more"]))[0] + data[start:])
    log = open_memory(disk).log
    with pytest.raises(DoesNotFit, match="with a matching header"):
        repair(log, records, 22, 22, b"")
    assert read_all(log) == raws(records)


def test_other_corruption_in_a_repaired_segment_can_be_repaired_later() -> None:
    """An unreadable page affects only the records that overlap it."""
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=200_000).log
    log.save_hard_state(1, None)
    records = chain(30, entries=1, value=bytes(3000))
    log.append(records)
    before = segments_of(disk)
    path, offset = locate(disk, records[10])
    page = range(offset - offset % PAGE_BYTES, offset - offset % PAGE_BYTES + PAGE_BYTES)
    disk.file(path).unreadable.update(page)
    lost = [r for r in records if page.start - r.size < locate(disk, r)[1] < page.stop]
    assert len(lost) in (2, 3)
    gap = (lost[0].first_seq - 1, lost[-1].last_seq)
    flip(disk, records[4])
    flip(disk, records[20])
    assert [each[:2] for each in scrub(log, 0, records)[0]] == [(4, 5), gap, (20, 21)]
    repair(log, records, 4, 5, records[4].raw)
    assert disk.file(path).unreadable == set(), "the file was replaced"
    assert [each[:2] for each in scrub(log, 0, records)[0]] == [gap, (20, 21)]
    repair(log, records, 20, 21, records[20].raw)
    repair(log, records, *gap, joined(lost))
    assert segments_of(disk) == before


def test_rewritten_segment_is_verified_before_the_rename() -> None:
    disk, log, records = filled_log(COUNT)
    repair(log, records, 12, 14, records[6].raw)
    name = segment_paths(disk)[1].name
    assert disk.calls == [
        ("create", f"{name}.tmp"),
        ("pwrite", f"{name}.tmp"),
        ("fsync", f"{name}.tmp"),
        ("drop_cache", f"{name}.tmp"),
        ("rename", f"{name}.tmp {name}"),
        ("fsync_dir", DIRECTORY.name),
    ]


def test_rewritten_segment_that_fails_verification_is_not_installed() -> None:
    disk, log, records = filled_log(COUNT)
    before = segments_of(disk)
    original = disk.drop_cache

    def drop_cache(fd: int) -> None:
        original(fd)
        disk._open[fd][1].data[33] ^= 1

    disk.drop_cache = drop_cache  # type: ignore[method-assign]
    with pytest.raises(DiskError, match="was corrupt when read back"):
        repair(log, records, 12, 14, records[6].raw)
    assert segments_of(disk) == before
    with pytest.raises(DiskError):
        log.append(chain(1, after=records[-1]))


def mismatched_repairs(records: list[Record]) -> dict[str, tuple[int, int, bytes]]:
    return {
        "sizes": (14, 16, chain(1, after=records[6], value=b"vv")[0].raw),
        "too little": (14, 18, records[7].raw),
        "too much": (14, 16, joined(records[7:9])),
        "nothing": (14, 16, b""),
        "past the end": (40, 42, chain(1, after=records[-1])[0].raw),
        "within a record": (15, 16, records[7].raw),
        "no segment begins": (14, 14, b""),
    }


@pytest.mark.parametrize("what", mismatched_repairs(chain(COUNT)))
def test_mismatched_repair_data_is_not_written(what: str) -> None:
    disk, log, records = filled_log(COUNT)
    after_seq, to_seq, data = mismatched_repairs(records)[what]
    flip(disk, records[7])
    before = segments_of(disk)
    with pytest.raises(DoesNotFit):
        repair(log, records, after_seq, to_seq, data)
    assert (segments_of(disk), disk.calls) == (before, [])
    repair(log, records, 14, 16, records[7].raw)
    assert read_all(log) == raws(records), "the error is not fatal"


def test_adjacent_corrupt_records_can_be_repaired_in_any_order() -> None:
    for order in ((7, 8, 9), (9, 8, 7), (8, 9, 7)):
        disk, log, records = filled_log(COUNT)
        for position in order:
            flip(disk, records[position])
        for position in order:
            repair(log, records, records[position - 1].last_seq, records[position].last_seq, records[position].raw)
        assert read_all(log) == raws(records)


@pytest.mark.parametrize("model", MODELS)
def test_crash_during_repair_leaves_the_old_or_the_new_segment(model: str) -> None:
    calls = 0
    found: set[bool] = set()
    while True:
        disk, log, records = filled_log(COUNT)
        log.idle()
        path, offset = locate(disk, records[12])
        good = segments_of(disk)
        damaged = bytearray(good[path.name])
        damaged[offset + 30] ^= 0xFF
        disk.put(path, bytes(damaged))
        disk.calls.clear()
        disk.stop_at = calls
        stopped = True
        with suppress(PowerFailure):
            repair(log, records, 24, 26, records[12].raw)
            stopped = False
        after = disk.after_crash(model, calls)
        content = bytes(after.file(path).data)
        assert content in (bytes(damaged), good[path.name])
        found.add(content == good[path.name])
        others = {name: data for name, data in segments_of(after).items() if name != path.name}
        assert others == {name: data for name, data in good.items() if name != path.name}
        if not stopped:
            assert content == good[path.name]
            seen: list[Record] = []
            open_memory(after, seen=seen)
            assert raws(seen) == raws(records)
            break
        calls += 1
    assert found == {False, True}


# Concurrent reads and writes


class PausedDisk(MemoryDisk):
    """Blocks the first read of the thread named `reader` until the writer's operation is done."""

    def __init__(self) -> None:
        super().__init__()
        self.is_open = threading.Event()
        self.op_is_done = threading.Event()

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        if threading.current_thread().name == "reader" and not self.is_open.is_set():
            self.is_open.set()
            assert self.op_is_done.wait(10)
        return super().pread(fd, count, offset)


@pytest.mark.system
@pytest.mark.parametrize("op", ["cut", "heal", "cut and append"])
def test_scrub_is_retried_after_a_concurrent_truncation_or_repair(op: str) -> None:
    disk = PausedDisk()
    log = open_memory(disk, segment_bytes=10_000).log
    log.save_hard_state(1, None)
    records = chain(6)
    log.append(records)
    flip(disk, records[4])
    results: list[object] = []
    reader = threading.Thread(target=lambda: results.append(scrub(log, 0, records)[0]), name="reader")
    reader.start()
    assert disk.is_open.wait(10)
    if op == "heal":
        repair(log, records, 8, 10, records[4].raw)
    else:
        log.truncate(records[2].last_seq)
    if op == "cut and append":
        log.append(chain(3, entries=3, after=records[2]))
    disk.op_is_done.set()
    reader.join()
    assert results == [[]]


@pytest.mark.system
def test_concurrent_log_changes_cause_no_false_corruption_reports(tmp_path: Path) -> None:
    members = ("A",)
    options = LogOptions(segment_bytes=3000)
    log = open_log(tmp_path / "A", cluster_id=cluster_id(members), node_id="A", members=members, options=options).log
    log.save_hard_state(1, None)
    settled = chain(60)
    log.append(settled[:30])
    log.append(settled[30:])
    faults: list[object] = []
    stop = threading.Event()
    rounds = 0

    def scrub_and_read() -> None:
        nonlocal rounds
        try:
            while not stop.is_set() or not rounds:
                bad, size = scrub(log, 0, settled)
                data, _ = log.read(settled[40].last_seq, 500)
                rounds += 1
                if bad or not size or data[: settled[41].size] != settled[41].raw:
                    faults.append((bad, size, data))
        except BaseException as fault:
            faults.append(fault)

    reader = threading.Thread(target=scrub_and_read)
    reader.start()
    for term in range(2, 12):
        log.save_hard_state(term, None)
        more = chain(8, term=term, after=settled[-1], value=bytes(300))
        log.append(more[:4])
        log.append(more[4:])
        repair(
            log,
            settled + more,
            settled[term].last_seq,
            settled[term + 3].last_seq,
            joined(settled[term + 1 : term + 4]),
        )
        repair(log, settled + more, settled[50].last_seq, more[1].last_seq, joined(settled[51:] + more[:2]))
        log.truncate(settled[-1].last_seq)
    stop.set()
    reader.join()
    log.close()
    assert faults == []
    assert rounds


# Diverged logs


def test_diverged_node_becomes_a_non_voter_before_truncation() -> None:
    disk, log, records = filled_log(COUNT)
    log.save_identity(log.identity)
    disk.calls.clear()
    cut = log.truncate_diverged(records[7].last_seq, "its records differ from those of B and C")
    assert cut is not None
    assert cut.reason == "its records differ from those of B and C"
    assert cut.first_seq == records[8].first_seq
    names = [what for _, what in disk.calls]
    assert names[:4] == ["identity.tmp", "identity.tmp", "identity.tmp", "identity.tmp identity"]
    assert disk.calls[4] == ("fsync_dir", DIRECTORY.name)
    log.close()
    seen: list[Record] = []
    found = open_memory(disk.after_crash("synced"), seen=seen)
    assert (found.identity.may_vote, found.identity.set_aside) == (False, "its records differ from those of B and C")
    assert raws(seen) == raws(records[:8])


def test_divergence_is_recorded_even_if_nothing_is_truncated() -> None:
    _, log, records = filled_log(COUNT)
    assert log.truncate_diverged(records[-1].last_seq, "why") is None
    assert log.identity.set_aside == "why"
    with pytest.raises(InvariantError):
        log.truncate_diverged(records[-1].last_seq + 2, "why")
