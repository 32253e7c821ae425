"""Measures a cache's hit ratio, and the rate of SETs that each evict a key, beside Valkey's `allkeys-lru`.

Each system's `maxmemory` is adjusted until it holds the same number of keys: a tenth of those in the trace. The
trace follows Zipf's law with the exponent 1, and a client at the leader writes each key that it misses. Only its second
half counts. Valkey's LRU clock ticks once a second, so its trace is slowed down until a key lives for several ticks.

A plain SET overwrites one of as many keys, without a limit or a declared cache. An evicting SET writes a new key.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import accumulate
from random import Random

import redis

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.keys import VALUE_BYTES
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, Servers

DECLARATIONS = {
    "database": ("CLUSTERSET", "cache_databases", "0"),
    "pattern": ("CLUSTERSET", "cache_keys", "key:*"),
    "valkey": ("SET", "maxmemory-policy", "allkeys-lru"),
}
PIPELINES = (1, 16)
BATCH_KEYS = 100
REQUESTS_PER_KEY = 30
"""The length of the trace, for each key that fits."""
VALKEY_REQUESTS_PER_SECOND = 8000
NEW_KEYS = 10**9
RATE_KEYS_MIN = 100_000
"""Valkey counts the clients' buffers toward its limit. It refuses SET if they fill a much smaller cache."""


class Cache:
    """A system with one way to declare its cache."""

    def __init__(self, system: Servers, label: str) -> None:
        self.system, self.label = system, label
        self.client = redis.Redis(HOST, system.ports[system.leader()], socket_timeout=None)

    def reset(self) -> None:
        is_ours = isinstance(self.system, Kvnode)
        unset = ("CLUSTERUNSET", "maxmemory", "cache_databases", "cache_keys") if is_ours else ("SET", "maxmemory", 0)
        self._config(*unset)
        self.client.flushall()

    def used_bytes(self) -> int:
        fields = self.client.info("memory")
        if isinstance(self.system, Kvnode):
            return int(fields["used_memory_dataset"] / 0.99)
        return int(fields["used_memory"] - fields["mem_not_counted_for_evict"])

    def limit(self, size: int) -> None:
        self._config(*DECLARATIONS[self.label], "maxmemory", size)

    def _config(self, *words: str | int) -> None:
        self.client.execute_command("CONFIG", *words)  # type: ignore[no-untyped-call]

    def read(self, keys: Sequence[bytes]) -> int:
        """Read keys, write the missing ones, and return their number."""
        values = self.client.mget(keys)
        if missing := {key: bytes(VALUE_BYTES) for key, value in zip(keys, values, strict=True) if value is None}:
            self.client.mset(missing)
        return len(missing)


def measure(bench: Bench) -> Measured:
    with ExitStack() as stack:
        kvnode = stack.enter_context(bench.kvnode(makes_checkpoints=False))
        caches = [Cache(kvnode, "database"), Cache(kvnode, "pattern")]
        if valkey := bench.valkey():
            caches.append(Cache(stack.enter_context(valkey), "valkey"))
        for cache in caches:
            stack.callback(cache.client.close)
        for number in range(bench.rounds):
            for cache in in_turn(caches, number):
                yield from _rates(bench, cache, number)
        for cache in caches:
            yield Sample("zipf", cache.label, 0, _hits(cache, max(bench.keys // 100, 2 * BATCH_KEYS)))
        yield kvnode.prove()


def _rates(bench: Bench, cache: Cache, number: int) -> Measured:
    system, keys = cache.system, max(bench.keys // 10, RATE_KEYS_MIN)
    cache.reset()
    system.fill(keys)
    for work, choices in ("plain", keys), ("evicting", NEW_KEYS):
        if work == "evicting":
            cache.limit(cache.used_bytes())
            system.fill(2 * keys, first=keys)  # The first evictions are not typical.
        for pipeline in PIPELINES:
            figures = system.run(Load(system.write, 50, pipeline, bench.seconds, keys=choices)).figures
            yield Sample(f"{work}/{pipeline}", cache.label, number, figures)
            system.settle()


def _hits(cache: Cache, size: int) -> dict[str, float]:
    random = Random(0)
    names = [b"key:%09d" % number for number in random.sample(range(NEW_KEYS), 10 * size)]
    weights = [*accumulate(1 / rank for rank in range(1, len(names) + 1))]
    cache.reset()
    for start in range(0, size, BATCH_KEYS):
        cache.read(names[-size:][start : start + BATCH_KEYS])
    limit, batches = cache.used_bytes(), REQUESTS_PER_KEY * size // BATCH_KEYS
    cache.limit(limit)
    misses, counts = [], []
    for batch in range(batches):
        misses.append(cache.read(random.choices(names, cum_weights=weights, k=BATCH_KEYS)))
        counts.append(cache.client.dbsize())
        if cache.label == "valkey":  # Its buffers count toward the limit, and change in size.
            time.sleep(BATCH_KEYS / VALKEY_REQUESTS_PER_SECOND)
            if batch % 20 == 0:
                cache.limit(cache.used_bytes() + (size - counts[-1]) * VALUE_BYTES)
    half = batches // 2
    return {"hits_percent": 100 - 100 * sum(misses[-half:]) / half / BATCH_KEYS, "keys": sum(counts[-half:]) / half}
