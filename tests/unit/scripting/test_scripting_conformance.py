"""Tests that scripts return byte-identical replies on kvnode and on a real Redis 7.0."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.net.replies import RESP2, encode
from kvnode.reply import CommandError
from kvnode.scripting.scripts import Scripts
from tests.unit.scripting import fuzzing, real_redis
from tests.unit.scripting.cases import SAME
from tests.unit.scripting.real_redis import RealRedis

DATA = ["FLUSHALL", "MSET k v n 10", "HSET h f 1", "RPUSH l a b", "ZADD z 1.5 a"]
DIFFERENT = {
    "return redis.call('set','f',-0.0) and redis.call('get','f')": "0 where Redis has -0",
    "return ('x'):rep()": "which argument is wrong is counted as in a call without the colon",
    "return {pcall(string.rep)}": "the function is named where Redis has a question mark",
    "return os.clock() < 100": "Redis 7.0 as Debian builds it has no os",
    "return os and 1 or 0": "Redis 7.0 as Debian builds it has no os",
    "return redis.acl_check_cmd('get','k')": "there are no rights yet",
    r"return cmsgpack.unpack('\207\128\0\0\0\0\0\0\0') > 0": "Redis reads a uint64 as a signed integer",
    "return getmetatable('')": "nobody's to change",
    "#!lua flags=no-writes¶return redis.call('set','k',1)": "whoever has the commands sees to it: Scripts.flags_of",
}
"""Script -> why."""


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealRedis]:
    if real_redis.PROGRAM is None:
        pytest.skip("there is no redis-server to compare with")
    directory: Path = tmp_path_factory.mktemp("redis")
    with real_redis.running(directory) as server:
        if b"redis_version:7.0." not in server.ask(b"INFO", b"server"):
            pytest.skip("the texts are those of Redis 7.0, and this redis-server is another")
        yield server


@pytest.fixture(scope="module")
def scripts() -> Scripts:
    return Scripts(10_000, 64 * 1024 * 1024, time.process_time)


def both(redis: RealRedis, scripts: Scripts, case: str) -> tuple[bytes, bytes]:
    """What Redis answers, and what we do, with the same Redis for the commands."""
    text = case.replace("¶", "\n").encode()
    for line in DATA:
        redis.ask(*line.encode().split())
    theirs = redis.ask(b"EVAL", text, b"1", b"key", b"arg", b"2")
    for line in DATA:
        redis.ask(*line.encode().split())
    try:
        reply = scripts.run(scripts.load(text), [b"key"], [b"arg", b"2"], redis.call)
    except CommandError as error:
        reply = error
    return theirs, encode(reply, RESP2)


@pytest.mark.parametrize("case", SAME.strip().splitlines())
def test_replies_are_those_of_redis(redis: RealRedis, scripts: Scripts, case: str) -> None:
    theirs, ours = both(redis, scripts, case)
    assert ours == theirs


@pytest.mark.parametrize("case", DIFFERENT)
def test_the_list_of_differences_is_true(redis: RealRedis, scripts: Scripts, case: str) -> None:
    theirs, ours = both(redis, scripts, case)
    assert ours != theirs


@pytest.mark.parametrize("seed", range(3))
def test_fuzzed_library_calls_match_redis(redis: RealRedis, seed: int) -> None:
    assert list(fuzzing.library_differences(redis, seed)) == []
