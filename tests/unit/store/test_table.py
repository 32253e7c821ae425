"""Tests that a Table behaves like a dict at every size, and that it is sorted, scanned and freed incrementally."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from random import Random
from sys import getsizeof

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.store.scan_order import PLACES, place_of
from kvnode.store.table import FREE_SLICE, PARTITIONS, SORT_SLICE, SPREAD_MIN, Garbage, Table, free_some


def table_of(count: int, garbage: Garbage | None = None) -> Table:
    table = Table([] if garbage is None else garbage)
    for number in range(count):
        table.put(b"%d" % number, b"v%d" % number)
    return table


@pytest.fixture(scope="module")
def large() -> Table:
    return table_of(1000 * PARTITIONS)


@given(st.lists(st.tuples(st.binary(max_size=1), st.none() | st.binary())), st.sampled_from([0, SPREAD_MIN - 1]))
def test_a_table_behaves_like_a_dict(steps: list[tuple[bytes, bytes | None]], count: int) -> None:
    table = table_of(count)
    model = dict(table.dicts[0])
    for name, value in steps:
        assert table.put(name, value) == model.pop(name, None)
        assert table.get(name) == value
        if value is not None:
            model[name] = value
    assert table.sorted_items() == [*chain.from_iterable(sorted(model.items()))]
    assert (table.count, table.size) == (len(model), sum(map(len, [*model, *model.values()])))


def test_no_dict_gets_more_than_its_share(large: Table) -> None:
    """Only one dict grows at a time, so its size bounds how much is copied at once."""
    assert len(large.dicts) == PARTITIONS
    assert sum(map(len, large.dicts)) == large.count == 1000 * PARTITIONS
    assert max(map(len, large.dicts)) < 1300, "6 standard deviations are 190"
    assert 30 * max(map(getsizeof, large.dicts)) < sum(map(getsizeof, large.dicts))


def test_names_in_one_dict_do_not_collide(large: Table) -> None:
    """A dict chooses a name's slot by the lower bits of its hash."""
    for dict_ in large.dicts:
        assert len({hash(name) % 128 for name in dict_}) > 100, "all but one in 2,500 are expected"


@pytest.mark.parametrize("count", [0, 10, SPREAD_MIN + 1, SORT_SLICE, SORT_SLICE + 1, 10 * SORT_SLICE])
def test_sorted_slices_show_the_table_as_of_the_first_slice(count: int) -> None:
    table = table_of(count)
    expected = sorted((b"%d" % number, b"v%d" % number) for number in range(count))
    random = Random(count)
    found: list[bytes] = []
    for items in table.sorted_slices():
        assert len(items) // 2 < 3 * SORT_SLICE
        found += items
        for _ in range(200):
            table.put(b"%d" % random.randrange(2 * count + 1), random.choice([None, b"later"]))
    assert found == [*chain.from_iterable(expected)]


@pytest.mark.parametrize("count", [1, 10, SPREAD_MIN + 1])
def test_every_name_is_picked_about_equally_often(count: int) -> None:
    table, random = table_of(count), Random(1)
    picks = Counter(table.pick(random) for _ in range(40 * count))
    assert picks.keys() == set(table.sorted_items()[::2])
    assert max(picks.values()) < 100


@pytest.mark.parametrize("pages_between", [1, 3])
def test_a_scan_continues_while_the_table_is_spread_and_merged_again(pages_between: int) -> None:
    table = table_of(100)
    staying = table.sorted_items()[::2]
    found: list[bytes] = []
    place = 0
    layouts = set()
    while place < PLACES:
        value = b"" if table.count == len(staying) else None
        for number in range(SPREAD_MIN):
            table.put(b"other %d" % number, value)
        layouts.add(len(table.dicts))
        for _ in range(pages_between):
            if page := table.page(place, 10, 1_000):
                found += page[0]
                place = page[1]
    assert layouts == {1, PARTITIONS}
    assert [name for name in found if name in staying] == sorted(staying, key=place_of)


def test_a_large_table_is_freed_in_slices_after_its_last_reference_is_dropped() -> None:
    garbage: Garbage = []
    holders = [table_of(3 * FREE_SLICE + 1, garbage)] * 2
    holders.pop()
    assert not garbage
    holders.pop()
    left = [sum(map(len, garbage))]
    while garbage:
        free_some(garbage)
        left.append(sum(map(len, garbage)))
    assert left[:5] == [3 * FREE_SLICE + 1, 2 * FREE_SLICE + 1, FREE_SLICE + 1, 1, 0]


def test_freeing_a_table_leaves_its_copy_intact() -> None:
    garbage: Garbage = []
    copy = table_of(2 * SPREAD_MIN, garbage).copy()
    assert garbage
    assert not free_some(garbage)
    assert copy.sorted_items() == table_of(2 * SPREAD_MIN).sorted_items()


def test_the_parts_of_a_deleted_table_are_not_freed_while_a_read_uses_them():
    garbage = []
    table = Table(garbage)
    for number in range(2 * SPREAD_MIN):
        table.put(b"%d" % number, b"")
    dicts = table.dicts
    del table
    assert garbage
    assert not free_some(garbage)
    assert sum(map(len, dicts)) == 2 * SPREAD_MIN
