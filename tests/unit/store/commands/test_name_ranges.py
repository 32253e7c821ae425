"""Tests ranges of names in sorted sets whose scores are not all equal."""

from random import Random

import pytest

from kvnode.net.replies import encode
from tests.support.leader import Leader


@pytest.mark.parametrize("count", [3, 200, 2_500])
def test_scores_that_rise_with_the_names_do_not_change_a_range(count):
    leader, names = Leader(), [b"a%04d" % number for number in range(count)]
    leader.ask("ZADD", "z", *[word for number, name in enumerate(names) for word in (number * 2 // 3, name)])
    for at in range(count - 1):
        assert leader.ask("ZRANGEBYLEX", "z", b"[" + names[at], b"(" + names[at + 1]) == [names[at]]
        assert leader.ask("ZREVRANGEBYLEX", "z", b"[" + names[at + 1], b"(" + names[at]) == [names[at + 1]]
    assert leader.ask("ZLEXCOUNT", "z", "[a", "[b") == count
    assert leader.ask("ZREMRANGEBYLEX", "z", b"[" + names[-1], "+") == 1
    assert leader.ask("ZRANGE", "z", 0, -1) == names[:-1]


@pytest.mark.system
def test_a_small_set_answers_as_redis_whatever_its_scores(live_redis):
    random, leader = Random(0), Leader()
    bounds = ["-", "+", *[bracket + name for bracket in "[(" for name in "abcdefg"]]
    for _ in range(1_500):
        ends, limit = random.choices(bounds, k=2), ("LIMIT", random.randint(-1, 3), random.randint(-1, 3))
        for request in (
            ("ZADD", "z", random.randrange(4), random.choice("abcdefg")),
            ("ZRANGEBYLEX", "z", *ends, *limit),
            ("ZREVRANGEBYLEX", "z", *ends, *limit),
            ("ZLEXCOUNT", "z", *ends),
            ("ZREMRANGEBYLEX", "z", *ends),
        ):
            assert encode(leader.execute(*request), 2) == live_redis.run(*request), request
