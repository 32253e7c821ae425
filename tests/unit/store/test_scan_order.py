"""Tests that SCAN returns every key that exists throughout the scan, despite concurrent writes or a change of node."""

from __future__ import annotations

import zlib
from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvnode.reply import RAISE_IT
from kvnode.store import scan_order
from kvnode.store.execution import scanning
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.scan_order import PLACES, UPDATE_SLICE, place_of
from kvnode.store.table import SPREAD_MIN, free_some
from kvnode.store.view import DETACHED, View
from tests.support.forms import size
from tests.support.leader import drain
from tests.support.store.whole_reads import begin, refusal, run, view_of

MANY = [b"%06d" % number for number in range(7_000)]  # several slices


def scan_all(view: View, *options: bytes) -> list[bytes]:
    found: list[bytes] = []
    cursor = b"0"
    while True:
        cursor, part = run(view, b"SCAN", cursor, *options)
        found += part
        if cursor == b"0":
            return found


def test_the_places_of_keys_are_stable() -> None:
    """A cursor must stay valid on other nodes and in later releases."""
    assert [place_of(key) for key in (b"", b"a", b"key:1")] == [243927366461433, 73912390445837, 24948525117854]


@given(st.sets(st.binary(max_size=2), max_size=30), st.integers(1, 12))
def test_a_scan_returns_each_key_once_in_a_fixed_order(keys: set[bytes], count: int) -> None:
    assert scan_all(view_of(*keys), b"COUNT", b"%d" % count) == sorted(keys, key=place_of)


@pytest.mark.parametrize("count", [1, 10, 999])
def test_a_page_has_count_keys(count: int) -> None:
    view = view_of(*MANY)
    cursor = b"0"
    for _ in range(5):
        cursor, part = run(view, b"SCAN", cursor, b"COUNT", b"%d" % count)
        assert len(part) == count
        assert 2**51 <= int(cursor) < 2**52, "some clients read it as a floating point number"


def test_count_may_be_larger_than_a_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanning, "SCAN_SLICE", 2_000)
    cursor, keys = run(view_of(*MANY), b"SCAN", b"0", b"COUNT", b"1000000")
    assert cursor == b"0"
    assert sorted(keys) == MANY
    assert len(run(view_of(*MANY), b"SCAN", b"0", b"COUNT", b"5000")[1]) == 5_000


def test_filters() -> None:
    view = view_of(b"a1", b"a2", b"b1")
    assert sorted(scan_all(view, b"MATCH", b"a*", b"COUNT", b"1")) == [b"a1", b"a2"]
    assert sorted(scan_all(view, b"TYPE", b"String", b"match", b"*1")) == [b"a1", b"b1"]
    assert scan_all(view, b"MATCH", b"*1", b"TYPE", b"hash") == []


@pytest.mark.parametrize(
    ("args", "text"),
    [
        ((b"x",), "ERR invalid cursor"),
        ((b"-1",), "ERR invalid cursor"),
        ((b"",), "ERR invalid cursor"),
        ((b"18446744073709551616",), "ERR invalid cursor"),
        ((b"9" * 5_000,), "ERR invalid cursor"),
        ((b"7",), "ERR unknown cursor 7; restart the scan with cursor 0"),
        ((b"%d" % (2**51 - 1),), "ERR unknown cursor 2251799813685247; restart the scan with cursor 0"),
        ((b"%d" % (2**51 + 2**48),), "ERR unknown cursor 2533274790395904; restart the scan with cursor 0"),
        ((b"0", b"COUNT"), "ERR syntax error"),
        ((b"0", *[b"COUNT", b"1"] * 10_000), "ERR syntax error"),
        ((b"0", b"COUNT", b"0"), "ERR syntax error"),
        ((b"0", b"COUNT", b"x"), "ERR value is not an integer or out of range"),
        ((b"0", b"WHAT", b"x"), "ERR syntax error"),
        (
            (b"0", b"MATCH", b"x" * 2_000),
            f"ERR pattern is too long (2000 bytes, the limit is 1024: pattern_bytes_max){RAISE_IT}",
        ),
    ],
)
def test_scan_refuses_invalid_arguments(args: tuple[bytes, ...], text: str) -> None:
    assert refusal(View(KeySpace()), b"SCAN", *args) == text


class Scan:
    """One client's scan, which may read each page from a different node."""

    def __init__(self, existing: set[bytes], count: int) -> None:
        self.count = count
        self.cursor = b"0"
        self.found: list[bytes] = []
        self.throughout = set(existing)
        self.ever = set(existing)
        self.is_done = False

    def read_page(self, node: View) -> None:
        self.cursor, part = run(node, b"SCAN", self.cursor, b"COUNT", b"%d" % self.count)
        self.found += part
        self.is_done = self.cursor == b"0"


KINDS = ["SET", "SET", "SET", "DEL", "DEL", "FLUSHALL", "merge", "merge", "free", "update order", "scan", "read page"]
NUMBERS = st.integers(0, 40)
STEPS = st.lists(
    st.tuples(st.sampled_from(KINDS), NUMBERS),
    min_size=20,
    max_size=60,
)


@pytest.mark.parametrize("place", [place_of, lambda key: zlib.crc32(key) % 4, lambda key: PLACES - 1])
@settings(max_examples=size(10, 20, long=100))
@given(steps=STEPS)
@example(steps=[("SET", 0), ("update order", 40), ("merge", 40), ("SET", 1), ("SET", 3), ("scan", 1)])
@example(steps=[*(("SET", number) for number in range(40)), ("scan", 3), *(("DEL", number) for number in range(20))])
def test_a_scan_returns_every_key_that_exists_throughout(
    place: Callable[[bytes], int], steps: list[tuple[str, int]]
) -> None:
    """Keys are created and deleted meanwhile, pages come from different nodes, and many keys may share a place."""
    nodes = [View(KeySpace()), View(KeySpace())]
    existing: set[bytes] = set()
    scans: list[Scan] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scan_order, "LEAF_NAMES_MAX", 4)
        patch.setattr(scan_order, "place_of", place)
        for step, number in steps:
            key = b"%d" % number
            keyspace = nodes[number % 2].keyspace  # the other one lags behind
            entry = None
            if step == "merge":
                keyspace.db.merge_some(number + 1)
            elif step == "free":
                free_some(keyspace.garbage, number + 1)
            elif step == "update order":
                with patch.context() as briefly:
                    briefly.setattr(scan_order, "UPDATE_SLICE", number + 1)
                    keyspace.db.page(0, 1, 1)
            elif step == "scan":
                scans.append(Scan(existing, number // 4 + 1))
            elif step == "read page":
                for scan in scans:
                    if not scan.is_done:
                        scan.read_page(nodes[number % 2])
            elif step == "SET":
                entry = ("SET", key, b"")
                existing.add(key)
            elif step == "FLUSHALL":
                entry = ("FLUSHALL",)
                existing.clear()
            elif key in existing:
                entry = ("DEL", key)
                existing.remove(key)
            if entry:
                for node in nodes:
                    node.keyspace.apply([entry])
                for scan in scans:
                    if not scan.is_done:
                        scan.throughout &= existing
                        scan.ever |= existing
        for scan in scans:
            while not scan.is_done:
                scan.read_page(nodes[len(scan.found) % 2])
            assert scan.throughout <= set(scan.found) <= scan.ever
            if scan.throughout == scan.ever:
                assert len(scan.found) == len(set(scan.found))


def test_a_scan_does_not_wait_for_other_long_reads() -> None:
    view = view_of(*MANY)
    keys = begin(view, b"KEYS", b"*")
    while next(keys) != DETACHED:
        pass  # The index is being updated.
    view.keyspace.apply([("SET", b"new", b""), ("DEL", MANY[0])])
    assert sorted(scan_all(view, b"COUNT", b"1000")) == [*MANY[1:], b"new"]
    assert drain(keys) == MANY


def test_a_scan_reads_live_keys_while_it_builds_the_order() -> None:
    view = view_of(*MANY)
    long_read = begin(view, b"SCAN", b"0", b"COUNT", b"7000")
    for _ in range(len(MANY) // UPDATE_SLICE - 1):
        assert next(long_read) != DETACHED, "the scan still reads the live keys"
    view.keyspace.apply([("SET", b"new", b"")])
    assert b"new" in drain(long_read)[1]


def test_a_scan_returns_an_empty_page_at_its_slice_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """With many keys, a node's first scan cannot build the order within one request."""
    monkeypatch.setattr(scanning, "SCAN_SLICES_MAX", 3)
    view = view_of(*MANY)
    cursor, keys = run(view, b"SCAN", b"0")
    assert (cursor, keys) == (b"%d" % 2**51, [])
    assert sorted(scan_all(view, b"COUNT", b"1000000")) == MANY


def test_a_page_obeys_the_reply_size_limit() -> None:
    names = [b"%0100d" % number for number in range(50)]
    view = view_of(*names, b"x" * 2_000, limits=Limits(reply_bytes_max=1_000))
    cursor, page_bytes, found = b"0", [], []
    while True:
        cursor, keys = run(view, b"SCAN", cursor, b"COUNT", b"1000")
        page_bytes.append(sum(map(len, keys)))
        found += keys
        if cursor == b"0":
            break
    assert sorted(found) == [*names, b"x" * 2_000]
    assert sorted(page_bytes)[-2] <= 1_000, "one key is returned however long it is"


def test_only_a_scan_builds_the_order() -> None:
    view = view_of(*MANY)
    run(view, b"KEYS", b"*")
    view.keyspace.apply([("DEL", MANY[0])])
    run(view, b"RANGE", b"-", b"+", b"LIMIT", b"1")
    assert view.keyspace.db._order is None


def test_an_unused_order_is_dropped() -> None:
    view = view_of(*MANY)
    scan_all(view, b"COUNT", b"1000")
    assert view.keyspace.db._order is not None
    for number in range(SPREAD_MIN + len(MANY)):
        view.keyspace.apply([("SET", b"other", b""), ("DEL", b"other")])
        if number % 1000 == 0:
            drain(begin(view, b"RANGE", b"-", b"+", b"LIMIT", b"0"))
    assert view.keyspace.db._order is None
    assert sorted(scan_all(view, b"COUNT", b"1000")) == MANY


def test_ordering_long_keys_takes_more_slices() -> None:
    keyspace = KeySpace()
    keyspace.apply([("SET", b"%0100000d" % number, b"") for number in range(100)])
    slices = 1
    while keyspace.db.page(0, 1, 1) is None:
        slices += 1
    assert slices >= 100 * 100_000 // scan_order.UPDATE_SLICE_BYTES


@pytest.mark.parametrize("command", [b"SCAN 0", b"KEYS 00000?", b"RANGE - + LIMIT 1"])
@pytest.mark.parametrize("live", [UPDATE_SLICE + 100, len(MANY)])
def test_a_listing_finishes_although_more_than_a_slice_of_keys_changes_in_each_turn(command: bytes, live: int) -> None:
    view = view_of(*MANY[:live])
    long_read = begin(view, *command.split())
    for turn, _ in enumerate(long_read):
        assert turn < 12
        keys = [b"-%d:%d" % (turn, number) for number in range(UPDATE_SLICE * 3 // 4)]
        view.keyspace.apply_unchecked([entry for key in keys for entry in (("SET", key, b""), ("DEL", key))])
