"""Tests that building a checkpoint from the log is atomic and produces the same bytes in any number of steps."""

from __future__ import annotations

import errno
import itertools
import os
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.record import Record, encode
from kvnode.node.checkpoint_builder import fold, runs
from kvnode.node.checkpoint_builder.fold import FoldError, make_checkpoint
from kvnode.store.keyspace import KeySpace
from tests.support.key_space import plain
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure
from tests.support.log.memory_logs import DIRECTORY, make_log, open_memory, segment_paths
from tests.support.node.forged_records import forged


def history(seed: int, count: int = 60, *, flushes: bool = True) -> list[Record]:
    """Return records with a valid random sequence of entries. Every tenth record is a CHECKPOINT."""
    random, keyspace, records = Random(seed), KeySpace(), list[Record]()
    for number in range(count):
        entries: list[Any] = []
        for _ in range(random.randint(1, 4)):
            key, value = b"key %d" % random.randrange(8), b"%d" % random.randrange(1000)
            is_there = keyspace.lookup(key) is not None
            kind = random.random()
            entry: Any = ("UPD" if is_there else "SET", key, value)
            if kind < 0.2 and is_there:
                entry = ("DEL", key)
            elif kind < 0.5 and is_there:
                entry = ("APPEND", key, value)
            elif kind < 0.52 and flushes:
                entry = ("FLUSHALL",)
            keyspace.apply([entry])
            entries.append(entry)
        entries = [("CHECKPOINT",)] if number % 10 == 9 else entries
        if entries == [("CHECKPOINT",)]:
            keyspace = KeySpace()
            for record in records:
                keyspace.apply(record.entries)
        last = records[-1] if records else None
        seq = last.last_seq + 1 if last else 1
        records.append(encode(last.checksum if last else 0, seq, 1, 1000 + seq, seq - 1, entries))
    return records


def sealed_log(records: list[Record]) -> MemoryDisk:
    """Write a log that starts a new segment after each CHECKPOINT, as a node does."""
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=1 << 20).log
    log.save_hard_state(1, None)
    for record in records:
        log.append([record])
        if record.entries == [("CHECKPOINT",)]:
            log.seal()
    log.close()
    return disk.copy()


def checkpoint_entry_seqs(records: list[Record]) -> list[int]:
    return [record.last_seq for record in records if record.entries == [("CHECKPOINT",)]]


def contents(disk: MemoryDisk, seq: int) -> dict[bytes, bytes]:
    found: list[Any] = []
    read_checkpoint(disk, checkpoint_path(DIRECTORY, seq), found.extend)
    assert [entry[1] for entry in found] == sorted({entry[1] for entry in found})
    return {key: value for _, key, value in found}


@pytest.mark.parametrize("run_bytes", [1 << 20, 150])
@pytest.mark.parametrize("seed", range(20))
def test_incremental_and_single_step_checkpoints_are_identical(
    seed: int, run_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fold, "RUN_BYTES", run_bytes)
    monkeypatch.setattr(runs, "FILE_STEP_BYTES", run_bytes)
    records = history(seed)
    seqs = checkpoint_entry_seqs(records)
    at_once, in_steps = make_log(records), make_log(records)
    whole = make_checkpoint(at_once, DIRECTORY, seqs[-1])
    for seq in seqs:
        made = make_checkpoint(in_steps, DIRECTORY, seq)
    assert made == whole
    assert at_once.contents()[str(whole.path)] == in_steps.contents()[str(made.path)]
    assert not [name for name in in_steps.listdir(whole.path.parent) if name.endswith(".tmp")]
    replayed = KeySpace()
    for record in records:
        if record.last_seq <= seqs[-1]:
            replayed.apply(record.entries)
    found = contents(in_steps, seqs[-1])
    assert found == {key: plain(replayed.lookup(key)) for key in found}
    assert len(found) == len(replayed)


def test_corrupt_base_checkpoint_is_skipped_if_the_log_is_retained() -> None:
    records = history(1, flushes=False)
    seqs = checkpoint_entry_seqs(records)
    disk = make_log(records)
    wanted = make_checkpoint(disk, DIRECTORY, seqs[2])
    disk.remove(wanted.path)
    path = make_checkpoint(disk, DIRECTORY, seqs[1]).path
    disk.put(path, disk.contents()[str(path)][:-3])
    assert make_checkpoint(disk, DIRECTORY, seqs[2]) == wanted
    disk.remove(wanted.path)
    disk.remove(segment_paths(disk)[0])
    with pytest.raises(FoldError, match="truncated record"):
        make_checkpoint(disk, DIRECTORY, seqs[2])
    assert checkpoint_seqs(disk, DIRECTORY) == [seqs[1]]


def test_checkpoint_is_not_built_from_a_segment_of_another_history() -> None:
    records = history(2)
    seq = checkpoint_entry_seqs(records)[0]
    disk, other = sealed_log(records), sealed_log(forged(records, 1))
    first = segment_paths(disk)[0]
    intact = disk.contents()[str(first)]
    disk.put(first, other.contents()[str(first)])
    with pytest.raises(FoldError, match=f"the log after seq {seq} does not continue"):
        make_checkpoint(disk, DIRECTORY, seq)
    assert checkpoint_seqs(disk, DIRECTORY) == []
    disk.put(first, intact)
    assert make_checkpoint(disk, DIRECTORY, seq).end.seq == seq


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
def test_disk_error_preserves_the_previous_checkpoint(number: int) -> None:
    records = history(2)
    first, second = checkpoint_entry_seqs(records)[:2]
    for failing in itertools.count():
        disk = sealed_log(records)
        make_checkpoint(disk, DIRECTORY, first)
        disk.calls.clear()
        disk.fail_at = {failing: OSError(number, os.strerror(number))}
        with suppress(OSError, FoldError):
            make_checkpoint(disk, DIRECTORY, second)
            break
        again = disk.copy()
        assert open_memory(disk).checkpoint is not None
        assert make_checkpoint(again, DIRECTORY, second).end.seq == second
    assert failing > 5


@pytest.mark.parametrize("model", MODELS)
def test_crash_leaves_the_previous_or_the_new_checkpoint_usable(model: str) -> None:
    records = history(2)
    first, second = checkpoint_entry_seqs(records)[:2]
    calls, found = 0, set()
    is_done = False
    while not is_done:
        disk = sealed_log(records)
        make_checkpoint(disk, DIRECTORY, first)
        disk.calls.clear()
        disk.stop_at = calls
        with suppress(PowerFailure):
            make_checkpoint(disk, DIRECTORY, second)
            is_done = True
        after = disk.after_crash(model, calls)
        recovered = open_memory(after)
        assert recovered.checkpoint is not None
        assert (recovered.last_seq, recovered.findings) == (records[-1].last_seq, [])
        found.add(recovered.checkpoint.end.seq)
        assert not [name for name in after.listdir(DIRECTORY / "checkpoints") if name.endswith(".tmp")]
        calls += 1
    assert found == {first, second}
