"""Measures SET throughput and latency while 1,000,000 other keys expire within a minute, and without expiry.

With fewer keys the period is shorter, so the expiry rate stays the same. Checkpoints are disabled, because loading the
keys would trigger one. The two measurements are a minute apart, so drift in the machine's speed affects their ratio.
"""

from __future__ import annotations

import time

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.processes import FILL, Servers

KEYS = 1000
"""Number of keys that the measured SETs write to."""
SECONDS_PER_KEY = 60 / 1_000_000
"""Length of the expiry period per key."""


def measure(bench: Bench) -> Measured:
    """Run the systems one at a time."""
    with bench.kvnode(makes_checkpoints=False) as kvnode:
        yield from expire(bench, kvnode)
        yield kvnode.prove()
    if redis := bench.redis():
        with redis:
            yield from expire(bench, redis)


def expire(bench: Bench, system: Servers) -> Measured:
    """The rounds are consecutive parts of one period of expiry."""
    seconds = max(bench.keys * SECONDS_PER_KEY, 1.0)
    load = Load(system.write, clients=50, seconds=seconds / 3 / bench.rounds, keys=KEYS)
    for number in range(bench.rounds):
        yield Sample("without", system.label, number, system.run(load).figures)
    system.run(Load("set-ex", count=bench.keys, first=KEYS, life_ms=int(1000 * seconds), **FILL))
    time.sleep(seconds / 2)  # This is the shortest TTL.
    for number in range(bench.rounds):
        begin, before = time.monotonic(), keys_of(system)
        figures = system.run(load).figures
        gone = (before - keys_of(system)) / (time.monotonic() - begin)
        yield Sample("meanwhile", system.label, number, {**figures, "gone_per_second": gone})


def keys_of(system: Servers) -> int:
    return int(ask(system.ports[system.leader()], "DBSIZE"))
