"""Measures how long a restarted server takes to catch up, and how many bytes it receives.

The server is a kvnode follower, or a Redis replica with the default replication backlog of 1 MiB. It holds every key
and misses overwrites of some of them.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from functools import partial

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.redis import Redis

POLL_SECONDS = 0.01
SHARES = (1000, 100, 10)
"""Divisors of the key count: the server misses overwrites of 0.1%, 1% and 10% of the keys."""


def measure(bench: Bench) -> Measured:
    """In each round, measure every number of missed writes on each system."""
    with ExitStack() as stack:
        kvnode = stack.enter_context(bench.kvnode())
        kvnode.fill(bench.keys)
        restarts = {kvnode.label: partial(restart_follower, kvnode)}
        redis = bench.redis()
        if redis is not None:
            stack.enter_context(redis).fill(bench.keys)
            restarts[redis.label] = partial(restart_replica, redis)
        for number in range(bench.rounds):
            for share in SHARES:
                count = bench.keys // share
                for label in in_turn(list(restarts), number):
                    yield Sample(f"missed/{count}", label, number, restarts[label](count))
        yield kvnode.prove()


def restart_follower(kvnode: Kvnode, count: int) -> dict[str, float]:
    kvnode.settle()
    name = kvnode.followers()[0]
    kvnode.end(name)
    kvnode.fill(count)
    wanted = int(kvnode.info(kvnode.leader())["last_seq"])
    begin = time.monotonic()
    kvnode.launch(name)
    kvnode.wait_for("catch-up", lambda: int(kvnode.info(name).get("applied_seq", 0)) >= wanted, POLL_SECONDS)
    seconds = time.monotonic() - begin
    return {"seconds": seconds, "bytes": float(kvnode.info(name)["catch_up_bytes_received"])}


def restart_replica(redis: Redis, count: int) -> dict[str, float]:
    redis.settle()
    redis.end("replica1")
    redis.fill(count)
    begin = time.monotonic()
    redis.launch("replica1")
    redis.wait_for("catch-up", lambda: redis.is_current("replica1"), POLL_SECONDS)
    seconds = time.monotonic() - begin
    return {"seconds": seconds, "bytes": float(redis.info("replica1", "stats")["total_net_repl_input_bytes"])}
