"""Inputs that can make a store slow or large, each measured beside a baseline. The store runs without a node.

The sizes below are for the default `--keys` of 1,000,000, and scale with it.

Memory is the RSS of a new Python process, including the interpreter, and the PSS of a redis-server without an AOF.
"""

from __future__ import annotations

import gzip
from collections.abc import Iterator
from pathlib import Path

import msgpack

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.results import Sample
from benchmarks.store.leader import NOW_MS, Leader, cpu_seconds
from benchmarks.store.memory import in_new_process, resident_bytes
from benchmarks.systems.redis import Redis
from kvnode.node.service.active_expiry import EXPIRED_KEYS_MAX
from kvnode.store.effects import Entry
from kvnode.store.limits import MIB
from kvnode.store.types.registry import effects_of

SPREAD_MS = 20_000
FIELDS = 1_001
BITMAPS = 40
HIGH_OFFSET = 8 * 14 * MIB - 1
FILL_HASHES = """
for n = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
    local v = 'value:' .. n
    redis.call('HSET', 'hash:' .. n, 'field0', v, 'field1', v, 'field2', v, 'field3', v, 'field4', v)
end
"""
FILL_STEP = 20_000


def measure(bench: Bench) -> Measured:
    """Each workload has a `measured` and a `baseline` sample. Every measurement gets a new process."""
    yield from _pair("rollback", "seconds", *in_new_process(_roll_back, bench.keys // 4))
    together, spread = (in_new_process(_expire, bench.keys * 4 // 5, span_ms) for span_ms in (1, SPREAD_MS))
    yield from _pair("expiry", "seconds", together, spread)
    yield from _pair("hgetall", "seconds", *in_new_process(_hgetall, bench.keys * 3 // 2))
    if redis := bench.redis(replicas=0):
        hashes = 2 * bench.keys
        yield from _pair("hashes", "bytes", in_new_process(_hold_hashes, hashes), _hold_hashes_in_redis(redis, hashes))
    before, after = (in_new_process(step, bench.home / "bitmaps") for step in (_set_bits, _reload))
    yield from _pair("setbit counted", "bytes", after[0], before[0])
    yield from _pair("setbit resident", "bytes", after[1], before[1])


def _pair(work: str, figure: str, measured: float, baseline: float) -> Iterator[Sample]:
    yield Sample(work, "measured", 0, {figure: measured})
    yield Sample(work, "baseline", 0, {figure: baseline})


def _strings(count: int) -> Iterator[Entry]:
    return (("SET", b"key:%d" % number, b"value") for number in range(count))


def _roll_back(count: int) -> tuple[float, float]:
    """Return the times to roll back a transaction of SETs, and to run it."""
    leader = Leader()
    requests = [[b"SET", b"key:%d" % number, b"value"] for number in range(count)]
    running = cpu_seconds(lambda: leader.run_in_multi(requests))
    _expect_keys(leader, count)
    rolling_back = cpu_seconds(leader.roll_back)
    _expect_keys(leader, 0)
    return rolling_back, running


def _expire(count: int, span_ms: int) -> float:
    """Return the time to delete keys whose expiry times are spread over `span_ms`, with one record per step."""
    leader = Leader()
    leader.load(_strings(count))
    leader.load(("EXPIREAT", b"key:%d" % number, NOW_MS + 1 + number % span_ms) for number in range(count))
    leader.idle()
    keyspace = leader.keyspace
    keyspace.now_ms += span_ms

    def expire() -> None:
        while keyspace.db.expiries.count:
            left = EXPIRED_KEYS_MAX
            while left > 0 and (expired := keyspace.db.expiries.expired(keyspace.now_ms, left)):
                leader.store.expire(expired)
                left -= len(expired)
            leader.commit()

    seconds = cpu_seconds(expire)
    _expect_keys(leader, 0)
    return seconds


def _hgetall(count: int) -> tuple[float, float]:
    """Return the times of the first HGETALL after adding `count` keys that are not indexed yet, and of one before."""
    leader = Leader()
    for key in (b"first", b"second"):
        leader.load(("HSET", key, b"field:%d" % number, b"value") for number in range(FIELDS))
    alone = cpu_seconds(lambda: leader.ask(b"HGETALL", b"first"))
    leader.load(_strings(count))
    return cpu_seconds(lambda: leader.ask(b"HGETALL", b"second")), alone


def _hold_hashes(count: int) -> int:
    """Return the RSS of this process with the data of FILL_HASHES and a complete key index."""
    leader = Leader()
    for number in range(count):
        items = [item for field in range(5) for item in (b"field%d" % field, b"value:%d" % number)]
        leader.keyspace.apply_entry(("HSET", b"hash:%d" % number, *items))
    leader.idle()
    _expect_keys(leader, count)
    return resident_bytes()


def _hold_hashes_in_redis(redis: Redis, count: int) -> int:
    with redis:
        port = redis.ports["master"]
        ask(port, "CONFIG SET appendonly no")  # The AOF's buffers would count as data.
        for first in range(0, count, FILL_STEP):
            ask(port, "EVAL", FILL_HASHES, "0", str(first), str(min(first + FILL_STEP, count)))
        return redis.memory_bytes("master")


def _set_bits(path: Path) -> tuple[int, int]:
    """Return the counted memory and the RSS after the SETBITs. Store the entries that recreate the keys in `path`."""
    leader = Leader()
    keys = [b"bitmap:%d" % number for number in range(BITMAPS)]
    for key in keys:
        leader.ask(b"SETBIT", key, b"%d" % HIGH_OFFSET, b"1")
        leader.commit()
    leader.idle()
    memory = leader.keyspace.db.memory, resident_bytes()
    with gzip.open(path, "wb", compresslevel=1) as file:
        for key in keys:
            file.writelines(map(msgpack.packb, effects_of(key, leader.keyspace.lookup(key))))
    return memory


def _reload(path: Path) -> tuple[int, int]:
    """Return the counted memory and the RSS after loading the file of `_set_bits`."""
    leader = Leader()
    with gzip.open(path) as file:
        leader.load(msgpack.Unpacker(file, use_list=False))
    leader.idle()
    _expect_keys(leader, BITMAPS)
    return leader.keyspace.db.memory, resident_bytes()


def _expect_keys(leader: Leader, count: int) -> None:
    if len(leader.keyspace) != count:
        raise RuntimeError(f"the store has {len(leader.keyspace)} keys instead of {count}")
