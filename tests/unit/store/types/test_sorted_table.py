"""Compares a SortedTable and its copies with dicts."""

from random import Random

import pytest

from kvnode.store.table import free_some
from kvnode.store.types import sorted_table
from kvnode.store.types.sorted_table import SortedTable
from tests.support.forms import size


def check(table, model, random):
    start, end, count = bytes([random.randrange(70)]), bytes([random.randrange(70)]), random.randrange(20)
    inside = [item for item in sorted(model.items()) if start <= item[0] < end]
    assert table.count_between(start, end) == len(inside)
    for reverse in False, True:
        found = [item for page in table.pages(start, end, count, reverse) for item in page]
        assert found == [part for item in sorted(inside, reverse=reverse)[:count] for part in item]
    assert table.page_between(b"", b"\xff", 100) == [part for item in sorted(model.items()) for part in item]
    assert (table.count, table.size) == (len(model), sum(len(name + value) for name, value in model.items()))
    assert table.get(start) == model.get(start)


@pytest.mark.parametrize("seed", range(size(1, 1, long=3)))
def test_a_table_and_its_copies_change_independently(monkeypatch, seed):
    monkeypatch.setattr(sorted_table, "CHUNK_MAX", 6)
    monkeypatch.setattr(sorted_table, "FREED_AT_ONCE_MAX", 0)
    random, garbage = Random(seed), []
    tables = [(SortedTable(garbage), {})]
    for step in range(2_000):
        table, model = random.choice(tables)
        name = bytes([random.randrange(64)])
        if random.random() < 0.02:
            tables = [*tables[-2:], (table.copy(), model.copy())]
        elif random.random() < 0.03:
            cut = [(value, each) for each, value in sorted(model.items()) if each >= name][: random.randrange(15)]
            assert table.cut(name, len(cut)) == cut
            for _, each in cut:
                del model[each]
        elif random.random() < (0.8 if step // 500 % 2 else 0.2):
            assert table.put(name, None) == model.pop(name, None)
        else:
            value = bytes(random.randrange(4))
            assert table.put(name, value) == model.get(name)
            model[name] = value
        free_some(garbage)
        check(*random.choice(tables), random)


def test_a_large_table_is_freed_incrementally():
    garbage = []
    table = SortedTable(garbage)
    for number in range(5_000):
        table.put(b"%05d" % number, b"")
    del table
    assert sum(map(len, garbage)) == 10_000
