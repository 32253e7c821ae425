"""Tests that the list commands return the same bytes as a redis-server, in RESP2 and RESP3."""

from __future__ import annotations

import pytest

from tests.support.comparison import Comparison

# Redis would block on a missing key, so the blocking commands here all find an element or fail.
REQUESTS = """
SET text abc
RPUSH l a b c a b c '' a b c a b c
LPUSH l
TYPE l
OBJECT ENCODING l
GET l
HGET l a
LPOP l 1 2
RPOP l 1 2
LPOS l a RANK
LPOS l a RANK 0 COUNT -1
LPOS l a COUNT -1 RANK 0
LPOS l a RANK 1 RANK 2 count 1 count 0
LPOS l a FIRST 1
LPOS text a RANK 0
LMPOP 0 l LEFT
LMPOP x l LEFT
LMPOP -1 l LEFT
LMPOP 2 l LEFT
LMPOP 9223372036854775807 l LEFT
LMPOP 1 l l LEFT
LMPOP 1 l LEFT COUNT
LMPOP 1 l LEFT COUNT 1 COUNT 1
LMPOP 1 l LEFT COUNT 0 x
LMPOP 1 l UP COUNT 0
BLPOP l x
BLPOP l -1
BLPOP l ''
BLPOP text x
BLPOP none text l 0
BLPOP none l text 0.5
BRPOP none l 0
BLMPOP x 0 l LEFT
BLMPOP x 1 l LEFT COUNT 0
BLMPOP x 1 l LEFT
BLMPOP -1 1 text LEFT
BLMPOP 0 2 none l right count 2
BLMPOP 0 2 text l LEFT
BLMOVE l m UP LEFT x
BLMOVE l m LEFT LEFT x
BLMOVE l text LEFT LEFT 0
BLMOVE text m LEFT LEFT 0
BLMOVE l m left right 0
BRPOPLPUSH l m -1
BRPOPLPUSH l text 0
BRPOPLPUSH l m 1e1
LRANGE l 0 -1
LRANGE m 0 -1
COPY m n
RENAME m o
RPUSH n x
LRANGE o 0 -1
LRANGE n 0 -1
"""
EXTREMES = [2**63 - 1, 1 - 2**63, -(2**63), 2**63, "x", "01", ""]


def random_request(random):
    def key():
        return random.choice(["a"] * 6 + ["b"] * 3 + ["text"])

    def element():
        return random.choice(["x", "x", "y", "z", ""])

    def number():
        return random.randint(-7, 7) if random.random() < 0.85 else random.choice(EXTREMES)

    def end():
        return random.choice(["LEFT", "right"] * 5 + ["UP"])

    options = [word for name in ("RANK", "COUNT", "MAXLEN") if random.random() < 0.5 for word in (name, number())]
    if options[:2] == ["RANK", -(2**63)]:  # Redis overflows when it negates this.
        options = []
    return random.choice(
        [
            [random.choice(["LPUSH", "RPUSH"]), key(), *(element() for _ in range(random.randint(1, 12)))],
            [random.choice(["LPUSH", "RPUSH", "LPUSHX", "RPUSHX"]), key(), element(), element()],
            [random.choice(["LPOP", "RPOP", "LLEN"]), key()],
            [random.choice(["LPOP", "RPOP", "LINDEX"]), key(), number()],
            [random.choice(["LRANGE", "LRANGE", "LTRIM"]), key(), number(), number()],
            ["LRANGE", key(), 0, -1],
            ["LSET", key(), number(), element()],
            ["LREM", key(), number(), element()],
            ["LINSERT", key(), random.choice(["before", "AFTER", "AFTER", "AT"]), element(), element()],
            ["LPOS", key(), element(), *options],
            ["LMOVE", key(), key(), end(), end()],
            ["RPOPLPUSH", key(), key()],
            ["LMPOP", 2, key(), key(), end(), *random.choice([[], ["COUNT", number()]])],
        ]
    )


@pytest.mark.parametrize("protocol", [2, 3])
def test_listed_requests(redis, protocol):
    both = Comparison(redis, protocol)
    both.compare_lines(REQUESTS)


@pytest.mark.system
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.usefixtures("both_forms")
def test_random_requests(live_redis, protocol):
    both = Comparison(live_redis, protocol)
    both.compare("SET", "text", "abc")
    both.compare_random(random_request, 3_000)


def test_commands_that_run_in_slices(redis):
    both = Comparison(redis)
    both.compare("RPUSH", "l", *(i % 7 if i % 1_000 else f"mark{i}" for i in range(60_000)))
    both.compare("LPUSHX", "l", *range(2_500))
    both.compare("RPUSHX", "none", *range(2_500))
    both.compare("BRPOP", *(f"none{i}" for i in range(4_500)), "l", 0)
    both.compare("BLPOP", *(f"none{i}" for i in range(4_500)), "l", 0)
    both.compare("LMPOP", 4_501, *(f"none{i}" for i in range(4_500)), "l", "LEFT", "COUNT", 2)
    both.compare_lines("""
        LPOS l mark59000
        LPOS l mark0 RANK -1
        LPOS l missing
        LPOS l 3 COUNT 0 RANK -5 MAXLEN 30000
        LINSERT l AFTER mark58000 new
        LINSERT l AFTER missing new
        LREM l 0 3
        LREM l -2500 4
        LRANGE l 100 200
        LRANGE l -200 -100
        LRANGE l 20000 45000
        RPOP l 10001
        LMPOP 1 l LEFT COUNT 2001
        LTRIM l 10500 -10500
        LRANGE l 0 -1
    """)
    both.compare("RPUSH", "same", *["x"] * 4_100)
    both.compare("LREM", "same", 0, "x")
    both.compare("LPOP", "l", 10**9)
    both.compare("EXISTS", "l", "same")
    both.leader.assert_state_is_reproducible()
