"""Tests scanning past corruption: the scan finds valid records, rejects false matches and does bounded work."""

from __future__ import annotations

import random
from pathlib import Path

import msgpack
import pytest

from kvnode.log import record as record_module
from kvnode.log.errors import ForeignLogError, LogError
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id
from kvnode.log.record import Record, SegmentHeader, encode, encode_header, frame
from kvnode.log.recovery import open_log
from kvnode.log.repair.runs import read_runs
from kvnode.log.repair.survey import Survey, survey
from kvnode.log.segment import segment_name
from kvnode.log.wal import LogOptions
from kvnode.log.window import WASTE_BYTES_MIN, WASTE_FACTOR
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, make_log, open_memory, raws, segment_paths
from tests.support.log.repairable_log import (
    LOG,
    OWNER,
    RECORDS,
    SEGMENTS,
    copy_of_log,
    end_of,
    repair_gaps,
    segments_of,
    survey_log,
)

FIRST, SECOND, LAST = SEGMENTS
HEADER = encode_header(SegmentHeader(cluster_id(MEMBERS), "A", 1, 0, 0))


def one_segment(*parts: bytes | Record, synced: int = 12, records: list[Record] = RECORDS) -> MemoryDisk:
    """Return a disk with one segment, which consists of a header and `parts`."""
    disk = make_log(records, segment_bytes=1 << 20, synced=synced)
    disk.put(FIRST, HEADER + b"".join(part if isinstance(part, bytes) else part.raw for part in parts))
    return disk


def kept_indexes(found: Survey) -> list[int]:
    """Return the indexes in RECORDS of the records that the survey kept."""
    seqs = [seq for run in found.layout.kept for seq in run.last_seqs]
    return [number for number, record in enumerate(RECORDS) if record.last_seq in seqs]


def gap_ranges(found: Survey) -> list[tuple[int, int]]:
    return [(gap.first_seq, gap.last_seq) for gap in found.gaps]


def check_repairable(disk: MemoryDisk, records: list[Record] = RECORDS) -> None:
    repair_gaps(disk, records)
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).findings == []
    assert raws(seen) == raws(records)


R = RECORDS
BAD = b"\x92\xce" + bytes(5)


@pytest.mark.parametrize(
    ("parts", "found", "gaps"),
    [
        # A later record overwrites another one, and does not chain to its neighbors.
        ([*R[:4], R[8], *R[5:]], [*range(4), *range(5, 12)], [(9, 10)]),
        ([*R[:4], R[9], R[10], *R[6:]], [*range(4), *range(6, 12)], [(9, 12)]),
        ([R[7], *R[1:]], [*range(1, 12)], [(1, 2)]),
        # An earlier record overwrites another one.
        ([*R[:4], R[1], *R[5:]], [*range(4), *range(5, 12)], [(9, 10)]),
        # Records are duplicated. Nothing is missing, but the duplicates must be removed.
        ([*R[:4], R[3], *R[4:]], [*range(12)], [(9, 8)]),
        ([*R[:6], *R[2:]], [*range(12)], [(13, 12)]),
        ([*R[:6], *R[2:6], *R[6:]], [*range(12)], [(13, 12)]),
        # One valid record lies between two corrupt ranges.
        ([R[0], BAD, R[2], BAD, *R[4:]], [0, 2, *range(4, 12)], [(3, 4), (7, 8)]),
        # Every second record is corrupt.
        ([part for r in R[::2] for part in (r, BAD)], [*range(0, 12, 2)], [(n, n + 1) for n in range(3, 23, 4)]),
        # Two neighbors are swapped. The survey keeps the longer of the conflicting runs.
        ([*R[:3], R[4], R[3], *R[5:]], [*range(3), 4, *range(5, 12)], [(7, 8), (11, 10)]),
    ],
)
def test_misplaced_records_are_reported_as_gaps(
    parts: list[bytes | Record], found: list[int], gaps: list[tuple[int, int]]
) -> None:
    disk = one_segment(*parts)
    seen = survey_log(disk)
    assert kept_indexes(seen) == found
    assert gap_ranges(seen) == gaps
    if seen.tail_damage is None:
        check_repairable(disk)


def test_record_embedded_in_a_value_is_ignored() -> None:
    """A stored value may contain log records, even from this log."""
    inner = b"".join(raws(chain(6, after=R[3], value=b"inner")))
    outer = chain(1, after=R[3], value=inner)
    records = [*R[:4], *outer, *chain(3, after=outer[0])]
    data = bytearray(b"".join(raws(records)))
    at = data.index(inner)
    data[at - 3] ^= 1  # Corrupt the outer record before the embedded ones.
    disk = one_segment(bytes(data), records=records, synced=8)
    (gap,) = survey_log(disk).gaps
    assert (gap.before, gap.next_seq) == (end_of(records[:4]), records[5].first_seq)
    check_repairable(disk, records)


def test_corrupt_length_does_not_hide_the_next_record() -> None:
    """The corrupt length points to a valid record, but skips the real successor."""
    disk = copy_of_log()
    second = bytearray(disk.file(SECOND).data)
    at = second.index(R[7].raw)
    assert R[7].size == R[8].size
    second[at + 7 : at + 11] = (R[7].size + R[8].size - 11).to_bytes(4)
    disk.put(SECOND, bytes(second))
    assert gap_ranges(survey_log(disk)) == [(15, 16)]
    check_repairable(disk)


def test_stale_records_from_a_lost_write_are_refetched() -> None:
    """Stale records chain to their predecessors, but the records after the lost write do not chain to them.

    The survey cannot tell where they begin, so the earlier records of their segment are refetched too.
    """
    new = [*R[:4], *chain(3, term=2, after=R[3]), *chain(9, term=2, after=chain(3, term=2, after=R[3])[-1])]
    disk = make_log(new)
    path = segment_paths(disk)[0]
    data = bytes(disk.file(path).data)
    stale = chain(1, term=1, after=R[3])[0]
    assert stale.size == new[4].size
    disk.put(path, data.replace(new[4].raw, stale.raw))
    (gap,) = survey_log(disk).gaps
    assert (gap.before.seq, gap.next_seq) == (0, new[5].first_seq)
    check_repairable(disk, new)


def test_stale_records_at_the_end_count_as_tail_corruption() -> None:
    """No later records exist against which a repair could be verified."""
    new = [*R[:4], *chain(2, term=2, after=R[3])]
    disk = one_segment(*R[:5], new[5], records=new, synced=6)
    found = survey_log(disk)
    assert (found.gaps, found.last_seq) == ([], R[4].last_seq)
    assert found.tail_damage is not None


def test_record_with_a_decreasing_term_is_a_gap() -> None:
    late = chain(4, term=3, after=R[3])
    records = [*R[:4], *late]
    lower = encode(late[0].checksum, late[1].first_seq, 2, 0, 0, [["NOOP"]] * 2)
    disk = one_segment(*R[:4], late[0], lower, *late[2:], records=records, synced=8)
    assert gap_ranges(survey_log(disk)) == [(late[1].first_seq, late[1].last_seq)]
    check_repairable(disk, records)


@pytest.mark.parametrize("start", [100, 200, 350])
@pytest.mark.parametrize("size", [1, 60, 300])
def test_zeroed_region_loses_only_the_records_that_it_overlaps(start: int, size: int) -> None:
    disk = make_log(RECORDS, segment_bytes=1 << 20)
    data = bytes(disk.file(FIRST).data)
    disk.put(FIRST, data[:start] + bytes(size) + data[start + size :])
    places = {number: data.index(record.raw) for number, record in enumerate(RECORDS)}
    expected = [n for n in range(12) if places[n] + RECORDS[n].size <= start or places[n] >= start + size]
    assert kept_indexes(survey_log(disk)) == expected
    check_repairable(disk)


def test_overlapping_segment_is_discarded() -> None:
    disk = copy_of_log()
    stray = SegmentHeader(cluster_id(MEMBERS), "A", 5, R[1].checksum, 1)
    disk.put(DIRECTORY / segment_name(5), encode_header(stray) + R[2].raw)
    found = survey_log(disk)
    assert kept_indexes(found) == [*range(12)]
    assert gap_ranges(found) == [(13, 12)]
    assert "overlaps the previous segment" in found.gaps[0].reason
    check_repairable(disk)
    assert segments_of(disk) == segments_of(LOG)
    assert bytes(disk.file(DIRECTORY / "discarded" / segment_name(5)).data).endswith(R[2].raw)


def test_stray_segment_inside_a_gap_is_removed_by_repair() -> None:
    disk = copy_of_log()
    disk.remove(SECOND)
    disk.put(DIRECTORY / segment_name(18), b"something")
    assert gap_ranges(survey_log(disk)) == [(13, 22)]
    check_repairable(disk)
    assert segments_of(disk) == segments_of(LOG)


def test_header_of_the_last_segment_bounds_the_preceding_gap() -> None:
    """The header was fsynced after the missing records. It proves that they were durable, and can verify a repair."""
    disk = copy_of_log()
    last = bytes(disk.file(LAST).data)
    disk.put(LAST, last[: last.index(R[11].raw)])
    disk.put(SECOND, bytes(disk.file(SECOND).data)[:-1])
    found = survey_log(disk)
    (gap,) = found.gaps
    assert (gap.before, gap.next_seq, gap.next_prev_checksum) == (end_of(R[:10]), 23, R[10].checksum)
    assert found.last_seq == 22
    assert repair_gaps(disk) == 1
    assert open_memory(disk).last_seq == 22


def test_segment_without_valid_records_does_not_split_a_gap() -> None:
    """The next valid record bounds the gap, so it is fetched and repaired as a whole."""
    disk = copy_of_log()
    second = bytes(disk.file(SECOND).data)
    disk.put(SECOND, second[: second.index(R[6].raw)] + bytes(300))
    disk.put(FIRST, bytes(disk.file(FIRST).data)[:-1])
    assert gap_ranges(survey_log(disk)) == [(11, 22)]
    check_repairable(disk)


def test_record_from_another_segment_is_a_gap() -> None:
    """This holds even if the record has later seqs and directly follows a valid one."""
    disk = copy_of_log()
    first, second = bytes(disk.file(FIRST).data), bytes(disk.file(SECOND).data)
    disk.put(FIRST, first.replace(R[4].raw, R[8].raw))
    at = second.index(R[7].raw)
    disk.put(SECOND, bytes(at) + second[at:])
    assert gap_ranges(survey_log(disk)) == [(9, 10), (13, 14)]
    check_repairable(disk)
    assert segments_of(disk) == segments_of(LOG)


@pytest.mark.parametrize(("checksum", "term"), [(R[5].checksum, 0), (R[5].checksum, 2), (77, 1)])
def test_header_that_does_not_chain_to_the_previous_record_is_repaired(checksum: int, term: int) -> None:
    disk = copy_of_log()
    second = bytes(disk.file(SECOND).data)
    wrong = SegmentHeader(cluster_id(MEMBERS), "A", 13, checksum, term)
    disk.put(SECOND, encode_header(wrong) + second[second.index(R[6].raw) :])
    (gap,) = survey_log(disk).gaps
    assert (gap.first_seq, gap.last_seq, gap.path, gap.offset) == (13, 12, SECOND, 0)
    check_repairable(disk)
    assert segments_of(disk) == segments_of(LOG)


def test_unreadable_pages_lose_only_the_records_that_they_overlap() -> None:
    records = chain(40, value=b"v" * 2000)
    disk = make_log(records, segment_bytes=1 << 20)
    data = bytes(disk.file(FIRST).data)
    bad_pages = {0, 5, 6, 11}
    disk.file(FIRST).unreadable = {page * 4096 + 17 for page in bad_pages}
    expected = {
        record.last_seq
        for record in records
        if not {data.index(record.raw) // 4096, (data.index(record.raw) + record.size - 1) // 4096} & bad_pages
        and not any(data.index(record.raw) < page * 4096 < data.index(record.raw) + record.size for page in bad_pages)
    }
    found = survey_log(disk)
    assert {seq for run in found.layout.kept for seq in run.last_seqs} == expected
    assert all("read error (Input/output error)" in gap.reason for gap in found.gaps)
    check_repairable(disk, records)


def test_unreadable_bytes_are_not_mistaken_for_zeros() -> None:
    """The unreadable range did contain zeros, so filling it with zeros would pass the checksum."""
    records = chain(3, value=bytes(9000))
    disk = make_log(records, segment_bytes=1 << 20)
    disk.file(FIRST).unreadable = {14000}
    found = survey_log(disk)
    assert kept_seqs(found) == [records[1].last_seq, records[2].last_seq]


def kept_seqs(found: Survey) -> list[int]:
    return [seq for run in found.layout.kept for seq in run.last_seqs]


def test_survey_checks_ownership_only_if_an_owner_is_given() -> None:
    disk = copy_of_log()
    found = survey(DIRECTORY, files=disk)
    assert (found.identity, found.hard_state, found.mark) != (None, None, None)
    assert (found.gaps, found.findings) == ([], [])
    for name in ("identity", "ballot", "mark"):
        disk.remove(DIRECTORY / name)
    found = survey(DIRECTORY, files=disk)
    assert (found.identity, found.hard_state, found.mark) == (None, None, None)
    assert (kept_indexes(found), found.gaps) == ([*range(12)], [])
    assert [finding.check for finding in found.findings] == ["mark", "identity", "ballot"]
    with pytest.raises(ForeignLogError):
        survey(DIRECTORY, files=LOG.copy(), **{**OWNER, "node_id": "B"})  # type: ignore[arg-type]


def test_findings_report_the_check_severity_and_seq_range() -> None:
    disk = copy_of_log(11)
    disk.remove(FIRST)
    disk.put(LAST, bytes(disk.file(LAST).data) + b"junk")
    hard_state = bytes(disk.file(DIRECTORY / "ballot").data)
    disk.put(DIRECTORY / "ballot", b"x" + hard_state[1:])
    found = [(f.check, f.severity, f.first_seq, f.last_seq) for f in survey_log(disk).findings]
    assert found == [
        ("ballot", "WARNING", None, None),
        ("segments", "FAILURE", 1, 12),
        ("tail", "WARNING", 25, None),
    ]


def test_survey_reports_missing_and_empty_directories(tmp_path: Path) -> None:
    with pytest.raises(LogError, match="not a directory"):
        survey(tmp_path / "nothing")
    found = survey(tmp_path)
    assert found.tail_damage is not None
    assert "all segments" in str(found.tail_damage)


def test_a_header_of_a_later_format_is_refused() -> None:
    disk = copy_of_log()
    later = frame(msgpack.packb(["kvnode log", 2, cluster_id(MEMBERS), "A", 13, 0, 0]))[0]
    disk.put(SECOND, later)
    with pytest.raises(ForeignLogError, match="format version 2"):
        survey_log(disk)


def test_survey_progress_increases_up_to_the_total_size() -> None:
    progress: list[tuple[int, int]] = []
    disk = copy_of_log()
    disk.put(SECOND, b"x" * 300)
    survey(DIRECTORY, files=disk, progress=lambda *at: progress.append(at))
    total = sum(len(disk.file(path).data) for path in SEGMENTS)
    assert progress[-1] == (total, total)
    assert progress == sorted(progress)


SIZE = 8 * 1024 * 1024


def fake_headers(random_bytes: random.Random, size: int) -> bytes:
    """Return plausible record headers with wrong checksums, each of which claims the rest of the data."""
    parts = []
    left = size
    while left > 0:
        part = bytearray(encode(1, 20, 3, 4, 1, [["NOOP"]]).raw)
        part[2:6] = random_bytes.randbytes(4)
        part[7:11] = max(left - 11, 1).to_bytes(4)
        parts.append(bytes(part))
        left -= len(part)
    return b"".join(parts)


GARBAGE = {
    "random": lambda: random.Random(1).randbytes(SIZE),
    "zeros": lambda: bytes(SIZE),
    "beginnings of frames": lambda: b"\x92\xce" * (SIZE // 2),
    "headers of frames": lambda: b"\x92\xce\1\2\3\4\xc6\0\x7f\0\0" * (SIZE // 11),
    "lies": lambda: fake_headers(random.Random(1), SIZE),
}


class CountingDisk(MemoryDisk):
    bytes_read = 0

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        data = super().pread(fd, count, offset)
        self.bytes_read += len(data)
        return data


@pytest.mark.parametrize("content", GARBAGE)
def test_scanning_garbage_takes_bounded_work(content: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any offset may look like the start of a record that spans the rest of the file."""
    checked = 0
    checksum = record_module._crc32c

    def counting(data: bytes) -> int:
        nonlocal checked
        checked += len(data)
        return checksum(data)

    monkeypatch.setattr(record_module, "_crc32c", counting)
    disk = CountingDisk()
    made = copy_of_log()
    disk.cached, disk.synced = made.cached, made.synced
    disk.put(SECOND, bytes(disk.file(SECOND).data)[:150] + GARBAGE[content]())
    disk.bytes_read = 0
    assert gap_ranges(survey(DIRECTORY, files=disk)) == [(15, 22)]
    assert disk.bytes_read + checked < 2 * max(WASTE_FACTOR * SIZE, WASTE_BYTES_MIN)


def test_record_after_a_long_run_of_garbage_is_found() -> None:
    disk = copy_of_log()
    data = bytes(disk.file(SECOND).data)
    at = data.index(R[8].raw)
    disk.put(SECOND, data[: at - 5] + random.Random(2).randbytes(SIZE) + data[at:])
    assert kept_indexes(survey_log(disk)) == [n for n in range(12) if n != 7]


def test_survey_finds_intact_records_larger_than_the_read_window(tmp_path: Path) -> None:
    """This test uses real files, and corrupts one of four large records."""
    log = open_log(
        tmp_path / "A",
        cluster_id=cluster_id(MEMBERS),
        node_id="A",
        members=MEMBERS,
        options=LogOptions(segment_bytes=1 << 30),
    ).log
    log.save_hard_state(1, None)
    records = chain(4, entries=1, value=random.Random(3).randbytes(9_000_000))
    for record in records:
        log.append([record])
    log.close()
    path = tmp_path / "A" / segment_name(1)
    with path.open("r+b") as file:
        file.seek(13_000_000)
        file.write(b"rot")
    found = survey(tmp_path / "A")
    assert kept_seqs(found) == [1, 3, 4]
    assert gap_ranges(found) == [(2, 2)]


def test_survey_tolerates_a_file_that_shrinks_during_the_read(tmp_path: Path) -> None:
    path = tmp_path / segment_name(1)
    path.write_bytes(HEADER + b"".join(raws(RECORDS)))

    class Shrinking(type(REAL)):  # type: ignore[misc]
        def size(self, fd: int) -> int:
            return int(super().size(fd)) + 100

    found = read_runs(Shrinking(), path, 1, 1 << 62, (cluster_id(MEMBERS), "A"))
    assert found.end == path.stat().st_size
    assert [run.last_seq for run in found.runs] == [RECORDS[-1].last_seq]
