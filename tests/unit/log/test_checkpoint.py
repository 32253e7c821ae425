"""Tests that checkpoints are written atomically and that any corrupt byte is detected."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any

import msgpack
import pytest

from kvnode.log import checkpoint as module
from kvnode.log import files
from kvnode.log.checkpoint import Checkpoint, read_checkpoint, write_checkpoint
from kvnode.log.errors import ForeignLogError
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, frame
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure
from tests.support.log.memory_logs import DIRECTORY

ENTRIES = [("SET", b"key %02d" % number, b"value") for number in range(30)]
END = RecordEnd(42, 3, 12345)


@pytest.fixture(autouse=True)
def _small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BLOCK_BYTES", 100)


def write(disk: MemoryDisk, entries: Sequence[Any] = ENTRIES) -> Checkpoint:
    return write_checkpoint(disk, DIRECTORY, "cluster", END, 1000, entries)


@pytest.mark.parametrize("count", [0, 1, 5, 30])
def test_checkpoint_round_trips(count: int) -> None:
    disk = MemoryDisk()
    written = write(disk, ENTRIES[:count])
    seen: list[Any] = []
    assert read_checkpoint(disk, written.path, seen.extend) == written
    assert seen == ENTRIES[:count]
    assert (written.end, written.time_ms, written.entries) == (END, 1000, count)
    assert written.path.name == "00000000000000000042.checkpoint"
    assert written.size == len(disk.file(written.path).data)
    assert write(MemoryDisk(), ENTRIES[:count]).digest == written.digest


def test_every_corrupt_byte_and_truncation_is_detected() -> None:
    disk = MemoryDisk()
    path = write(disk).path
    data = bytes(disk.file(path).data)
    for at in range(len(data)):
        for bad in (data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data[:at]):
            disk.put(path, bad)
            with pytest.raises(BadRecord):
                read_checkpoint(disk, path)
    disk.put(path, data + b"\0")
    with pytest.raises(BadRecord, match="unexpected data after"):
        read_checkpoint(disk, path)


def test_reordered_and_missing_blocks_are_detected() -> None:
    """Each block still has a valid checksum."""
    disk = MemoryDisk()
    path = write(disk).path
    data = bytes(disk.file(path).data)
    ends = [0]
    while ends[-1] < len(data):
        ends.append(ends[-1] + 11 + int.from_bytes(data[ends[-1] + 7 : ends[-1] + 11]))
    frames = [data[start:end] for start, end in pairwise(ends)]
    assert len(frames) > 5
    for others in ([frames[0], frames[2], frames[1], *frames[3:]], [frames[0], *frames[2:]]):
        disk.put(path, b"".join(others))
        with pytest.raises(BadRecord, match="digest or block count mismatch"):
            read_checkpoint(disk, path)


def test_a_later_format_is_refused() -> None:
    disk = MemoryDisk()
    path = write(disk).path
    disk.put(path, frame(msgpack.packb(["kvnode checkpoint", 3]))[0])
    with pytest.raises(ForeignLogError, match="versions 1 and 2"):
        read_checkpoint(disk, path)


@pytest.mark.parametrize("model", MODELS)
def test_checkpoint_is_complete_or_absent_after_a_crash(model: str) -> None:
    calls, found = 0, set()
    is_done = False
    while not is_done:
        disk = MemoryDisk()
        disk.mkdir(DIRECTORY)
        disk.fsync_dir(DIRECTORY.parent)
        disk.calls.clear()
        disk.stop_at = calls
        with suppress(PowerFailure):
            write(disk)
            is_done = True
        after = disk.after_crash(model, calls)
        path = module.checkpoint_path(DIRECTORY, END.seq)
        is_there = after.kind(path) == "file"
        if is_there:
            assert read_checkpoint(after, path).entries == len(ENTRIES)
        assert is_there or not is_done
        found.add(is_there)
        calls += 1
    assert found == {False, True}


@pytest.mark.parametrize("payload", [msgpack.packb(ENTRIES[:5])[:-1], msgpack.packb(ENTRIES[:5]) + b"\0", b"\xc1" * 99])
def test_a_block_that_is_not_msgpack_is_detected_without_decoding(payload: bytes) -> None:
    disk = MemoryDisk()
    path = write(disk).path
    data = bytes(disk.file(path).data)
    disk.put(path, data[: 11 + int.from_bytes(data[7:11])] + frame(payload)[0])
    with pytest.raises(BadRecord, match="not valid msgpack"):
        read_checkpoint(disk, path)


def test_a_checkpoint_reaches_the_disk_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "SYNC_STEP_BYTES", 1000)
    disk, unsynced = MemoryDisk(), []
    disk.on_call = lambda: unsynced.extend(
        len(file.data) - len(file.synced) for file in map(disk.file, disk.contents())
    )
    assert write(disk, ENTRIES * 20).size > 10_000
    assert 800 < max(unsynced) < 1200


def test_a_change_after_the_verification_is_detected() -> None:
    disk = MemoryDisk()
    verified = write(disk)
    state = module.StoredState(disk, verified.path, 0, verified.digest)
    assert [entry for block in state.blocks() for entry in block] == ENTRIES
    disk.file(verified.path).data[300] ^= 1
    with pytest.raises(BadRecord, match="checksum"):
        list(state.blocks())
    write(disk, ENTRIES[::-1])
    with pytest.raises(BadRecord, match="digest"):
        list(state.blocks())
