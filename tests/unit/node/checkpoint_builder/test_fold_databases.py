"""Tests that checkpoints hold every database, and that a member accepts only valid entries for them."""

from __future__ import annotations

import tracemalloc
from itertools import chain
from pathlib import Path
from random import Random

import pytest

from kvnode.invariant import InvariantError
from kvnode.log.checkpoint import find_key
from kvnode.log.files import REAL
from kvnode.log.record import encode
from kvnode.net.frames import FrameError
from kvnode.node.peers.record_validation import find_damage
from kvnode.store.effects import wrap
from kvnode.store.keyspace import KeySpace
from tests.support.forms import size
from tests.support.log.memory_disk import MemoryDisk
from tests.support.node.folds import KIB, MIB, NAMES, NUMBERS, folded, random_entry, set_limits, state_of, stored


@pytest.mark.parametrize("first_seed", [0, 30])
def test_each_database_folds_to_its_replayed_state(first_seed, monkeypatch):
    for seed in range(first_seed, first_seed + size(5, 5, long=30)):
        random, disk, before = Random(seed), MemoryDisk(), None
        databases = {number: KeySpace() for number in NUMBERS}
        pick = random.choice
        set_limits(monkeypatch, pick((1, 900, 3000, MIB)), pick((4 * KIB, MIB)), pick((100, 64 * KIB)), pick((2, 99)))
        for seq in range(1, 5):
            log = [("VERSION", 2)]
            for _ in range(random.randrange(80)):
                effects = [random_entry(random, databases) for _ in range(pick((1, 1, 3)))]
                log.append(effects[0] if len(effects) == 1 else ("TX", effects))
            expected = [wrap(number, entry) for number in NUMBERS for entry in state_of(databases[number], NAMES)]
            entries = list(folded(disk, Path("/runs"), before, log, pick((1, 5))))
            assert entries == [("VERSION", 2), *expected], f"{seed=}"
            before = stored(disk, Path("/data"), seq, entries)
            key = pick(NAMES)
            values = {
                number: [wrap(number, entry) for entry in state_of(databases[number], [key])] for number in NUMBERS
            }
            assert {number: find_key(disk, before.path, key, number) for number in NUMBERS} == values
            assert find_key(disk, before.path, key, None) == list(chain(*values.values()))


def queue(number: int):
    """A list that is never empty, and passes 8 MiB of elements."""
    yield wrap(number, ("RPUSH", b"queue", b"first"))
    for job in range(4_000):
        yield wrap(number, ("LPUSH", b"queue", b"%02000d" % job))
        yield wrap(number, ("RPOP", b"queue", 1))


def everywhere():
    """Each database gets less than a run may hold, and all together get much more."""
    for key in range(150):
        for number in range(16):
            yield wrap(number, ("SET", b"%03d" % key, bytes(1500)))


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        (lambda: queue(0), lambda: [("RPUSH", b"queue", b"%02000d" % 3_999)]),
        (lambda: queue(3), lambda: [("IN", 3, ("RPUSH", b"queue", b"%02000d" % 3_999))]),
        (everywhere, lambda: sorted(everywhere(), key=lambda entry: entry[1] if entry[0] == "IN" else 0)),
    ],
    ids=["busy list", "busy list in database 3", "all databases"],
)
def test_memory_is_bounded(log, expected, tmp_path, monkeypatch):
    set_limits(monkeypatch, 256 * KIB, 256 * KIB, 16 * KIB, 16)
    tracemalloc.start()
    try:
        after = stored(REAL, tmp_path, 1, folded(REAL, tmp_path / "runs", None, log(), 50))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2.5 * MIB
    assert list(chain.from_iterable(after.blocks())) == expected()
    assert max(map(len, after.blocks())) < 150


SET = ("SET", b"k", b"v")


def test_valid_entries_for_a_database_are_accepted():
    transaction = "TX", [("IN", 15, ("HSET", b"h", b"f", b"v")), ("IN", 15, ("RENAME", b"h", b"g")), SET]
    assert find_damage(encode(0, 1, 1, 0, 0, [("IN", 1, SET), transaction, ("IN", 2, ("FLUSHDB",))]).raw) is None


@pytest.mark.parametrize(
    "entry",
    [
        *[("IN", number, SET) for number in (0, 16, -1, 1000, True, b"1")],
        *[("IN", 1, effect) for effect in (("TX", [SET]), ("IN", 2, SET), ("FLUSHALL",), ("NOOP",), ("SET", b"k"), ())],
        ("IN", 1, ("PUBLISH", b"channel", b"message")),
        ("IN", 1, b"SET"),
        ("IN", 1),
        ("IN",),
        ("IN", 1, SET, SET),
    ],
    ids=repr,
)
def test_an_entry_that_cannot_be_applied_is_not_accepted_from_a_peer(entry):
    keyspace = KeySpace()
    with pytest.raises(InvariantError):
        keyspace.apply([entry])
    assert (keyspace.number, len(keyspace)) == (0, 0)
    for entries in ([entry], [("TX", [entry, SET])]):
        with pytest.raises(FrameError):
            find_damage(encode(0, 1, 1, 0, 0, entries).raw)
