"""Measures SET throughput and latency while 1,000,000 other keys expire within a minute, and without expiry.

With fewer keys the period is shorter, so the expiry rate stays the same. Checkpoints are disabled, because loading the
keys would trigger one. The two measurements are over a minute apart, so their ratio can vary twofold between rounds.
"""

from __future__ import annotations

import time

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import FILL, Servers

KEYS = 1000
"""Number of keys that the measured SETs write to."""
SECONDS_PER_KEY = 60 / 1_000_000
"""Length of the expiry period per key."""
EXPIRY_SECONDS_MAX = 300.0


def measure(bench: Bench) -> Measured:
    """Run the systems one at a time, each on a new cluster."""
    for number in range(bench.rounds):
        for system in in_turn(
            [bench.kvnode(f"kvnode-{number}", makes_checkpoints=False), bench.redis(f"redis-{number}")], number
        ):
            if system is not None:
                with system:
                    yield from one_round(bench, system, number)
                    if isinstance(system, Kvnode):
                        yield system.prove()


def one_round(bench: Bench, system: Servers, number: int) -> Measured:
    seconds = max(bench.keys * SECONDS_PER_KEY, 1.0)
    load = Load(system.write, clients=50, seconds=seconds / 3, keys=KEYS)
    yield Sample("without", system.label, number, system.run(load).figures)
    begin = time.monotonic()
    system.run(Load("set-ex", count=bench.keys, first=KEYS, life_ms=int(1000 * seconds), **FILL))
    filled = time.monotonic() - begin
    time.sleep(seconds)  # wait until the keys start to expire
    before = keys_of(system)
    meanwhile = system.run(load)
    gone = (before - keys_of(system)) / meanwhile.seconds
    yield Sample("meanwhile", system.label, number, {**meanwhile.figures, "gone_per_second": gone, "seconds": filled})
    system.wait_for("all keys to expire", lambda: keys_of(system) <= KEYS, 0.5, EXPIRY_SECONDS_MAX)


def keys_of(system: Servers) -> int:
    return int(ask(system.ports[system.leader()], "DBSIZE"))
