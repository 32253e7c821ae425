"""Tests the keyspace against a dict, with merges, snapshots and garbage collection interleaved at arbitrary points."""

from __future__ import annotations

from collections.abc import Callable

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule

from kvnode.invariant import InvariantError
from kvnode.store.database import MERGE_SLICE_BYTES, UNMERGED_SPARE
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import FREE_BYTES_SHIFT, FREE_SLICE, SPREAD_MIN, free_some
from kvnode.store.view import Snapshot, View, indexed
from tests.support.forms import size
from tests.support.leader import drain

FREE_SLICE_BYTES = FREE_SLICE << FREE_BYTES_SHIFT
NAMES = [b"", b"a", b"b", b"c", b"c\0", b"\xff"]
KEYS = st.sampled_from(NAMES)
VALUES = st.binary(max_size=3)


def merge(keyspace: KeySpace) -> None:
    while keyspace.merge_some():
        pass


def merged(keyspace: KeySpace) -> Snapshot:
    return drain(indexed(View(keyspace)))


def content(snapshot: Snapshot, start: bytes | None = None, end: bytes | None = None, count: int = 2) -> dict:
    slices = list(snapshot.slices(start, end, count=count))
    assert all(len(part) <= count for part in slices)
    keys = [key for part in slices for key in part]
    assert keys == sorted(keys)
    return dict(zip(keys, map(snapshot.get, keys), strict=True))


class KeySpaceMachine(RuleBasedStateMachine):
    snapshots = Bundle("snapshots")

    def __init__(self) -> None:
        super().__init__()
        self.keyspace = KeySpace()
        self.model: dict[bytes, bytes] = {}
        self.open_snapshots = 0

    def apply_to_model(self, entry: list) -> list:
        """Apply `entry` to the model and return it, or return a NOOP if its key is missing."""
        verb, *rest = entry
        match verb:
            case "TX":
                return [verb, [self.apply_to_model(effect) for effect in rest[0]]]
            case "FLUSHALL":
                self.model.clear()
            case "SET":
                self.model[rest[0]] = rest[1]
            case _ if rest[0] not in self.model:
                return ["NOOP"]
            case "UPD":
                self.model[rest[0]] = rest[1]
            case "DEL":
                del self.model[rest[0]]
            case "APPEND":
                self.model[rest[0]] += rest[1]
        return entry

    effects = st.one_of(
        st.tuples(st.sampled_from(["SET", "UPD", "APPEND"]), KEYS, VALUES).map(list),
        st.tuples(st.sampled_from(["SET", "UPD", "APPEND"]), KEYS, VALUES).map(list),
        st.tuples(st.just("DEL"), KEYS).map(list),
        st.just(("FLUSHALL",)),
    )
    entries = st.one_of(effects, effects, st.lists(effects, max_size=4).map(lambda effects: ["TX", effects]))

    @rule(entries=st.lists(entries, max_size=6))
    def apply(self, entries: list) -> None:
        possible = [self.apply_to_model(entry) for entry in entries]
        self.keyspace.apply(msgpack.unpackb(msgpack.packb(possible), use_list=False))

    @rule(count=st.integers(1, 3))
    def merge_some(self, count: int) -> None:
        self.keyspace.db.merge_some(count)

    @rule(count=st.integers(1, 3))
    def free_some(self, count: int) -> None:
        free_some(self.keyspace.garbage, count)

    @rule(target=snapshots)
    def take_snapshot(self) -> tuple[Snapshot, dict[bytes, bytes]] | None:
        self.open_snapshots += 1
        return merged(self.keyspace).__enter__(), dict(self.model)

    @rule(taken=consumes(snapshots), count=st.integers(1, 4))
    def read(self, taken: tuple[Snapshot, dict[bytes, bytes]] | None, count: int) -> None:
        if taken is None:
            return
        snapshot, expected = taken
        assert content(snapshot, count=count) == expected
        assert [snapshot.get(key) for key in NAMES] == [expected.get(key) for key in NAMES]
        snapshot.__exit__()
        self.open_snapshots -= 1

    @invariant()
    def same_content(self) -> None:
        assert len(self.keyspace) == len(self.model)
        for key in (*NAMES, b"never"):
            assert self.keyspace.lookup(key) == self.model.get(key)


TestKeySpace = KeySpaceMachine.TestCase
TestKeySpace.settings = settings(TestKeySpace.settings, max_examples=size(10, 20, long=100))


@given(
    st.dictionaries(st.binary(max_size=3), VALUES), st.none() | st.binary(max_size=3), st.none() | st.binary(max_size=3)
)
def test_a_range_is_half_open(pairs: dict[bytes, bytes], start: bytes | None, end: bytes | None) -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", key, value) for key, value in pairs.items()])
    expected = {k: v for k, v in pairs.items() if (start is None or k >= start) and (end is None or k < end)}
    assert content(merged(keyspace), start, end) == expected


@pytest.mark.parametrize(
    "entry",
    [
        ("UPD", b"missing", b"v"),
        ("UPD", b"a"),
        ("DEL", b"missing"),
        ("APPEND", b"missing", b"v"),
        ("RENAME", b"missing", b"b"),
        ("RENAME", b"a"),
        ("UNKNOWN", b"a", b"b"),
        ("TX", (("TX", ()),)),
        ("DEL", b"a", b"b"),
        ("NOOP", 1),
        ("SET", b"a"),
        ("SET", b"a", b"1", b"an option of a later version"),
        ("TX",),
    ],
)
def test_an_entry_that_cannot_be_applied_stops_the_node(entry: tuple) -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"a", b"1")])
    with pytest.raises(InvariantError, match=entry[0]):
        keyspace.apply([entry])


@pytest.mark.parametrize("entry", [(), None, ("SET", [], b""), ("UPD", {}, b""), ("TX", 1)])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_malformed_entry_stops_the_node(entry: object, has_snapshot: bool) -> None:
    keyspace = KeySpace()
    if has_snapshot:
        merged(keyspace).__enter__()
    with pytest.raises(InvariantError, match="malformed entry"):
        keyspace.apply([entry])


@given(st.lists(st.tuples(st.sampled_from(["SET", "DEL", "merge"]), st.integers(1, 3)), min_size=10))
def test_the_index_holds_each_existing_key_once(steps: list[tuple[str, int]]) -> None:
    """Each step sets key n, deletes key n, or merges n keys into the index."""
    keyspace, model = KeySpace(), {b"other%d" % number for number in range(20)}
    keyspace.apply([("SET", key, b"") for key in model])
    merge(keyspace)
    for step, number in steps:
        key = b"%d" % number
        if step == "merge":
            keyspace.db.merge_some(number)
        elif step == "SET":
            keyspace.apply([("SET", key, b"")])
            model.add(key)
        elif key in model:
            keyspace.apply([("DEL", key)])
            model.remove(key)
    assert [key for part in merged(keyspace).slices() for key in part] == sorted(model)


def unmerged(keyspace: KeySpace) -> int:
    return len(keyspace.db._unmerged)


def create_and_delete(keyspace: KeySpace, count: int) -> None:
    """Create and delete `count` keys, each in a record of its own."""
    for number in range(count):
        keyspace.apply([("SET", b"%d" % number, b""), ("DEL", b"%d" % number)])


def test_short_lived_keys_do_not_accumulate_unmerged() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"stays", b"")])
    create_and_delete(keyspace, 2 * UNMERGED_SPARE)
    assert unmerged(keyspace) <= UNMERGED_SPARE + 10
    assert content(merged(keyspace)) == {b"stays": b""}


def test_new_keys_are_not_indexed_until_the_node_is_idle() -> None:
    keyspace = KeySpace()
    for first in range(0, 5 * UNMERGED_SPARE, 1000):
        keyspace.apply([("SET", b"%d" % number, b"") for number in range(first, first + 1000)])
    assert unmerged(keyspace) == 5 * UNMERGED_SPARE


def test_merging_and_freeing_run_in_slices() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"%d" % number, b"") for number in range(10)])
    assert [keyspace.db.merge_some(4) for _ in range(3)] == [True, True, False]
    keyspace.apply([("SET", b"%d" % number, b"") for number in range(2 * SPREAD_MIN)])
    merge(keyspace)
    keyspace.apply([("FLUSHALL",)])
    assert 40 <= calls(lambda: free_some(keyspace.garbage, SPREAD_MIN // 10)) < 50, "the table and the index"


def calls(step: Callable[[], bool]) -> int:
    """Return how many calls `step` needs to finish its work."""
    return 1 + sum(1 for _ in iter(step, False))


def test_slices_of_merging_and_freeing_are_bounded_by_bytes() -> None:
    keyspace = KeySpace()
    names = [b"%065536d" % number for number in range(64)]
    value = bytes(FREE_SLICE_BYTES // 4)
    keyspace.apply([("SET", name, value) for name in names])
    assert calls(keyspace.merge_some) == 64 * 65536 // MERGE_SLICE_BYTES
    keyspace.apply([("FLUSHALL",)])
    assert calls(keyspace.free_some) >= 64 // 4
    keyspace.apply([("SET", b"x" * 2 * MERGE_SLICE_BYTES, bytes(2 * FREE_SLICE_BYTES))])
    assert calls(keyspace.merge_some) == 1, "a slice takes at least one key"


def test_the_saved_values_of_a_snapshot_are_freed_incrementally() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"%d" % number, b"1") for number in range(100)])
    with merged(keyspace):
        keyspace.apply([("SET", b"%d" % number, b"2") for number in range(100)])
    assert calls(lambda: free_some(keyspace.garbage, 10)) >= 10


def test_a_snapshot_does_not_delay_freeing_earlier_garbage() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"a", b"1"), ("FLUSHALL",)])
    with merged(keyspace):
        assert calls(keyspace.free_some) < 5


@pytest.mark.parametrize("removed", [1, 2, 9, 10])
def test_deleted_keys_are_removed_from_the_index(removed: int) -> None:
    keyspace = KeySpace()
    keys = [b"%d" % number for number in range(10)]
    keyspace.apply([("SET", key, b"") for key in keys])
    merge(keyspace)
    keyspace.apply([("DEL", key) for key in keys[:removed]])
    assert list(content(merged(keyspace))) == keys[removed:]


def test_a_flushed_database_is_not_freed_while_a_snapshot_reads_it() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"a", b"1")])
    with merged(keyspace) as snapshot:
        keyspace.apply([("FLUSHALL",), ("SET", b"a", b"2")])
        keyspace.free_some()
        assert content(snapshot) == {b"a": b"1"}
    while keyspace.free_some():
        pass
    assert keyspace.lookup(b"a") == b"2"


def test_a_snapshot_reads_values_without_the_index_and_lists_keys_with_it() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"a", b"1")])
    with Snapshot(View(keyspace)) as of_values:
        keyspace.apply([("SET", b"a", b"2"), ("SET", b"b", b"2")])
        assert [of_values.get(key) for key in (b"a", b"b")] == [b"1", None]
        with merged(keyspace) as of_keys:
            assert content(of_keys) == {b"a": b"2", b"b": b"2"}
