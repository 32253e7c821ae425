"""Compares a Ranking with a sorted list."""

from bisect import bisect_left, insort
from random import Random

import pytest

from kvnode.store.types import ranking
from kvnode.store.types.ranking import Ranking
from tests.support.forms import size


@pytest.mark.parametrize("seed", range(size(2, 5, long=40)))
def test_a_ranking_grows_and_empties_like_a_sorted_list(monkeypatch, seed):
    monkeypatch.setattr(ranking, "LIST_MAX", 3 + 5 * (seed % 4))
    random, order, model = Random(seed), Ranking(), []
    for step in range(2_000):
        pair = (float(random.choice([step, random.randrange(30)])), b"%d" % step)
        assert order.rank_of(pair) == bisect_left(model, pair)
        if model and random.random() < (0.85 if step // 250 % 2 else 0.25):
            rank = random.choice([0, -1, random.randrange(len(model))])
            assert order.at(rank) == model[rank]
            order.remove(model.pop(rank))
        else:
            order.add(pair)
            insort(model, pair)
        start, stop = random.randrange(len(model) + 3), random.randrange(len(model) + 3)
        assert order.between(start, stop) == model[start:stop]
        assert (list(order), order.count) == (model, len(model))
        assert order.maxes == [pairs[-1] for pairs in order.lists]
        assert len(order.lists) < 2 or all(
            ranking.LIST_MAX // 4 < len(each) <= ranking.LIST_MAX for each in order.lists
        )
