"""Tests the order in which SCAN visits a large database, and that cursors of the other order keep working there."""

from __future__ import annotations

from random import Random

import pytest

from kvnode import versions
from kvnode.store import scan_order
from kvnode.store.commands.keys import scans
from kvnode.store.execution.scanning import empty_page
from kvnode.store.scan_order import group_of, place_of
from kvnode.store.view import View
from tests.support.forms import size
from tests.support.leader import drain
from tests.support.store.whole_reads import refusal, run, view_of

KEYS = [b"%d" % number for number in range(1_500)]
RELEASED_CURSORS = range(2**51, 2**51 + 2**48)


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scans, "GROUPED_KEYS_MIN", 1_000)
    monkeypatch.setattr(scan_order, "GROUPING_SLICE", 100)
    monkeypatch.setattr(scan_order, "LEAF_NAMES_MAX", 4)


def node(version: int = versions.GROUPED_SCANS) -> View:
    view = view_of(*KEYS)
    view.keyspace.raise_version(version)
    return view


def rest_of_scan(view: View, cursor: bytes, count: int = 100) -> list[bytes]:
    found: list[bytes] = []
    while True:
        cursor, keys = run(view, b"SCAN", cursor, b"COUNT", b"%d" % count)
        found += keys
        if cursor == b"0":
            return found
        assert int(cursor) < 2**52, "some clients read it as a floating point number"


def test_the_cursor_of_a_key_is_stable() -> None:
    """A cursor must stay valid on other nodes and in later releases."""
    cursor = 2**51 + 2**50 + (0x43 << 42) + (73912390445837 >> 6)
    assert rest_of_scan(view_of(b"a"), b"%d" % cursor) == [b"a"]
    assert rest_of_scan(view_of(b"a"), b"%d" % (cursor + 1)) == []
    assert "unknown cursor" in refusal(view_of(b"a"), b"SCAN", b"%d" % 2**52)


@pytest.mark.parametrize("count", [3, 10_000])
def test_a_scan_returns_each_key_once_in_a_fixed_order(count: int) -> None:
    assert rest_of_scan(node(), b"0", count) == sorted(KEYS, key=lambda key: (group_of(key), place_of(key)))


@pytest.mark.parametrize("cursor", [b"0", drain(empty_page(b"0"))[0]])
def test_the_first_page_orders_only_one_group(cursor: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    hashed: list[bytes] = []
    monkeypatch.setattr(scan_order, "place_of", lambda key: hashed.append(key) or place_of(key))
    cursor, (key,) = run(node(), b"SCAN", cursor, b"COUNT", b"1")
    assert set(map(group_of, hashed)) == {group_of(key)}
    assert drain(empty_page(cursor)) == [cursor, []]


def test_a_scan_that_began_before_an_upgrade_stays_in_its_order() -> None:
    cursor, keys = run(node(versions.GROUPED_SCANS - 1), b"SCAN", b"0")
    assert int(cursor) in RELEASED_CURSORS
    assert keys + rest_of_scan(node(), cursor) == sorted(KEYS, key=place_of)


def test_a_scan_stays_in_its_order_while_it_deletes_the_keys() -> None:
    view, cursor = node(), b""
    while cursor != b"0":
        cursor, keys = run(view, b"SCAN", cursor or b"0")
        view.keyspace.apply([("DEL", key) for key in keys])
    assert len(view.keyspace) == 0
    assert view.keyspace.db._grouped_order is None


@pytest.mark.parametrize("seed", range(size(2, 20)))
def test_scans_across_nodes_return_every_key_that_exists_throughout(seed: int) -> None:
    random, nodes, existing = Random(seed), [node(), node()], set(KEYS)
    nodes[0].keyspace.db.page(scan_order.GROUPED_START, 1, 1)  # Writes arrive while this node groups its keys.
    for _ in range(2):
        cursor, found, throughout = b"", [], set(existing)
        while cursor != b"0":
            changed = [b"%d" % number for number in random.sample(range(3_000), 10)]
            for each in nodes:
                each.keyspace.apply([("DEL", key) if key in existing else ("SET", key, b"") for key in changed])
            existing ^= set(changed)
            throughout &= existing
            cursor, keys = run(random.choice(nodes), b"SCAN", cursor or b"0", b"COUNT", b"%d" % random.randint(1, 60))
            assert set(keys) <= existing
            found += keys
        assert throughout <= set(found)
        assert len(found) == len(set(found))


@pytest.mark.parametrize("merged", [1, 70, 400])
def test_keys_that_enter_the_index_while_they_are_grouped_are_returned(merged: int, monkeypatch) -> None:
    monkeypatch.setattr(scan_order, "UPDATE_SLICE_BYTES", 200)
    view = node()
    db, added = view.keyspace.db, [key + b"+" for key in KEYS]
    db.merge_some()
    view.keyspace.apply([("SET", key, b"") for key in added])
    while db.page(scan_order.GROUPED_START, 1, 1) is None:
        db.merge_some(merged)
    assert sorted(rest_of_scan(view, b"0")) == sorted(KEYS + added)
