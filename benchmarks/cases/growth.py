"""Measures the time per insert and per random overwrite as the data set grows (50 clients, pipelines of 16)."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.redis import Redis

NEW_KEYS_MAX = 200_000
REDIS_KEYS_MAX = 1_000_000
"""While loading 10,000,000 keys, the Redis replicas fell into repeated full resyncs and never caught up."""
SMALL_KEYS_MAX = 100_000
"""Up to this size, each round starts with FLUSHALL. Otherwise the inserts would soon multiply the size."""


def measure(bench: Bench) -> Measured:
    """Run kvnode and then Redis, both without checkpoints. Running both at once would need too much memory."""
    with bench.kvnode(makes_checkpoints=False) as kvnode:
        yield from grow(bench, kvnode, bench.growth_keys)
        yield kvnode.prove()
    redis = bench.redis()
    if redis is not None:
        with redis:
            yield from grow(bench, redis, min(bench.growth_keys, REDIS_KEYS_MAX))


def grow(bench: Bench, system: Kvnode | Redis, keys_max: int) -> Iterator[Sample]:
    """Grow one cluster tenfold at each step. Keys inserted in earlier rounds add slightly to the nominal size."""
    size, held = 10_000, 0
    while size <= keys_max:
        for number in range(bench.rounds):
            if size <= SMALL_KEYS_MAX:
                ask(system.ports[system.leader()], "FLUSHALL")
                held = 0
            if held < size:
                system.fill(size - held, held)
                system.rest()
                held = size
            overwrites = Load(system.write, 50, 16, bench.seconds, keys=size)
            yield Sample(f"overwrite/{size}", system.label, number, cost(system, overwrites))
            count = min(size, NEW_KEYS_MAX)
            new_keys = Load(system.write, 50, 16, count=count, first=held)
            yield Sample(f"new/{size}", system.label, number, cost(system, new_keys))
            held += count
        size *= 10


def cost(system: Kvnode | Redis, load: Load) -> dict[str, float]:
    """Return writes per second and its inverse, in microseconds per write."""
    per_second = system.run(load).figures["per_second"]
    return {"per_second": per_second, "microseconds": 1e6 / per_second}
