"""Steps for the commands added after 0.1.0. test_commands.py runs them with every kind of client."""

from __future__ import annotations

from typing import Any

from tests.support.cluster.steps import Error, raw, step

WRONG_TYPE = Error("WRONGTYPE Operation against a key holding the wrong kind of value")


def near(expected: int) -> Any:
    return lambda got: expected - 60 <= got <= expected


HASHES = [
    step(2, "hset", "h", mapping={"a": "1", "b": "x"}),
    step({b"a": b"1", b"b": b"x"}, "hgetall", "h"),
    step(b"1", "hget", "h", "a"),
    step([b"1", None], "hmget", "h", "a", "none"),
    raw(True, "HMSET", "h", "c", "3"),
    step(False, "hsetnx", "h", "a", "2"),
    step(lambda got: set(got) == {b"a", b"b", b"c"}, "hkeys", "h"),
    step(lambda got: set(got) == {b"1", b"x", b"3"}, "hvals", "h"),
    step(3, "hlen", "h"),
    step(True, "hexists", "h", "a"),
    step(1, "hstrlen", "h", "a"),
    step(6, "hincrby", "h", "a", 5),
    step(6.5, "hincrbyfloat", "h", "a", 0.5),
    step(Error("hash value is not an integer"), "hincrby", "h", "b"),
    step(lambda got: got in (b"a", b"b", b"c"), "hrandfield", "h"),
    step(lambda got: got == (0, {b"a": b"6.5", b"b": b"x", b"c": b"3"}), "hscan", "h"),
    step(2, "hdel", "h", "a", "b", "none"),
    step(WRONG_TYPE, "get", "h"),
    step(1, "hdel", "h", "c"),
    step(0, "exists", "h"),
]
EXPIRY = [
    raw(True, "SETEX", "k", "100", "v"),
    step(near(100), "ttl", "k"),
    step(lambda got: 40_000 < got <= 100_000, "pttl", "k"),
    step(True, "persist", "k"),
    step(-1, "ttl", "k"),
    step(-2, "ttl", "none"),
    step(True, "expire", "k", 50),
    step(False, "expire", "k", 60, nx=True),
    step(True, "pexpire", "k", 70_000, gt=True),
    step(True, "expireat", "k", 4_000_000_000),
    step(4_000_000_000, "expiretime", "k"),
    step(True, "pexpireat", "k", 4_000_000_000_500),
    step(4_000_000_000_500, "pexpiretime", "k"),
    step(b"v", "getex", "k", persist=True),
    raw(True, "PSETEX", "k", "90000", "w"),
    step(True, "set", "k", "x", keepttl=True),
    step(near(90), "ttl", "k"),
    raw(Error("invalid expire time in 'setex' command"), "SETEX", "k", "0", "v"),
    step(True, "expire", "k", -1),
    step(0, "exists", "k"),
]
SUBSTRINGS = [
    step(True, "msetnx", {"a": "hello", "b": "1.5"}),
    step(False, "msetnx", {"a": "1", "c": "2"}),
    step(b"ell", "getrange", "a", 1, 3),
    raw(b"ell", "SUBSTR", "a", "1", "3"),
    step(7, "setrange", "a", 5, "!!"),
    step(2.0, "incrbyfloat", "b", 0.5),
    raw(b"", "LCS", "a", "b"),
    raw(1, "DELIFEQ", "b", "2"),
    raw(0, "DELEX", "a", "IFEQ", "other"),
    step(0, "setbit", "bits", 7, 1),
    step(1, "getbit", "bits", 7),
    step(1, "bitcount", "bits"),
    step(7, "bitpos", "bits", 1),
    step(1, "bitop", "NOT", "inverse", "bits"),
    raw([0, 5], "BITFIELD", "field", "SET", "u8", "0", "5", "GET", "u8", "0"),
    raw([5], "BITFIELD_RO", "field", "GET", "u8", "0"),
]
KEY_COMMANDS = [
    step(True, "set", "one", "1"),
    step(True, "rename", "one", "two"),
    step(Error("no such key"), "rename", "one", "two"),
    step(True, "copy", "two", "three"),
    step(False, "renamenx", "two", "three"),
    step(2, "touch", "two", "three", "none"),
    step(lambda got: got in (b"two", b"three"), "randomkey"),
    raw(b"int", "OBJECT", "ENCODING", "two"),
    raw(lambda got: got.startswith(b"KVN"), "DUMP", "two"),
    raw(Error("DUMP payload version or checksum are wrong"), "RESTORE", "four", "0", "nonsense"),
    raw(lambda got: "out of range" in str(got), "MOVE", "two", "16"),
    step(2, "unlink", "two", "three"),
]
SCRIPTS = [
    step([b"k", 3], "eval", "return {KEYS[1], redis.call('INCRBY', KEYS[1], ARGV[1])}", 1, "k", 3),
    step(b"3", "eval_ro", "return redis.call('GET', KEYS[1])", 1, "k"),
    step(lambda got: got in ("573cd020e2fc941d149285df8b681959190edd09", b"573cd020e2fc941d149285df8b681959190edd09"),
         "script_load", "return 'x'"),
    step([True, False], "script_exists", "573cd020e2fc941d149285df8b681959190edd09", "0" * 40),
    step(b"x", "evalsha", "573cd020e2fc941d149285df8b681959190edd09", 0),
    step(b"x", "evalsha_ro", "573cd020e2fc941d149285df8b681959190edd09", 0),
    raw(lambda got: "No matching script" in str(got), "EVALSHA", "0" * 40, "0"),
    step(True, "script_flush"),
]  # fmt: skip
UNSUPPORTED = [
    raw(lambda got: "called without any password configured" in str(got), "AUTH", "secret"),
    step(lambda got: got in ("default", b"default"), "acl_whoami"),
    raw(Error("This instance has cluster support disabled"), "CLUSTER", "INFO"),
    raw(lambda got: "are not supported" in str(got), "FAILOVER", "ABORT"),
    raw(b"OK", "UPGRADE"),
]
NEWER = {
    "hashes": HASHES,
    "expiry": EXPIRY,
    "substrings": SUBSTRINGS,
    "key commands": KEY_COMMANDS,
    "scripts": SCRIPTS,
    "unsupported": UNSUPPORTED,
}
