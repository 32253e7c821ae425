"""Measures the time from process start to the first successful GET, and memory usage, by number of keys.

kvnode restarts either one follower of a running cluster, or all three nodes, which then share the cores and must elect
a leader. Its GET is linearizable. Redis runs as one server without replicas.

Both are measured again after compaction, with "rdb" added to the label: kvnode just after a checkpoint, and Redis after
an AOF rewrite, which makes the base of the AOF an RDB file.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.keys import key_name
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import Servers, ask_line
from benchmarks.systems.redis import Redis

ASK_SECONDS = 0.005


def measure(bench: Bench) -> Measured:
    """Measure each size on new clusters."""
    for size in bench.sizes():
        with ExitStack() as stack:
            kvnode = stack.enter_context(bench.kvnode(f"kvnode-{size}"))
            made = (bench.redis(f"redis-{size}", replicas=0), bench.redis(f"redis-rdb-{size}", replicas=0))
            redis = [stack.enter_context(item) for item in made if item is not None]
            for system in (kvnode, *redis):
                system.fill(size)
            for label, system, name in (
                ("kvnode", kvnode, kvnode.leader()),
                ("kvnode follower", kvnode, kvnode.followers()[0]),
                *(("redis", system, "master") for system in redis[:1]),
            ):
                yield Sample(f"memory/{size}", label, 0, {"bytes": system.memory_bytes(name)})
            yield from restart_in_turn(bench, size, kvnode, redis[:1])
            kvnode.checkpoint()
            for system in redis[1:]:
                system.rewrite()
            yield from restart_in_turn(bench, size, kvnode, redis[1:], " rdb")
            yield kvnode.prove()


def restart_in_turn(bench: Bench, size: int, kvnode: Kvnode, redis: list[Redis], how: str = "") -> Iterator[Sample]:
    restarts = {f"kvnode{how}": partial(restart_one, kvnode)}
    if not how:
        restarts["kvnode all"] = partial(restart, kvnode, list(kvnode.names))
    for system in redis:
        restarts[f"redis{how}"] = partial(restart, system, ["master"])
    for number in range(bench.rounds):
        for label in in_turn(list(restarts), number):
            yield Sample(f"start/{size}", label, number, {"seconds": restarts[label]()})
            kvnode.settle()
        name = kvnode.followers()[0]
        yield Sample(f"memory/{size}", "kvnode restarted", number, {"bytes": kvnode.memory_bytes(name)})


def restart_one(kvnode: Kvnode) -> float:
    """Restart one follower while the other nodes keep running."""
    return restart(kvnode, kvnode.followers()[:1])


def restart(system: Servers, names: list[str]) -> float:
    """Restart the named servers. Return the seconds until the first one in `names` answers a GET."""
    system.end(*names)
    begin = time.monotonic()
    for name in names:
        system.launch(name)
    port = system.ports[names[0]]
    system.wait_for("a reply", lambda: ask_line(port, f"GET {key_name(0)}").startswith(b"$"), ASK_SECONDS)
    return time.monotonic() - begin
