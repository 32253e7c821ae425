"""Tests reading a copied data directory whose files were copied at different times."""

from __future__ import annotations

import pytest

from kvnode.admin.history.conflicts import latest
from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.checkpoint import checkpoint_path, write_checkpoint
from kvnode.log.errors import LogError
from kvnode.log.identity import cluster_id
from kvnode.log.mark import encode_mark
from kvnode.log.record import Record
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log, raws, segment_paths

RECORDS = chain(30)


def before(seq: int) -> list[Record]:
    return [record for record in RECORDS if record.last_seq < seq]


def with_checkpoint(disk: MemoryDisk, position: int) -> Record:
    """Write a checkpoint that covers the segments before `position`, and return its last record."""
    last = before(int(segment_paths(disk)[position].stem))[-1]
    state = [("SET", b"key", b"value")]
    write_checkpoint(disk, DIRECTORY, cluster_id(MEMBERS), end_of(last), last.time_ms, state)
    return last


def test_an_intact_log_is_read_completely() -> None:
    found = scan_directory(make_log(RECORDS), DIRECTORY)
    assert (found.end, found.why, found.known_seq) == (end_of(RECORDS[-1]), "", 60)
    assert (found.node_id, found.membership.voters) == ("A", MEMBERS)
    assert raws(list(found.records())) == raws(RECORDS)


def test_a_partly_copied_segment_ends_the_usable_log() -> None:
    disk = make_log(RECORDS)
    path = segment_paths(disk)[2]
    disk.put(path, bytes(disk.file(path).data)[:-70])
    found = scan_directory(disk, DIRECTORY)
    there = before(int(segment_paths(disk)[3].stem))
    assert found.end.seq < there[-1].last_seq
    assert "cannot be read" in found.why
    assert found.known_seq == 60
    assert raws(list(found.records())) == raws(before(found.end.seq + 1))


def test_a_mark_beyond_the_log_loses_no_records() -> None:
    disk = make_log(RECORDS)
    later = chain(5, after=RECORDS[-1])
    disk.put(DIRECTORY / "mark", encode_mark(end_of(later[-1])))
    found = scan_directory(disk, DIRECTORY)
    assert (found.end, found.known_seq) == (end_of(RECORDS[-1]), 70)
    assert "durable up to seq 70" in found.why


@pytest.mark.parametrize("name", ["mark", "ballot", "identity"])
def test_a_copy_is_usable_without_one_metadata_file(name: str) -> None:
    disk = make_log(RECORDS)
    disk.remove(DIRECTORY / name)
    assert scan_directory(disk, DIRECTORY).end == end_of(RECORDS[-1])


def test_the_copy_with_the_later_term_is_chosen() -> None:
    """The extra records in the longer copy were never committed."""
    longer = scan_directory(make_log(RECORDS), DIRECTORY)
    elected = scan_directory(make_log([*RECORDS[:20], *chain(1, term=2, after=RECORDS[19])]), DIRECTORY)
    assert latest([longer, elected]) == latest([elected, longer]) == elected


def test_a_source_starts_at_the_newest_or_oldest_checkpoint() -> None:
    disk = make_log(RECORDS)
    older, newer = with_checkpoint(disk, 1), with_checkpoint(disk, 3)
    assert scan_directory(disk, DIRECTORY).begin == end_of(newer)
    assert scan_directory(disk, DIRECTORY, from_oldest=True).begin.seq == 0
    disk.remove(segment_paths(disk)[0])
    assert scan_directory(disk, DIRECTORY, from_oldest=True).begin == end_of(older)
    assert scan_directory(disk, DIRECTORY, newer.last_seq - 1).begin == end_of(older)
    with pytest.raises(LogError, match="checkpoint that is old enough: the oldest is at seq"):
        scan_directory(disk, DIRECTORY, 1)


def test_a_retained_log_with_a_gap_is_skipped() -> None:
    disk = make_log(RECORDS)
    with_checkpoint(disk, 3)
    disk.remove(segment_paths(disk)[1])
    found = scan_directory(disk, DIRECTORY, from_oldest=True)
    assert (found.begin.seq > 0, found.end, found.why) == (True, end_of(RECORDS[-1]), "")


def test_a_checkpoint_without_a_log_is_usable() -> None:
    disk = make_log(RECORDS)
    last = with_checkpoint(disk, 3)
    for path in segment_paths(disk)[3:]:
        disk.remove(path)
    found = scan_directory(disk, DIRECTORY)
    assert (found.begin, found.end) == (end_of(last), end_of(last))


def test_a_received_checkpoint_is_usable_before_it_is_installed() -> None:
    disk = make_log(before(int(segment_paths(make_log(RECORDS))[2].stem)))
    whole = make_log(RECORDS)
    last = with_checkpoint(whole, 4)
    path = checkpoint_path(DIRECTORY, last.last_seq)
    disk.mkdir(path.parent)
    disk.put(path.with_suffix(".received"), bytes(whole.file(path).data))
    assert scan_directory(disk, DIRECTORY).end == end_of(last)


def test_a_corrupt_checkpoint_after_compaction_is_refused() -> None:
    disk = make_log(RECORDS)
    last = with_checkpoint(disk, 2)
    disk.remove(segment_paths(disk)[0])
    path = checkpoint_path(DIRECTORY, last.last_seq)
    disk.put(path, bytes(disk.file(path).data)[:-1])
    with pytest.raises(LogError, match="its checkpoints are missing or corrupt"):
        scan_directory(disk, DIRECTORY)
