"""Tests logs that start at a checkpoint: what recovery reads and skips, and what compaction deletes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from kvnode.log.checkpoint import Checkpoint, write_checkpoint
from kvnode.log.errors import DamageError, DoesNotFit
from kvnode.log.identity import cluster_id
from kvnode.log.mark import BEGINNING
from kvnode.log.record import BadRecord, Record
from kvnode.log.recovery import Recovered
from kvnode.log.repair.runs import Run
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log, open_memory, raws, segment_paths


def add_checkpoint(disk: MemoryDisk, record: Record, entries: Sequence[Any] = ()) -> Checkpoint:
    """Write a checkpoint at the record's last seq."""
    return write_checkpoint(disk, DIRECTORY, cluster_id(MEMBERS), end_of(record), record.time_ms, entries)


def boundaries(disk: MemoryDisk, records: list[Record]) -> list[Record]:
    """Return the last record of each sealed segment."""
    first_seqs = [int(path.stem) for path in segment_paths(disk)][1:]
    return [record for record in records if record.last_seq + 1 in first_seqs]


class State:
    """Collects the checkpoint entries and the later records that recovery loads."""

    def __init__(self) -> None:
        self.begun: list[int] = []
        self.entries: list[Any] = []
        self.records: list[Record] = []

    def begin(self, seq: int) -> Callable[[Sequence[Any]], None]:
        self.begun.append(seq)
        self.entries.clear()
        return self.entries.extend


def open_with(disk: MemoryDisk, state: State) -> Recovered:
    return open_memory(disk, seen=state.records, begin_state=state.begin)


@pytest.mark.parametrize("removed", [1, 2])
def test_recovery_loads_the_checkpoint_and_replays_later_records(removed: int) -> None:
    records = chain(15)
    disk = make_log(records)
    paths, last = segment_paths(disk), boundaries(disk, records)[removed - 1]
    kept = records[records.index(last) + 1 :]
    state = State()
    for path in paths[:removed]:
        disk.remove(path)
    with pytest.raises(DamageError, match="the previous segment is missing"):
        open_memory(disk)
    made = add_checkpoint(disk, last, [("SET", b"key", b"value")])
    recovered = open_with(disk, state)
    assert (state.begun, state.entries, raws(state.records)) == (
        [last.last_seq],
        [("SET", b"key", b"value")],
        raws(kept),
    )
    base = end_of(last)
    assert (recovered.base, recovered.checkpoint, recovered.last_seq) == (base, made, records[-1].last_seq)
    assert (recovered.findings, recovered.commit_seq) == ([], records[-1].commit_seq)
    log = recovered.log
    assert log.scrub(base.seq, base.checksum, [(record.last_seq, record.checksum) for record in kept])[0] == []
    log.truncate(base.seq)
    log.append(kept[:2])
    log.close()
    assert open_memory(disk).last_seq == kept[1].last_seq


def test_corruption_before_the_checkpoint_affects_only_retained_history() -> None:
    records = chain(15)
    disk = make_log(records)
    last = boundaries(disk, records)[1]
    add_checkpoint(disk, last)
    disk.put(segment_paths(disk)[0], b"rot")
    recovered = open_memory(disk)
    assert (recovered.findings, recovered.base, recovered.identity.set_aside) == ([], end_of(last), "")
    log = recovered.log
    while (found := log.read_history()) is True:
        pass
    assert isinstance(found, Run)
    assert log.base == end_of(boundaries(disk, records)[0])
    assert log.read(log.base.seq, 1 << 20)[0]
    with pytest.raises(BadRecord):
        log.read_history()


def test_loading_history_during_a_truncation_loses_no_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """In a node, another thread loads the history and prepends its segments."""
    records = chain(20)
    disk = make_log(records)
    last = boundaries(disk, records)[1]
    add_checkpoint(disk, last)
    log = open_memory(disk).log
    fdatasync = disk.fdatasync

    def find_history(fd: int) -> None:
        while log.read_history() is True:
            pass
        fdatasync(fd)

    monkeypatch.setattr(disk, "fdatasync", find_history)
    kept = records[records.index(last) + 1]
    log.truncate(kept.last_seq)
    monkeypatch.undo()
    assert log.base.seq < last.last_seq
    log.close()
    recovered = open_memory(disk)
    assert (recovered.last_seq, recovered.findings) == (kept.last_seq, [])


@pytest.mark.parametrize("older", [True, False])
def test_recovery_skips_a_corrupt_checkpoint(older: bool) -> None:
    records = chain(15)
    disk = make_log(records)
    first, second = boundaries(disk, records)[:2]
    if older:
        add_checkpoint(disk, first, [("SET", b"older", b"")])
    path = add_checkpoint(disk, second, [("SET", b"newer", b"")]).path
    data = bytearray(disk.file(path).data)
    data[-1] ^= 1
    disk.put(path, bytes(data))
    state = State()
    recovered = open_with(disk, state)
    assert [str(path) in text for text in recovered.findings] == [True]
    assert state.begun == [second.last_seq, first.last_seq if older else 0]
    assert state.entries == ([("SET", b"older", b"")] if older else [])
    assert raws(state.records) == raws(records[records.index(first) + 1 :] if older else records)
    assert (recovered.identity.set_aside, recovered.last_seq) == ("", records[-1].last_seq)


def test_log_that_ends_before_its_checkpoint_counts_as_data_loss() -> None:
    records = chain(15)
    disk = make_log(records)
    after = chain(3, after=records[-1])[-1]
    add_checkpoint(disk, after)
    recovered = open_memory(disk)
    assert "all segments of the log are missing" in recovered.identity.set_aside
    assert (recovered.base, recovered.last_seq) == (end_of(after), after.last_seq)
    assert recovered.time_ms == after.time_ms, "cluster time must not decrease"
    recovered.log.append(chain(1, after=after))
    recovered.log.close()
    assert open_memory(disk).last_seq == after.last_seq + 2


def test_repair_rejects_a_header_that_compaction_has_removed() -> None:
    records = chain(30)
    disk = make_log(records)
    ends = boundaries(disk, records)
    add_checkpoint(disk, ends[2])
    log = open_memory(disk).log
    assert log.compact([ends[2].last_seq], 0, 1 << 30) == end_of(ends[2])
    with pytest.raises(DoesNotFit, match="removed by compaction"):
        log.repair(end_of(ends[0]), ends[0].last_seq, b"")
    log.repair(end_of(ends[2]), ends[2].last_seq, b"")


def test_compaction_removes_segments_covered_by_verified_checkpoints() -> None:
    records = chain(30)
    disk = make_log(records)
    ends = boundaries(disk, records)
    for end in ends[1:4]:
        add_checkpoint(disk, end)
    log = open_memory(disk).log
    while log.read_history():
        pass
    assert log.base == BEGINNING
    verified = [end.last_seq for end in ends[1:4]]
    size = len(disk.file(segment_paths(disk)[3]).data)
    assert log.compact(verified, 3 * size + size // 2) == BEGINNING, "the whole log is retained"
    assert log.compact(verified, size + 1) == end_of(ends[1])
    assert len(disk.listdir(DIRECTORY / "checkpoints")) == 3
    assert log.compact(verified, 0) == end_of(ends[2])
    assert log.compact(verified[:-1], 0, 1 << 30) == end_of(ends[2]), "an unverified checkpoint replaces nothing"
    assert log.compact(verified, 0, 1) == end_of(ends[3])
    assert log.read(ends[0].last_seq, 100) == (b"", ends[0].last_seq)
    assert log.read(ends[3].last_seq, 1 << 20)[0]
    log.close()
    assert open_memory(disk).findings == []


def test_truncating_a_diverged_log_deletes_later_checkpoints() -> None:
    records = chain(30)
    disk = make_log(records)
    ends = boundaries(disk, records)
    for end in ends[1:3]:
        add_checkpoint(disk, end)
    log = open_memory(disk).log
    log.truncate_diverged(ends[1].last_seq, "its records differ")
    log.close()
    recovered = open_memory(disk)
    assert recovered.checkpoint is not None
    assert recovered.checkpoint.end == end_of(ends[1])
    log = recovered.log
    log.truncate_diverged(0, "its records differ")
    log.close()
    assert not disk.listdir(DIRECTORY / "checkpoints")
    recovered = open_memory(disk)
    assert not recovered.identity.may_vote
    assert (recovered.last_seq, recovered.base, recovered.cut) == (0, BEGINNING, None)
    recovered.log.append(records)


def test_recovery_loads_the_newest_checkpoint_and_deletes_a_partial_one() -> None:
    records = chain(15)
    disk = make_log(records)
    made = [add_checkpoint(disk, last) for last in boundaries(disk, records)[:2]]
    disk.put(made[1].path.with_name("00000000000000000099.checkpoint.tmp"), b"half")
    assert open_memory(disk).checkpoint == made[1]
    assert disk.listdir(made[0].path.parent) == [each.path.name for each in made]


def test_missing_segment_after_the_checkpoint_is_a_gap() -> None:
    records = chain(15)
    disk = make_log(records)
    first, second = boundaries(disk, records)[:2]
    add_checkpoint(disk, first)
    for path in segment_paths(disk)[:2]:
        disk.remove(path)
    with pytest.raises(DamageError) as caught:
        open_memory(disk)
    assert [(gap.first_seq, gap.last_seq) for gap in caught.value.gaps] == [(first.last_seq + 1, second.last_seq)]
