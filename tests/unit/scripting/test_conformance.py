"""Tests that scripts return byte-identical replies on kvnode and on a real Redis 7.0."""

from __future__ import annotations

import json
import re
from dataclasses import fields
from functools import partial

import pytest

from kvnode.config.config import Config
from kvnode.net.replies import RESP2, RESP3, encode
from kvnode.reply import CommandError
from kvnode.scripting.scripts import Scripts
from kvnode.store.limits import DEFAULT_LIMITS, MIB
from tests.support.recorded_redis import abbreviated
from tests.support.scripting import fuzzing
from tests.support.scripting.cases import SAME
from tests.support.scripting.commands import TickingClock
from tests.support.scripting.redis_calls import call_redis
from tests.support.store.hosts import OpenScriptHost

DATA = ["FLUSHALL", "MSET k v n 10", "HSET h f 1", "RPUSH l a b", "ZADD z 1.5 a"]
DIFFERENT = {
    "return redis.call('set','f',-0.0) and redis.call('get','f')": "kvnode passes 0 where Redis passes -0",
    "return ('x'):rep()": "the error counts `self` as an argument",
    "return {pcall(string.rep)}": "the error names the function where Redis prints a question mark",
    "return os.clock() < 100": "Debian's Redis 7.0 has no os library",
    "return os and 1 or 0": "Debian's Redis 7.0 has no os library",
    r"return cmsgpack.unpack('\207\128\0\0\0\0\0\0\0') > 0": "Redis reads a uint64 as a signed integer",
    "return getmetatable('')": "the string metatable is hidden, so that scripts cannot change it",
    "#!lua flags=no-writes¶return redis.call('set','k',1)": "the store enforces flags, and this test does not use it",
}
"""Scripts whose replies differ from Redis's, each with the reason."""


CASES = SAME.strip().splitlines()
VARYING = [case for case in CASES if re.search(r"'time'|'ttl'|'keys', '\*'|'scan', 0, 'COUNT'|'lolwut'", case)]
"""These cannot be recorded. Their commands return the time, Redis's patch version, or keys in a random order."""


@pytest.fixture(scope="module")
def scripts() -> Scripts:
    (memory_max,) = [field.default for field in fields(Config) if field.name == "script_memory_bytes_max"]
    return Scripts(60_000, memory_max, TickingClock(step_s=0.00001), host=OpenScriptHost())


def run_on_both(
    redis, scripts: Scripts, case: str, protocol: int = RESP2, argument: bytes = b"arg", form=abbreviated
) -> tuple[bytes, bytes]:
    """Return the replies of Redis and of kvnode's Lua, which uses the same Redis to execute commands.

    Both replies pass through `form`."""
    source = case.replace("¶", "\n").encode()
    reset(redis, protocol)
    theirs = redis.observe("EVAL", lambda server: form(server.run("EVAL", source, 1, "key", argument, 2)))
    reset(redis, RESP3 if "setresp(3)" in case else RESP2)
    try:
        reply = scripts.run(scripts.load(source), [b"key"], [argument, b"2"], partial(call_redis, redis))
    except CommandError as error:
        reply = error
    return theirs, form(encode(reply, protocol))


def reset(redis, protocol: int) -> None:
    """SCRIPT FLUSH resets cjson's options, which Redis keeps from one script to the next."""
    for line in (f"HELLO {protocol}", "SCRIPT FLUSH SYNC", *DATA):
        redis.prepare(*line.split())


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
@pytest.mark.parametrize("case", [case for case in CASES if case not in VARYING])
def test_replies_match_redis(redis, scripts: Scripts, case: str, protocol: int) -> None:
    theirs, ours = run_on_both(redis, scripts, case, protocol)
    assert ours == theirs


@pytest.mark.system
@pytest.mark.parametrize("protocol", [RESP2, RESP3])
@pytest.mark.parametrize("case", VARYING)
def test_replies_that_vary_match_redis(live_redis, scripts: Scripts, case: str, protocol: int) -> None:
    theirs, ours = run_on_both(live_redis, scripts, case, protocol)
    assert ours == theirs


@pytest.mark.parametrize("size", [9 * MIB, DEFAULT_LIMITS.value_bytes_max])
@pytest.mark.parametrize(
    "case",
    [
        "return ARGV[1]",
        "return {ARGV[1], {redis.sha1hex(ARGV[1])}}",
        "redis.call('set', 'k', ARGV[1]) return redis.call('mget', 'k')",
        "redis.call('set', 'k', ARGV[1] .. '!') local v = redis.call('get', 'k') for i = 1, 1000 do end return #v",
    ],
)
@pytest.mark.system
def test_large_arguments_match_redis(live_redis, scripts: Scripts, case: str, size: int) -> None:
    theirs, ours = run_on_both(live_redis, scripts, case, argument=b"x" * size)
    assert ours == theirs


LARGE_DOCUMENTS = {
    "objects": b'{"id":1234,"name":"user","ok":true,"tags":["a","b"]}',
    "tiny_objects": b'{"a":1}',
    "long_strings": b'"%b"' % (b"lorem ipsum " * 1_000),
    "escapes": rb'"a\"b\/\n\u00e9"',
    "numbers": b"1,-20,3.25,4e20,123456",
    "digits": b"1",
    "not_utf8": b'"%b"' % bytes(range(128, 256)),
}


@pytest.mark.parametrize("shape", LARGE_DOCUMENTS)
@pytest.mark.parametrize(
    "convert",
    ["", pytest.param("t = cmsgpack.pack(t) t = cmsgpack.unpack(t)", marks=pytest.mark.slow)],
    ids=["json", "msgpack"],
)
@pytest.mark.system
def test_a_megabyte_of_json_fits_the_default_memory_limit(
    live_redis, scripts: Scripts, shape: str, convert: str
) -> None:
    item = LARGE_DOCUMENTS[shape]
    document = b"[%b]" % b",".join([item] * (MIB // (len(item) + 1)))
    case = f"local t = cjson.decode(ARGV[1]) {convert} return cjson.encode(t)"
    theirs, ours = run_on_both(live_redis, scripts, case, argument=document, form=bytes)
    assert ours.startswith(b"$")
    assert json.loads(ours.split(b"\r\n")[1].decode("latin-1")) == json.loads(
        theirs.split(b"\r\n")[1].decode("latin-1")
    )


@pytest.mark.parametrize("case", DIFFERENT)
def test_the_known_differences_still_exist(redis, scripts: Scripts, case: str) -> None:
    theirs, ours = run_on_both(redis, scripts, case)
    assert ours != theirs


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.system
def test_fuzzed_library_calls_match_redis(live_redis, seed: int) -> None:
    assert list(fuzzing.library_differences(live_redis, seed)) == []


def test_unseeded_random_numbers_continue_across_scripts() -> None:
    """These are the first numbers of a new Redis server."""
    scripts = Scripts(1_000, 16 * MIB, float)
    sha = scripts.load(b"return {math.random(100), math.random(100)}")
    assert [scripts.run(sha, [], [], None) for _ in range(2)] == [[40, 85], [36, 45]]
