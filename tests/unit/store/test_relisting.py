"""A busy database releases the names of deleted keys without indexing any, and no read misses a key meanwhile."""

from __future__ import annotations

from random import Random

import pytest

from kvnode.store import database, scan_order
from kvnode.store.commands.keys.scans import keys
from kvnode.store.execution.slicing import finish
from kvnode.store.keyspace import KeySpace
from kvnode.store.view import View, indexed

COUNT = 1500


@pytest.fixture(autouse=True)
def _early_and_in_many_steps(monkeypatch):
    monkeypatch.setattr(database, "REMOVED_SPARE_BYTES", 0)
    monkeypatch.setattr(database, "RELIST_SLICE", 100)


class Churn:
    """A database in which each step replaces some keys. Deleted names come back."""

    def __init__(self, seed: int = 0, *, is_indexed: bool = False) -> None:
        self.keyspace, self.random = KeySpace(), Random(seed)
        self.db = self.keyspace.db
        self.names = [b"%d" % number for number in range(COUNT)]
        self.keyspace.apply([("SET", name, b"") for name in self.names])
        self.spare = [b"%d" % number for number in range(COUNT, 3 * COUNT)]
        while is_indexed and self.keyspace.merge_some():
            pass

    def step(self, count: int = 10) -> None:
        for _ in range(count):
            old, new = self.random.randrange(len(self.names)), self.random.randrange(len(self.spare))
            self.keyspace.apply([("DEL", self.names[old]), ("SET", self.spare[new], b"")])
            self.names[old], self.spare[new] = self.spare[new], self.names[old]
        self.keyspace.free_some()

    def sorted_keys(self) -> list[bytes]:
        snapshot = finish(indexed(View(self.keyspace)), lambda: None)
        return [key for part in snapshot.slices() for key in part]


def test_keys_that_come_and_go_are_never_indexed_and_do_not_pile_up():
    churn = Churn(is_indexed=True)
    for _ in range(1000):
        churn.step()
        assert churn.db.unmerged < 2.5 * COUNT
    assert churn.db.relistings > 5
    assert not churn.db.index
    assert churn.sorted_keys() == sorted(churn.names)


@pytest.mark.parametrize("seed", range(10))
def test_no_key_is_lost_or_doubled_whenever_merges_interrupt(seed):
    churn = Churn(seed)
    for _ in range(400):
        churn.step(churn.random.choice((0, 1, 40)))
        if churn.random.random() < 0.1:
            churn.db.merge_some(churn.random.choice((1, 200)))
    assert churn.db.relistings
    assert churn.sorted_keys() == sorted(churn.names)


def test_a_key_that_is_added_during_a_relisting_is_indexed_once():
    churn = Churn()
    churn.keyspace.apply([("DEL", churn.names.pop()) for _ in range(400)])
    while not churn.db.relistings:
        churn.keyspace.free_some()
        churn.names.append(churn.spare.pop())
        churn.keyspace.apply([("SET", churn.names[-1], b"")] * (not churn.db.relistings))
    churn.keyspace.apply([("SET", b"!", b"")])
    churn.db.merge_some(1)  # The index appends keys that follow all of its own, without looking for them.
    assert churn.sorted_keys() == [b"!", *sorted(churn.names[:-1])]


def test_a_table_that_shrinks_to_one_dict_during_a_relisting_keeps_its_keys():
    churn = Churn()
    churn.keyspace.apply([("DEL", churn.names.pop()) for _ in range(400)])
    churn.keyspace.free_some()
    churn.keyspace.apply([("DEL", churn.names.pop()) for _ in range(1000)])
    while churn.keyspace.free_some():
        churn.step(1)
    assert churn.sorted_keys() == sorted(churn.names)


@pytest.mark.parametrize("is_indexed", [False, True])
def test_a_long_keys_command_lists_its_snapshot(is_indexed):
    churn = Churn(is_indexed=is_indexed)
    churn.step(300)
    expected, read = sorted(churn.names), keys(View(churn.keyspace), [b"KEYS", b"*"])
    assert finish(read, lambda: [churn.step(30) for _ in range(60)]) == expected


def test_a_scan_that_is_grouping_the_keys_misses_none(monkeypatch):
    monkeypatch.setattr(scan_order, "UPDATE_SLICE_BYTES", 10**6)
    monkeypatch.setattr(scan_order, "GROUPING_SLICE", 100)
    churn = Churn(is_indexed=True)
    stable, churn.names = churn.names[:-100], churn.names[-100:]
    assert churn.db.page(scan_order.GROUPED_START, 1, 1) is None
    for _ in range(100):
        churn.step()
    found, place = [], scan_order.GROUPED_START
    while place != scan_order.PLACES:
        names, place = churn.db.page(place, 1000, 10**6) or ([], place)
        found += names
    assert sorted(found) == sorted(stable + churn.names)
