"""Tests that the undo journal restores the committed state, with random effects, savepoints, commits and rollbacks."""

from __future__ import annotations

from random import Random
from typing import Any

import msgpack
import pytest

from kvnode.store.effects import Entry, wrap
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KEY_EFFECTS, SCRIPT_EFFECTS, KeySpace
from kvnode.store.table import SPREAD_MIN, free_some
from kvnode.store.types.hashes import HASH, times_of
from kvnode.store.types.packed import SMALL
from kvnode.store.types.registry import TYPES, effects_of, type_name
from kvnode.store.types.strings import IN_PLACE_BYTES, STRING
from kvnode.store.view import View, indexed
from tests.support.forms import size
from tests.support.key_space import content
from tests.support.leader import drain
from tests.support.store.hosts import new_evaluation

KEYS = [b"a", b"b", b"c"]
NUMBERS = [0, 1, 15]
LENGTHS = [0, 1, IN_PLACE_BYTES // 2, IN_PLACE_BYTES - 1, IN_PLACE_BYTES, 3 * IN_PLACE_BYTES]
COUNTS = [1, 2, SMALL.count, SMALL.count + 1, SPREAD_MIN // 4, SPREAD_MIN + 1]
FIELDS = [b"%d" % number for number in range(max(COUNTS))]


def random_effect(random: Random, keyspace: KeySpace) -> Entry:
    """Return an effect that is valid in the key space's current state."""
    key, other = random.sample(KEYS, 2)
    if random.random() < 0.1:
        return random.choice(
            [("FLUSHALL",), ("FLUSHDB",), ("SCRIPTFLUSH",), ("SCRIPTLOAD", key), ("SCRIPTLOAD", other)]
        )
    data, count = random.randbytes(random.choice(LENGTHS)), random.choice(COUNTS)
    value = random.randbytes(random.choice([0, 3, SMALL.size // 2] if count <= 2 else [0, 3]))
    set_, setrange = ("SET", key, data), ("SETRANGE", key, random.choice(LENGTHS), data)
    hset = ("HSET", key, *(item for field in FIELDS[:count] for item in (field, value)))
    hdel = ("HDEL", key, *random.choice([FIELDS[:count], FIELDS[count - 1 :]]))
    generic = [
        set_,
        random.choice([("DEL", key), ("EVICT", key), ("EMPTY", key, 1), ("RENAMED", key)]),
        ("EXPIREAT", key, random.randint(1, 3)),
        ("PERSIST", key),
        ("RENAME", key, other),
    ]
    choices: dict[str, list[Entry]] = {
        "none": [set_, setrange, hset, hset],
        "string": [*generic, ("UPD", key, data), ("APPEND", key, data), setrange, setrange],
        "hash": [*generic, *[hset, hdel] * 4],
    }
    stored = keyspace.lookup(key)
    if type_name(stored) == "hash":
        fields = HASH.read(stored).sorted_items()[: 2 * count : 2]
        times = [item for field in fields for item in (field, b"%d" % random.randint(1, 3))]
        choices["hash"].append(("HEXPIREAT", key, *times))
        choices["hash"] += [("HPERSIST", key, *fields)] * 3 if times_of(stored).count else []
    return random.choice(choices[type_name(keyspace.lookup(key))])


def state_of(keyspace: KeySpace) -> tuple[Any, ...]:
    """Return the content, memory and scripts, after checking that the indexes agree with the content."""
    selected, memory = keyspace.number, []
    for number in NUMBERS:
        keyspace.select(number)
        expiries = {key: keyspace.expires_ms(key) for key in KEYS if keyspace.lookup(key) is not None}
        with drain(indexed(View(keyspace))) as snapshot:
            assert [key for keys in snapshot.slices() for key in keys] == list(expiries)
        first_ms = min(filter(None, expiries.values()), default=None)
        assert keyspace.db.expiries.expired(10, len(KEYS)) == [key for key in expiries if expiries[key] == first_ms]
        memory.append(keyspace.db.memory)
    keyspace.select(selected)
    return content(keyspace), len(keyspace), memory, keyspace.scripts.sorted_items()


def replayed(entries: list[Entry]) -> KeySpace:
    keyspace = KeySpace()
    keyspace.apply(msgpack.unpackb(msgpack.packb(entries), use_list=False))
    return keyspace


def check(keyspace: KeySpace, log: list[Entry]) -> None:
    """Compare the key space with a replay of `log`, and with a copy that is loaded from its own dump."""
    dump: list[Entry] = [("SCRIPTLOAD", source) for source in keyspace.scripts.sorted_items()[1::2]]
    for number, db in keyspace.databases.items():
        for key in filter(lambda key: db.get(key) is not None, KEYS):
            dump += [wrap(number, effect) for effect in effects_of(key, db.get(key), db.expiries.time_of(key))]
    assert state_of(keyspace) == state_of(replayed(log)) == state_of(replayed(dump))


def run_command(random: Random, evaluation: Evaluation) -> None:
    """Apply a few effects as one entry, and roll some of them back to nested savepoints."""
    first = len(evaluation.effects)
    savepoints = []
    for _ in range(random.randint(1, 6)):
        if random.random() < 0.3:
            evaluation.keyspace.select(random.choice(NUMBERS))
        if random.random() < 0.15:
            savepoints.append((evaluation.savepoint(), state_of(evaluation.keyspace)))
        effect = random_effect(random, evaluation.keyspace)
        if effect[0] == "SET":
            evaluation.set(effect[1], effect[2], random.randint(0, 1))
        else:
            evaluation.apply(effect)
        while savepoints and random.random() < 0.4:
            savepoint, expected = savepoints.pop()
            evaluation.roll_back_to(savepoint)
            assert (evaluation.savepoint(), state_of(evaluation.keyspace)) == (savepoint, expected)
    evaluation.keyspace.select(0)
    evaluation.finish(first)


@pytest.mark.parametrize("seed", range(size(2, 5, long=20)))
def test_a_rollback_restores_the_state_of_the_remaining_log(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(seed)
    monkeypatch.setattr("kvnode.store.evaluation.UNDO_SLICE", 7)
    keyspace = KeySpace()
    evaluation = new_evaluation(keyspace)
    log: list[Entry] = []
    uncommitted: list[int] = []  # the last seq of each record
    commit_seq = 0
    for step in random.choices(["run", "log", "commit", "free", "roll back"], [6, 4, 3, 1, 2], k=100):
        if step == "run":
            run_command(random, evaluation)
        elif step == "log" and evaluation.effects:
            log += evaluation.mark_logged(len(log) + len(evaluation.effects))
            uncommitted.append(len(log))
        elif step == "commit" and uncommitted:
            commit_seq = uncommitted.pop(0)
            evaluation.journal.commit(commit_seq)
        elif step == "free":
            free_some(keyspace.garbage, random.choice([1, 1_000, 100_000]))
        elif step == "roll back":
            logged = random.random() < 0.5
            evaluation.roll_back(logged=logged)
            while evaluation.is_rolling_back:
                evaluation.undo_some(random.choice([1, 50, 5_000]))
                free_some(keyspace.garbage)
            if logged:
                del log[commit_seq:], uncommitted[:]
            assert [batch.last_seq for batch in evaluation.journal.batches] == uncommitted
            check(keyspace, log)
    check(keyspace, log + evaluation.effects)


def test_the_random_effects_cover_strings_and_hashes_in_every_representation() -> None:
    random, keyspace = Random(0), KeySpace()

    def form_of(key: bytes) -> str:
        value = keyspace.lookup(key)
        return "spread" if len(getattr(value, "dicts", ())) > 1 else type(value).__name__

    verbs, changes = set(), set()
    for _ in range(2_000):
        effect = random_effect(random, keyspace)
        before = [*map(form_of, KEYS)]
        keyspace.apply_entry(effect)
        verbs.add(effect[0])
        if effect[0] != "RENAME":
            changes.update(zip(before, map(form_of, KEYS), strict=True))
    of_other_types = {verb for type_ in TYPES.values() if type_ not in (STRING, HASH) for verb in type_.effects}
    assert verbs == {*KEY_EFFECTS, *SCRIPT_EFFECTS, "RENAME", "FLUSHDB", "FLUSHALL"} - of_other_types
    for one, other in (("bytes", "bytearray"), ("PackedHash", "Hash"), ("Hash", "spread"), ("PackedHash", "spread")):
        assert {(one, other), (other, one)} <= changes


def test_a_long_rollback_runs_in_slices() -> None:
    evaluation = new_evaluation(KeySpace())
    for number in range(10_000):
        evaluation.set(b"%d" % number, b"")
        if number % 3_000 == 0:
            evaluation.mark_logged(number + 1)
    evaluation.roll_back(logged=True)
    left = [len(evaluation.keyspace)]
    while evaluation.is_rolling_back:
        evaluation.undo_some(2_000)
        left.append(len(evaluation.keyspace))
    assert left[:5] == [8_000, 6_000, 4_000, 2_000, 0]
