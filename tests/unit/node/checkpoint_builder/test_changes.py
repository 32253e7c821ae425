"""Tests that compacting a log in any grouping gives the same minimal log, and the same state as a full replay."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.invariant import InvariantError
from kvnode.node.checkpoint_builder.changes import LogChanges, Preamble, fold
from kvnode.store.digest import digest
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.stored_digest import digest_of_log
from kvnode.store.view import View
from tests.support.key_space import content, plain
from tests.support.leader import drain as finish

KEYS = st.sampled_from([b"", b"a", b"ab", b"b", b"\xff"])
VALUES = st.binary(max_size=3)
WANTED = st.lists(
    st.tuples(
        st.sampled_from(["SET", "SET", "UPD", "DEL", "APPEND", "SETRANGE", "HSET", "HSET", "HDEL"])
        | st.sampled_from(["EXPIREAT", "PERSIST", "TX", "FLUSHALL", "NOOP", "LEVEL"]),
        KEYS,
        VALUES,
    )
)


def history(wanted: list[tuple[str, bytes, bytes]]) -> list[Entry]:
    """Return a valid sequence of entries for the requested operations."""
    keyspace = KeySpace()
    entries: list[Entry] = []
    for verb, key, value in wanted:
        entry = entry_of(keyspace, verb, key, value)
        keyspace.apply([entry])
        entries.append(entry)
    return entries


def entry_of(keyspace: KeySpace, verb: str, key: bytes, value: bytes) -> Entry:
    """Return an entry for this operation, or for a similar one if the key's state does not allow it."""
    there = plain(keyspace.lookup(key))
    match verb, there:
        case ("TX", _):
            return "TX", (("SET", key, value), ("APPEND", key, b"!"), ("EXPIREAT", key, 7), ("SET", b"b", value))
        case ("FLUSHALL" | "NOOP", _):
            return (verb,)
        case ("LEVEL", _):
            return "LEVEL", 1
        case ("HSET", dict() | None):
            return "HSET", key, value, b"1", b"f", value
        case ("HDEL", dict()):
            return "HDEL", key, next(iter(there))
        case ("SET", _) | ("HSET" | "HDEL", _) | (_, None):
            return "SET", key, value
        case ("EXPIREAT", _):
            return "EXPIREAT", key, 5 + len(value)
        case ("DEL" | "PERSIST", _):
            return verb, key
        case (_, dict()):
            return "DEL", key
        case ("SETRANGE", _):
            return "SETRANGE", key, 2, value + b"."
        case _:
            return verb, key, value


def folded(shortest: list[Entry], entries: list[Entry]) -> list[Entry]:
    """Fold `entries` in two runs, as when their changes do not fit in memory."""
    first, second = LogChanges(Preamble()), LogChanges(Preamble())
    first.add(entries[: len(entries) // 2])
    second.add(entries[len(entries) // 2 :])
    runs = [changes.databases[0].in_order() for changes in ([second] if second.flushed else [first, second])]
    return list(fold(iter([] if first.flushed or second.flushed else shortest), runs, lambda: None))


@given(WANTED, st.lists(st.integers(0, 30)))
def test_folding_in_any_grouping_matches_a_full_replay(wanted: list[tuple[str, bytes, bytes]], cuts: list[int]) -> None:
    entries = history(wanted)
    at_once = folded([], entries)
    step_by_step: list[Entry] = []
    places = [0, *sorted(min(cut, len(entries)) for cut in cuts), len(entries)]
    for start, end in pairwise(places):
        step_by_step = folded(step_by_step, entries[start:end])
    assert step_by_step == at_once
    replayed = KeySpace()
    replayed.apply(entries)
    loaded = KeySpace()
    loaded.apply(at_once)
    keys = [entry[1] for entry in at_once]
    assert keys == sorted(keys)
    assert content(loaded) == content(replayed)
    assert digest_of_log(at_once) == (len(loaded), finish(digest(View(replayed))))


def test_folding_rejects_an_unknown_entry() -> None:
    with pytest.raises(InvariantError, match="cannot compact entry"):
        folded([], [("GEOADD", b"key", b"value")])
