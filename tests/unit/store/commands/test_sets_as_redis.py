"""Tests that the set commands and SORT return the same bytes as a redis-server, in RESP2 and RESP3."""

from __future__ import annotations

import pytest

from tests.support.comparison import Comparison

UNORDERED = ("SMEMBERS", "SUNION", "SINTER", "SDIFF", "SPOP", "SRANDMEMBER", "SSCAN")

SET_REQUESTS = """
SET text abc
SADD one a
SADD s a b c a ''
TYPE s
GET s
HLEN s
OBJECT ENCODING s
SADD n 1 -5 9223372036854775807 -9223372036854775808 0
OBJECT ENCODING n
SADD n 9223372036854775808
OBJECT ENCODING n
SADD zero -0
OBJECT ENCODING zero
SRANDMEMBER one
SRANDMEMBER one 0
SRANDMEMBER one -3
SRANDMEMBER one 1 1
SRANDMEMBER s 9223372036854775807
SRANDMEMBER s -9223372036854775808
SRANDMEMBER none
SRANDMEMBER none -1
SRANDMEMBER text
SRANDMEMBER text x
SRANDMEMBER text 0
SSCAN s 0
SSCAN s 0 MATCH [ab] COUNT 100
SSCAN s 0 COUNT 0
SSCAN s 0 TYPE set
SSCAN s x
SSCAN none 0 COUNT x
SSCAN text 0
SINTERCARD 0 s
SINTERCARD x s
SINTERCARD 2 s
SINTERCARD 1 s s
SINTERCARD 1 s LIMIT
SINTERCARD 1 s LIMIT x
SINTERCARD 1 s LIMIT 1 limit 2
SPOP s 0
SPOP s -1
SPOP s x
SPOP s 1 1
SPOP none
SPOP none 1
SPOP text
SPOP text 0
SPOP one
COPY s t
RENAME s u
SPOP t 100
SMEMBERS u
EXISTS one s t
"""

SORT_REQUESTS = r"""
SET text abc
RPUSH l 3 1 2 10 1 -4
SADD s 3 1 2 10
ZADD z 1 3 2 1 3 2 4 10
MSET w1 30 w2 1e1 w3 ' -5' w10 0x10 n1 b n2 a n3 c n10 '' p1-> 1
HSET h1 f 3 g x
HSET h2 f 2
HSET h3 f 1 g y
RPUSH words b a '' B
SORT words
SORT words LIMIT 0 0
SORT words ALPHA
SORT l BY
SORT l GET
SORT l STORE
SORT l LIMIT 1
SORT l LIMIT x 1 UP
SORT l UP LIMIT x 1
SORT text UP
SORT text
SORT h1
SORT_RO l STORE d
SORT l BY n*
SORT l BY nosort BY w*
SORT l BY w* BY nosort
SORT l BY # DESC
SORT l BY missing* ALPHA
SORT l BY missing* ALPHA DESC
SORT l GET p*-> GET h*->g GET h* GET w*->f GET text GET h*->f->g
SORT s BY nosort STORE d
LRANGE d 0 -1
SORT s BY nosort DESC STORE d
LRANGE d 0 -1
SORT l STORE x STORE l
LRANGE l 0 -1
EXPIRE text 100
SORT l STORE text
TTL text
SORT none STORE text
EXISTS text x
RPUSH odd '' inf -inf .5 5. +1
SORT odd
RPUSH space '1 '
SORT space
RPUSH blank ' '
SORT blank
RPUSH nan nan
SORT nan
"""


def random_set_request(random):
    def keys(count=0):
        return random.choices(["a", "b", "c"] * 6 + ["none", "text"], k=count or random.randint(1, 3))

    def members(count=0):  # Sets cross both limits of the packed form, in both directions.
        return random.choices([*range(45), "", "x" * 600, "y" * 600], k=count or random.randint(1, 30))

    operation = random.choice(["SUNION", "SINTER", "SDIFF"])
    return random.choice(
        [
            ["SADD", *keys(1), *members()],
            [random.choice(["SADD", "SREM", "SMISMEMBER"]), *keys(1), *members()],
            [random.choice(["SADD", "SREM", "SISMEMBER"]), *keys(1), *members(1)],
            [random.choice(["SCARD", "SMEMBERS"]), *keys(1)],
            ["SMOVE", *keys(2), *members(1)],
            [operation, *keys()],
            [f"{operation}STORE", random.choice("abc"), *keys()],
            ["SINTERCARD", 2, *keys(2), *random.choice([[], ["LIMIT", random.randint(-1, 9)]])],
        ]
    )


def random_sort_request(random):
    key = random.choice(["l", "l", "s", "z", "none"])
    # Redis leaves two orders open: that of an unsorted set, and that of equal weights with ALPHA.
    by = [[], ["ALPHA"], ["BY", "w*"], ["by", "h*->f"], ["BY", "n*", "ALPHA"], [] if key == "s" else ["BY", "nosort"]]
    options = [
        random.choice(by),
        [random.choice(["ASC", "desc"])],
        ["LIMIT", random.randint(-1, 7), random.choice([-5, -1, 0, 1, 3, 2**63 - 1])],
        ["GET", random.choice(["#", "n*", "h*->g"])],
        ["GET", "w*"],
    ]
    chosen = [word for option in random.sample(options, random.randint(0, 5)) for word in option]
    return random.choice(
        [
            ["SORT", key, *chosen],
            ["SORT_RO", key, *chosen],
            ["SORT", key, *chosen, "STORE", "d"],
            ["LRANGE", "d", 0, -1],
        ]
    )


@pytest.mark.parametrize("protocol", [2, 3])
def test_listed_set_requests(redis, protocol):
    both = Comparison(redis, protocol, UNORDERED)
    both.compare_lines(SET_REQUESTS)


@pytest.mark.system
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.usefixtures("both_forms")
def test_random_set_requests(live_redis, protocol):
    both = Comparison(live_redis, protocol, UNORDERED)
    both.compare("SET", "text", "abc")
    both.compare_random(random_set_request, 2_000)


@pytest.mark.parametrize("protocol", [2, 3])
def test_sort(redis, protocol):
    both = Comparison(redis, protocol, UNORDERED)
    both.compare_lines(SORT_REQUESTS)


@pytest.mark.system
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.usefixtures("both_forms")
def test_random_sort_requests(live_redis, protocol):
    both = Comparison(live_redis, protocol, UNORDERED)
    both.compare_lines(SORT_REQUESTS)
    both.compare_random(random_sort_request, 1_500)


@pytest.mark.system
def test_commands_that_run_in_slices(live_redis):
    both = Comparison(live_redis, unordered=UNORDERED)
    both.compare("SADD", "a", *range(12_000))
    both.compare("SADD", "b", *range(5_000, 20_000, 2))
    both.compare("SMISMEMBER", "b", *range(4_000, 7_000))
    both.compare("SREM", "a", *range(0, 9_000, 3))
    for operation in ("SUNION", "SINTER", "SDIFF"):
        for keys in (["a", "b"], ["b", "a"], ["a", *["none"] * 2_500, "b"]):
            both.compare(operation, *keys)
            both.compare(f"{operation}STORE", "c", *keys)
            both.compare("SMEMBERS", "c")
    both.compare("SINTERCARD", 2_001, "a", *["b"] * 2_000, "LIMIT", 10)
    both.compare_lines("""
        SINTERCARD 2 a b
        SRANDMEMBER b 100000
        SORT a DESC
        SORT_RO a ALPHA LIMIT 6000 10
        SORT a GET # GET missing* STORE l
        SORT l ALPHA
        SORT_RO l BY nosort DESC LIMIT 5 6000
        SPOP b 100000
        EXISTS b
    """)
    both.leader.assert_state_is_reproducible()
