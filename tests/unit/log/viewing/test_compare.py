"""Tests finding the point where two logs diverge, and limits how much data the search reads."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from kvnode.log.errors import LogError
from kvnode.log.files import RealFiles
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd, encode_mark
from kvnode.log.record import Record
from kvnode.log.recovery import open_log
from kvnode.log.viewing.compare import Comparison, compare
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.log.wal import LogOptions
from tests.support.log.memory_logs import MEMBERS, chain

RECORDS = chain(40)


def fill(directory: Path, records: list[Record], segment_bytes: int = 400, node_id: str = "A", batch: int = 1) -> Path:
    log = open_log(
        directory,
        cluster_id=cluster_id(MEMBERS),
        node_id=node_id,
        members=MEMBERS,
        options=LogOptions(segment_bytes=segment_bytes),
    ).log
    log.save_hard_state(2, None)
    for start in range(0, len(records), batch):
        log.append(records[start : start + batch])
    log.close()
    return directory


def diverged_at(comparison: Comparison) -> list[int | None]:
    return [None if found is None else found.record.first_seq for found in comparison.parted]


@pytest.mark.parametrize("other_bytes", [400, 550, 100_000])
@pytest.mark.parametrize("common", [0, 1, 7, 20, 33, 39])
def test_compare_finds_the_first_differing_record(tmp_path: Path, common: int, other_bytes: int) -> None:
    after = RECORDS[common - 1] if common else None
    fill(tmp_path / "A", RECORDS)
    fill(tmp_path / "B", RECORDS[:common] + chain(40 - common, term=2, after=after), other_bytes, "B")
    comparison = compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))
    assert comparison.equal_seq == 2 * common
    assert comparison.equal_checksum == (after.checksum if after else 0)
    assert diverged_at(comparison) == [2 * common + 1, 2 * common + 1]
    assert comparison.result == "parted"
    one, other = comparison.parted
    assert one is not None
    assert other is not None
    assert (one.record.term, other.record.term) == (1, 2)
    assert [log.whose[1] for log in comparison.logs] == ["A", "B"]
    assert one.path.read_bytes()[one.offset :].startswith(one.record.raw)


@pytest.mark.parametrize("other_bytes", [400, 550, 100_000])
@pytest.mark.parametrize("common", [0, 1, 20, 39, 40])
def test_prefix_of_a_log_is_not_a_divergence(tmp_path: Path, common: int, other_bytes: int) -> None:
    fill(tmp_path / "A", RECORDS[:common])
    fill(tmp_path / "B", RECORDS, other_bytes)
    next_seq = 2 * common + 1 if common < 40 else None
    for comparison, wanted in [
        (compare(list_log(tmp_path / "A"), list_log(tmp_path / "B")), [None, next_seq]),
        (compare(list_log(tmp_path / "B"), list_log(tmp_path / "A")), [next_seq, None]),
    ]:
        assert (comparison.equal_seq, diverged_at(comparison)) == (2 * common, wanted)
        assert comparison.equal_checksum == (RECORDS[common - 1].checksum if common else 0)
        assert comparison.result != "parted"


@pytest.mark.parametrize("seed", range(30))
def test_compare_finds_the_common_prefix_of_random_logs(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    common = random.randrange(41)
    after = RECORDS[common - 1] if common else None
    rest = random.choice([[], chain(random.randrange(1, 30), term=2, after=after, value=bytes(random.randrange(200)))])
    fill(tmp_path / "A", RECORDS, random.randrange(300, 2000))
    fill(tmp_path / "B", RECORDS[:common] + rest, random.randrange(300, 2000))
    comparison = compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))
    assert comparison.equal_seq == 2 * common
    assert diverged_at(comparison) == [2 * common + 1 if common < 40 else None, 2 * common + 1 if rest else None]


def test_few_segments_are_read(tmp_path: Path) -> None:
    records = chain(300, entries=4, value=bytes(25_000))
    common = 217
    replacement = chain(300 - common, entries=4, term=2, after=records[common - 1], value=bytes(25_000))
    fill(tmp_path / "A", records, 3_000_000, batch=10)
    fill(tmp_path / "B", records[:common] + replacement, 2_500_000, batch=7)
    read: list[int] = []
    comparison = compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"), read.append)
    assert comparison.equal_seq == common * 4
    assert sum(log.size for log in comparison.logs) > 60_000_000
    # This allows for the two segments at the divergence point, read-ahead, and parts of a few others.
    assert sum(read) < 14_000_000


def test_discarded_suffix_can_be_compared_with_its_replacement(tmp_path: Path) -> None:
    log = open_log(fill(tmp_path / "A", RECORDS, 100_000), cluster_id=cluster_id(MEMBERS), node_id="A", members=MEMBERS)
    cut = log.log.truncate(RECORDS[29].last_seq)
    log.log.append(chain(5, term=2, after=RECORDS[29]))
    log.log.close()
    assert cut is not None
    comparison = compare(list_log(cut.copy), list_log(tmp_path / "A"))
    assert (comparison.equal_seq, diverged_at(comparison)) == (60, [61, 61])
    assert comparison.equal_checksum == RECORDS[29].checksum


def test_compare_handles_logs_without_common_entries(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS)
    fill(tmp_path / "B", RECORDS[:5])
    last = list_log(tmp_path / "A").segments[-1].path
    with pytest.raises(LogError, match="have no entries in common"):
        compare(list_log(last), list_log(tmp_path / "B"))
    fill(tmp_path / "C", chain(40, term=2))
    comparison = compare(list_log(last), list_log(tmp_path / "C"))
    assert comparison.equal_seq is None, "the logs diverged before the range that both contain"
    assert comparison.result == "parted"


def test_only_corruption_near_the_divergence_point_is_reported(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS)
    fill(tmp_path / "B", RECORDS[:30] + chain(10, term=2, after=RECORDS[29]), 550)
    items = [item for item in Reader(list_log(tmp_path / "B")) if isinstance(item, Found)]

    def flip(found: Found) -> None:
        data = bytearray(found.path.read_bytes())
        data[found.offset + 20] ^= 1
        found.path.write_bytes(data)

    flip(items[3])
    assert compare(list_log(tmp_path / "A"), list_log(tmp_path / "B")).equal_seq == 60
    flip(items[29])
    with pytest.raises(LogError, match=r"checksum mismatch.*They are equal up to seq 58"):
        compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))


def test_corrupt_headers_do_not_change_the_comparison(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS)
    fill(tmp_path / "B", RECORDS)
    for segment in list_log(tmp_path / "B").segments[2:-1]:
        data = bytearray(segment.path.read_bytes())
        data[20] ^= 1
        segment.path.write_bytes(data)
    comparison = compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))
    assert (comparison.equal_seq, comparison.parted) == (80, (None, None))


def test_torn_tail_ends_the_comparison(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS)
    fill(tmp_path / "B", RECORDS)
    (tmp_path / "B" / "mark").write_bytes(encode_mark(RecordEnd(70, 1, 0)))
    last = list_log(tmp_path / "B").segments[-1].path
    last.write_bytes(last.read_bytes()[:-1])
    assert diverged_at(compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))) == [79, None]


def test_records_after_a_torn_record_are_not_compared(tmp_path: Path) -> None:
    fill(tmp_path / "A", RECORDS, 100_000)
    fill(tmp_path / "B", RECORDS, 100_000)
    found = [item for item in Reader(list_log(tmp_path / "B")) if isinstance(item, Found)]
    path, unwritten = found[-1].path, found[-1].offset // 512 * 512 - 512
    torn = next(item for item in found if item.offset + item.record.size > unwritten)
    data = bytearray(path.read_bytes())
    data[unwritten : unwritten + 512] = bytes(512)
    path.write_bytes(data)
    (tmp_path / "B" / "mark").write_bytes(encode_mark(RecordEnd(torn.record.first_seq - 1, 1, 0)))
    first_seq = torn.record.first_seq
    assert diverged_at(compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))) == [first_seq, None], (
        "recovery would truncate there"
    )


def test_concurrent_truncation_gives_the_old_or_the_new_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(tmp_path / "A", RECORDS)
    log = open_log(fill(tmp_path / "B", RECORDS, 550), cluster_id=cluster_id(MEMBERS), node_id="A", members=MEMBERS).log
    pread = RealFiles.pread
    replacement = chain(20, term=2, after=RECORDS[9])

    for moment in range(1, 14):
        reads = 0

        def truncate_during_read(files: RealFiles, fd: int, count: int, offset: int, moment: int = moment) -> bytes:
            nonlocal reads
            reads += 1
            if reads == moment:
                log.truncate(RECORDS[9].last_seq)
                log.append(replacement)
            return pread(files, fd, count, offset)

        with monkeypatch.context() as patch, suppress(LogError, FileNotFoundError):
            patch.setattr(RealFiles, "pread", truncate_during_read)
            comparison = compare(list_log(tmp_path / "A"), list_log(tmp_path / "B"))
            assert (comparison.equal_seq, diverged_at(comparison)) in [(20, [21, 21]), (80, [None, None])]
        log.truncate(RECORDS[9].last_seq)
        log.append(RECORDS[10:])
    log.close()
