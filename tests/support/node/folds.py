"""Folds random logs into checkpoints under small limits."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from random import Random

import msgpack
import pytest

from kvnode.log.checkpoint import StoredState, write_checkpoint
from kvnode.log.files import Files
from kvnode.log.mark import RecordEnd
from kvnode.node.checkpoint_builder import fold, runs
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.effects import Entry, wrap
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.registry import effects_of

KIB = 1024
MIB = 1024 * KIB
NAMES = [b"", *(b"key %d" % number for number in range(7))]
NUMBERS = [0, 1, 7, 15]


def set_limits(monkeypatch: pytest.MonkeyPatch, run: int, step: int, block: int, merged: int) -> None:
    monkeypatch.setattr(fold, "RUN_BYTES", run)
    monkeypatch.setattr(fold, "MERGED_RUNS_MAX", merged)
    monkeypatch.setattr(runs, "FILE_STEP_BYTES", step)
    monkeypatch.setattr(runs, "BLOCK_BYTES", block)


def folded(files: Files, place: Path, before: StoredState | None, log: Iterable[Entry], batch: int) -> Iterator[Entry]:
    """Entries pass through msgpack, so that they share no objects, as when they are read from a log."""
    folding, entries = Folding(files, place), iter(log)
    while some := list(islice(entries, batch)):
        data = msgpack.packb(some)
        folding.add(msgpack.unpackb(data, use_list=False), len(data))
    return folding.entries(before, lambda _: None)


def stored(files: Files, directory: Path, seq: int, entries: Iterable[Entry]) -> StoredState:
    return StoredState(files, write_checkpoint(files, directory, "cluster", RecordEnd(seq, 1, 0), 0, entries).path)


def state_of(keyspace: KeySpace, names: Iterable[bytes]) -> list[Entry]:
    keys = [key for key in sorted(names) if keyspace.lookup(key) is not None]
    return [entry for key in keys for entry in effects_of(key, keyspace.lookup(key), keyspace.expires_ms(key))]


def random_effect(random: Random, keyspace: KeySpace) -> Entry:
    """Return an effect that is possible in `keyspace`, and apply it."""
    key, other = random.sample(NAMES, 2)
    data = random.randbytes(random.choice((1, 1, 1, 1, 40, 40, 300, 40 * KIB)))
    entries = state_of(keyspace, [key])
    choices: list[Entry] = [("SET", key, data)]
    if not entries:
        choices += [("HSET", key, data[:1], data)] * 2 + [("SETRANGE", key, 3, data)]
    elif entries[0][0] == "HSET":
        choices += [("HSET", key, data[:1], data)] * 4 + [("HDEL", key, entries[0][2])] * 2
    else:
        choices += [("APPEND", key, data), ("UPD", key, data), ("SETRANGE", key, 1, data)] * 2
    if entries:
        choices += [("RENAME", key, other)] * 5 + [("EXPIREAT", key, random.randint(1, 99))] * 2
        choices += [("PERSIST", key), ("DEL", key)]
    effect = ("FLUSHALL",) if random.random() < 0.005 else random.choice(choices)
    keyspace.apply([effect])
    return effect


def random_entry(random: Random, databases: dict[int, KeySpace]) -> tuple:
    """Return a possible entry and apply it. Each database is modelled by a key space of its own."""
    number, kind = random.choice(NUMBERS), random.random()
    if kind < 0.005:
        for keyspace in databases.values():
            keyspace.flush()
        return ("FLUSHALL",)
    if kind < 0.02:
        databases[number].flush()
        return wrap(number, ("FLUSHDB",))
    if kind < 0.05:
        return random.choice(("PUBLISH", "SPUBLISH")), random.choice(NAMES), b"message"
    effect = random_effect(random, databases[number])
    return wrap(number, ("FLUSHDB",) if effect == ("FLUSHALL",) else effect)
