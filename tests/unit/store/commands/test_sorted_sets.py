"""Tests large sorted sets, their copies, their log entries and the limits of their commands."""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain
from random import Random

import pytest

from kvnode.invariant import InvariantError
from kvnode.net.replies import encode
from kvnode.store.command_table import resolve
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.running import run
from kvnode.store.table import free_some
from kvnode.store.types.registry import effects_of
from kvnode.store.types.sorted_sets import SORTED_SET, SortedSet
from kvnode.store.view import DETACHED
from tests.support.forms import size
from tests.support.leader import Leader, drain

LARGE = 5_000


def members(count):
    return [b"m%05d" % number for number in range(count)]


def filled(count=LARGE):
    """Return a leader whose key `z` has `count` members. Each score is the member's number."""
    leader = Leader()
    leader.ask("ZADD", "z", *chain.from_iterable((b"%d" % i, name) for i, name in enumerate(members(count))))
    leader.commit()
    return leader


def start(leader, request):
    long_read = leader.start(*request.split())
    assert isinstance(long_read, Generator)
    return long_read


def free_all(garbage):
    while free_some(garbage):
        pass


def assert_holds(zset, model):
    assert list(zset.order) == sorted((score, name) for name, score in model.items())
    assert {name: score for dict_ in zset.dicts for name, score in dict_.items()} == model
    assert zset.between(0, zset.count) == list(zset.order)
    assert zset.order.maxes == [pairs[-1] for pairs in zset.order.lists]


def test_the_log_has_final_scores_as_short_text():
    leader = Leader()
    leader.ask("ZADD", "z", "0.10", "a", "1e3", "b", "-inf", "c")
    leader.ask("ZINCRBY", "z", "0.2", "a")
    leader.ask("ZADD", "z", "1000", "b")
    leader.ask("ZADD", "z", "GT", "5", "b")
    leader.ask("ZREM", "z", "missing")
    leader.ask("ZPOPMIN", "z")
    assert leader.commit() == [
        ("ZADD", b"z", b"0.1", b"a", b"1000", b"b", b"-inf", b"c"),
        ("ZADD", b"z", b"0.30000000000000004", b"a"),
        ("ZREM", b"z", b"c"),
    ]


@pytest.mark.parametrize("items", [[b"nan", b"a"], [b"1", b"a", b"x", b"b"], [b"1", b"a", b"2"], [b"", b"a"]])
def test_an_invalid_dump_or_entry_is_refused(items):
    with pytest.raises(ValueError):  # noqa: PT011 - The message is not shown to clients.
        list(SORTED_SET.load(b"z", items))
    with pytest.raises(InvariantError):
        KeySpace().apply([("ZADD", b"z", *items)])


def test_generic_commands_handle_sorted_sets():
    leader = filled(1_500)
    leader.ask("ZADD", "z", "-0", "zero", "0.1", "tenth", "inf", "last")
    assert leader.ask("RESTORE", "restored", "0", leader.ask("DUMP", "z")) == b"OK"
    assert leader.ask("COPY", "z", "copied") == 1
    assert leader.ask("RENAME", "copied", "renamed") == b"OK"
    leader.commit()
    checkpoint = KeySpace()
    checkpoint.apply(list(effects_of(b"z", leader.keyspace.lookup(b"z"))))
    for value in (leader.follower.lookup(b"restored"), leader.follower.lookup(b"renamed"), checkpoint.lookup(b"z")):
        assert list(SORTED_SET.digest(value)) == list(SORTED_SET.digest(leader.keyspace.lookup(b"z")))
    assert sorted(leader.ask("SCAN", "0", "TYPE", "zset")[1]) == [b"renamed", b"restored", b"z"]
    assert leader.ask("OBJECT", "ENCODING", "z") == b"skiplist"
    assert 190 * 1_500 < leader.ask("MEMORY", "USAGE", "z") < 220 * 1_500


def test_a_change_keeps_the_ttl_and_a_store_removes_it():
    leader = filled(3)
    leader.ask("EXPIRE", "z", "100")
    leader.ask("ZADD", "z", "7", "m00000")
    leader.ask("ZREMRANGEBYRANK", "z", "0", "1")
    assert leader.ask("TTL", "z") == 100
    assert leader.ask("ZUNIONSTORE", "z", "1", "z") == 1
    assert leader.ask("TTL", "z") == -1


def test_copies_change_and_are_freed_independently():
    random, garbage = Random(1), []
    model = {name: float(i // 2) for i, name in enumerate(members(LARGE))}
    pairs = [(SortedSet(garbage), model)]
    for name, score in model.items():
        pairs[0][0].put(name, score)
    for round_ in range(size(8, 8, long=30)):
        zset, model = random.choice(pairs)
        pairs.append((zset.copy(), model.copy()))
        zset, model = random.choice(pairs)
        first = random.randrange(zset.count + 1)
        for _, name in zset.between(first, first + random.choice([1, 700])):  # Removing many merges lists.
            assert zset.put(name, None) == model.pop(name)
        for name in random.sample(members(LARGE), random.choice([1, 300])):
            model[name] = float(random.randrange(LARGE))
            zset.put(name, model[name])
        del zset
        if round_ > 1:
            del pairs[random.randrange(len(pairs))]
        free_all(garbage)
        for pair in pairs:
            assert_holds(*pair)
        del pair


def test_a_large_set_is_copied_by_reference_and_freed_in_slices():
    garbage = []
    zset = SortedSet(garbage)
    for name in members(LARGE):
        zset.put(name, 0.0)
    copy = zset.copy()
    assert all(a is b for a, b in zip(copy.dicts + copy.order.lists, zset.dicts + zset.order.lists, strict=True))
    del zset
    assert not garbage
    del copy
    assert sum(map(len, garbage)) == 2 * LARGE


def test_a_scan_misses_nothing_when_a_copy_is_freed_meanwhile():
    garbage = []
    zset = SortedSet(garbage)
    for name in members(4 * LARGE):
        zset.put(name, 0.0)
    copy = zset.copy()
    assert zset.page(0, 1, 1) is None
    for name in members(100):
        zset.put(name, 1.0)
    del copy
    free_all(garbage)
    while (page := zset.page(0, 10**6, 10**9)) is None:
        pass
    assert sorted(page[0]) == members(4 * LARGE)


def test_a_scan_and_random_picks_of_a_large_set_return_the_scores():
    leader = filled()
    scores = {name: b"%d" % i for i, name in enumerate(members(LARGE))}
    cursor, found = None, []
    while cursor != b"0":
        cursor, items = leader.ask("ZSCAN", "z", cursor or "0", "COUNT", "700")
        found += zip(items[::2], items[1::2], strict=True)
    assert sorted(found) == sorted(scores.items())
    for count in (5, 3_000, LARGE, -6_000):
        flat = leader.ask("ZRANDMEMBER", "z", str(count), "WITHSCORES").flat
        assert [scores[name] for name in flat[::2]] == [score.fallback for score in flat[1::2]]
        assert len(flat[::2] if count < 0 else set(flat[::2])) == abs(count)


LONG_READS = ["ZRANGE z 0 -1", "ZUNION 2 z z", "ZINTER 2 z z", "ZDIFF 2 z none"]


@pytest.mark.parametrize("request_", size(LONG_READS[:1], LONG_READS))
def test_a_long_read_sees_the_moment_of_its_first_slice(request_):
    leader = filled()
    long_read = start(leader, request_)
    leader.ask("DEL", "z")
    leader.ask("ZADD", "z", *chain.from_iterable((b"1", name) for name in members(LARGE - 1)))
    assert next(long_read) == DETACHED
    leader.ask("ZREMRANGEBYRANK", "z", "100", "-1")
    leader.commit()
    free_all(leader.keyspace.garbage)
    assert drain(long_read) == members(LARGE - 1)


def test_a_long_reply_is_freed_in_slices_once_nothing_uses_it():
    leader = filled()
    flat = leader.ask("ZRANGE", "z", "0", "-1", "WITHSCORES").flat
    free_all(leader.keyspace.garbage)
    assert flat[::2] == members(LARGE)
    del flat
    assert sum(map(len, leader.keyspace.garbage)) == 2 * LARGE


LONG_REQUESTS = """
ZRANGE z 10 -10 REV WITHSCORES
ZRANGEBYSCORE z (3 90 WITHSCORES LIMIT 100 4100
ZREVRANGEBYSCORE z 50 (3 LIMIT 1000 3
ZUNION 3 z y set WEIGHTS 0.1 3 -7 WITHSCORES
ZINTER 3 z y set AGGREGATE MAX WITHSCORES
ZDIFF 2 z y WITHSCORES
ZINTERCARD 2 z y
ZINTERCARD 2 z y LIMIT 1200
ZRANGESTORE a z 5 -5 REV
ZUNIONSTORE b 2 z y
ZINTERSTORE y 2 z y WEIGHTS 2 0.5
ZDIFFSTORE c 2 b set
ZPOPMAX a 2100
ZMPOP 2 none a MIN COUNT 2100
ZREMRANGEBYSCORE b 10 (80
ZREMRANGEBYRANK z 0 -1
ZUNION 5 a b c y z WITHSCORES
"""


@pytest.mark.system
def test_wide_and_long_commands_reply_as_redis(live_redis):
    random, leader = Random(2), Leader()

    def pairs(count):
        return [word for _ in range(count) for word in (b"%d" % random.randrange(100), b"%d" % random.randrange(9_000))]

    requests = [
        [b"ZADD", b"z", *pairs(8_000)],
        [b"ZADD", b"y", b"GT", b"CH", *pairs(LARGE)],
        [b"ZADD", b"y", *pairs(3_000), b"nan", b"last"],
        [b"ZMSCORE", b"y", *pairs(1_500)],
        [b"ZREM", b"y", *pairs(1_100)],
        [b"SADD", b"set", *pairs(3_000)],
        *[line.encode().split() for line in LONG_REQUESTS.strip().splitlines()],
    ]
    live_redis.prepare("HELLO", 3)
    for args in requests:
        reply = run(leader.evaluation, args, False, True)
        is_equal = encode(drain(reply) if isinstance(reply, Generator) else reply, 3) == live_redis.run(*args)
        assert is_equal, args[:8]
    leader.commit()
    assert leader.keyspace.db.memory == leader.follower.db.memory


LONG_WRITES = ["ZREMRANGEBYRANK z 1 -1", "ZPOPMIN z 4000", "ZUNIONSTORE z 2 z z"]


@pytest.mark.parametrize("request_", size(LONG_WRITES[:1], LONG_WRITES))
def test_a_long_write_can_be_rolled_back(request_):
    leader = filled()
    long_read = start(leader, request_)
    assert not leader.evaluation.effects
    drain(long_read)
    leader.roll_back()
    assert_holds(leader.keyspace.lookup(b"z"), {name: i for i, name in enumerate(members(LARGE))})


def test_a_few_large_members_are_written_in_slices():
    leader = Leader()
    leader.ask("ZADD", "z", "1", b"a" * 700_000, "2", b"b" * 700_000, "3", "c")
    for request in ("ZREMRANGEBYRANK z 0 1", "ZPOPMIN z 2", "ZRANGESTORE y z 0 1", "ZUNIONSTORE y 1 z"):
        start(leader, request).close()


def test_limits_are_stated_and_nothing_changes():
    leader = Leader(Limits(key_bytes_max=10, value_bytes_max=100, reply_bytes_max=150))
    leader.ask("ZADD", "z", "1", "a" * 100, "2", "b" * 100)
    leader.commit()
    for request, limit in [
        (f"ZADD z 1 c 2 {'x' * 101}", 100),
        (f"ZINCRBY z 1 {'x' * 101}", 100),
        ("ZADD a-very-long-key 1 a", 10),
        ("ZRANGESTORE a-very-long-key z 0 -1", 10),
        ("ZRANGE z 0 -1", 150),
        ("ZUNION 1 z", 150),
        ("ZPOPMIN z 2", 150),
        ("ZMPOP 1 z MAX COUNT 2", 150),
        ("ZUNION 10001" + " z" * 10_001, 10_000),
        ("BZPOPMIN" + " z" * 10_001 + " 0", 10_000),
    ]:
        assert f"the limit is {limit}" in leader.ask(*request.split())
    assert "at least -1000000" in leader.ask("ZRANDMEMBER", "z", "-1000001")
    assert leader.commit() == []


@pytest.mark.parametrize("request_", ["BZPOPMIN y z 1.5", "BZPOPMAX y z 1.5", "BZMPOP 1.5 2 y z MIN COUNT 2"])
def test_a_blocking_pop_waits_for_its_keys(request_):
    leader, args = filled(3), request_.encode().split()
    wait = resolve(args).wait_of(args)
    assert (wait.timeout_ms, resolve(args).keys_of(args)) == (1_500, [b"y", b"z"])
    assert [demand.supply(leader.keyspace.lookup(demand.key)) for demand in wait.demands] == [0, 3]
