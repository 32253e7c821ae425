"""Tests that folding handles renames and stays within its memory and disk limits, which are lowered here."""

from __future__ import annotations

import tracemalloc
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from random import Random
from typing import Any

import msgpack
import pytest

from kvnode.log.checkpoint import checkpoint_path, read_checkpoint
from kvnode.log.files import REAL
from kvnode.node.checkpoint_builder.fold import FoldError, make_checkpoint
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from tests.support.cli.small_logs import FIRST, append, flip, open_or_make
from tests.support.forms import size
from tests.support.log.memory_disk import MemoryDisk
from tests.support.node.folds import KIB, MIB, NAMES, folded, random_effect, set_limits, state_of, stored


@pytest.mark.parametrize("first_seed", range(0, 200, 50))
def test_renames_fold_to_the_replayed_state(first_seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in range(first_seed, first_seed + size(8, 8, long=50)):
        random, keyspace, disk = Random(seed), KeySpace(), MemoryDisk()
        pick = random.choice
        set_limits(monkeypatch, pick((1, 900, 3000, MIB)), pick((4 * KIB, MIB)), pick((100, 64 * KIB)), pick((2, 99)))
        before = None
        for seq in range(1, 5):
            log: list[Entry] = [("VERSION", 2), ("SCRIPTLOAD", b"return 1")] if seq == 1 else []
            for _ in range(random.randrange(40)):
                effects = [random_effect(random, keyspace) for _ in range(pick((1, 1, 3)))]
                log.append(effects[0] if len(effects) == 1 else ("TX", effects))
            entries = list(folded(disk, Path("/runs"), before, log, 1))
            assert entries == [("VERSION", 2), ("SCRIPTLOAD", b"return 1"), *state_of(keyspace, NAMES)], f"{seed=}"
            before = stored(disk, Path("/data"), seq, entries)


def hash_of(key: bytes, size: int) -> Iterator[Entry]:
    return (("HSET", key, b"%d" % field, bytes(KIB)) for field in range(size // KIB))


def hashes(count: int) -> Iterator[Entry]:
    return chain.from_iterable(hash_of(b"hash %03d" % number, 128 * KIB) for number in range(count))


def name_chain() -> Iterator[Entry]:
    """One value passes through many names, and each name is used again."""
    yield "RENAME", b"hash 000", b"0"
    for number in range(15_000):
        yield "RENAME", b"%d" % number, b"%d" % (number + 1)
        yield "SET", b"%d" % number, b""


def rotation() -> Iterator[Entry]:
    """Every value of the checkpoint moves to the next key, and is then changed."""
    for number in reversed(range(48)):
        yield "RENAME", b"hash %03d" % number, b"hash %03d" % (number + 1)
        yield from hash_of(b"hash %03d" % (number + 1), 32 * KIB)


def refilled() -> Iterator[Entry]:
    """The hash vanishes with its last field and is created again, with no DEL that would let the fold skip it."""
    fields = [b"%d" % number for number in range(1100)]
    for _ in range(40):
        yield "HSET", b"h", *chain.from_iterable((field, bytes(100)) for field in fields)
        yield "HDEL", b"h", *fields


WORKLOADS: dict[str, tuple[Callable[[], Iterable[Entry]], int]] = {
    "busy key": (lambda: (("HSET", b"h", b"f", b"%d" % number) for number in range(40_000)), 100),
    "busy string": (lambda: (("SETRANGE", b"s", number % 99, bytes(300)) for number in range(20_000)), 100),
    "tiny keys": (lambda: (("SET", number.to_bytes(2), b"") for number in range(50_000)), 100),
    "tiny hashes": (lambda: (("HSET", number.to_bytes(2), b"", b"") for number in range(15_000)), 100),
    "long keys": (lambda: (("HSET", bytes(20_000) + b"%d" % number, b"f", b"v") for number in range(500)), 1),
    "large values": (lambda: (("SET", b"%d" % (number % 50), bytes(128 * KIB)) for number in range(400)), 1),
    "large hashes": (lambda: hashes(48), 10),
    "refilled hash": (refilled, 1),
    "name chain": (name_chain, 100),
    "rotation": (rotation, 10),
}


@pytest.mark.parametrize("workload", size(["large values"], WORKLOADS))
def test_memory_and_temporary_files_are_bounded(workload: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    set_limits(monkeypatch, 256 * KIB, 256 * KIB, 16 * KIB, 16)
    log, batch = WORKLOADS[workload]
    keyspace, names = KeySpace(), {entry[1] for entry in hashes(48)}
    keyspace.apply(list(hashes(48)))
    before = stored(REAL, tmp_path, 1, state_of(keyspace, names))
    tracemalloc.start()
    try:
        after = stored(REAL, tmp_path, 2, folded(REAL, tmp_path / "runs", before, log(), batch))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 3.5 * MIB
    entries = list(log())
    keyspace.apply(entries)
    names |= {entry[2 if entry[0] == "RENAME" else 1] for entry in entries}
    assert list(chain.from_iterable(after.blocks())) == state_of(keyspace, names)
    temporary_bytes = sum(path.stat().st_size for path in tmp_path.glob("*.tmp"))
    assert temporary_bytes <= len(msgpack.packb(entries)) * 1.01 + 8 * len(names)


def test_a_short_log_needs_no_temporary_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """log/space.py reserves nothing for temporary files until the log reaches one step."""
    set_limits(monkeypatch, 16 * KIB, 256 * KIB, 16 * KIB, 4)
    log = [("SET", b"%d" % number, bytes(100)) for number in range(2000)]
    deque(folded(REAL, tmp_path / "runs", None, [*log, ("RENAME", b"0", b"1")], 10), maxlen=0)
    assert not list(tmp_path.iterdir())


def log_with_large_records(directory: Path) -> list[Any]:
    """Write a log of four entries and return the state after it."""
    log = open_or_make(directory, 64 * MIB)
    effects = [["SET", b"%d" % (number % 10), b"%0500d" % number] for number in range(20_000)]
    append(log, ["SET", b"first", b"1"])
    append(log, ["TX", effects], ["DEL", b"0"])
    append(log, ["APPEND", b"first", b"2"])
    log.close()
    return [*map(tuple, effects[-9:]), ("SET", b"first", b"12")]


def test_a_large_transaction_is_not_held_in_memory(tmp_path: Path) -> None:
    state = log_with_large_records(tmp_path)
    tracemalloc.start()
    try:
        make_checkpoint(REAL, tmp_path, 4)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 * MIB
    found: list[Any] = []
    assert read_checkpoint(REAL, checkpoint_path(tmp_path, 4), found.extend).end.seq == 4
    assert found == state


def test_corruption_in_a_large_record_is_detected(tmp_path: Path) -> None:
    log_with_large_records(tmp_path)
    flip(tmp_path / FIRST, 5 * MIB)
    with pytest.raises(FoldError, match="checksum mismatch"):
        make_checkpoint(REAL, tmp_path, 4)


def test_a_large_record_that_changes_between_its_two_reads_is_detected(tmp_path: Path) -> None:
    log_with_large_records(tmp_path)
    calls = 0

    def corrupt_after_the_first_read() -> None:
        nonlocal calls
        calls += 1
        if calls == 60:  # The first read takes 40 calls.
            data = (tmp_path / FIRST).read_bytes()
            flip(tmp_path / FIRST, data.rindex(b"19999"))

    with pytest.raises(FoldError, match="checksum mismatch"):
        make_checkpoint(REAL, tmp_path, 4, corrupt_after_the_first_read)
