"""Measures the memory of many small collections, and the rate of reads and writes of uniformly random keys.

Memory is the growth of the resident size over that of the empty server, per key, so it includes the buffers that the
loading leaves behind. The peak of a restart is a follower's, once from the log and once from a checkpoint. Valkey gets
the same commands and runs alone, without an AOF. The writes come last, because some of them add elements.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import Servers, resident_bytes
from benchmarks.systems.redis import Redis

PIPELINES = (1, 16)
ID = "<1000000000>"
MEMBER = f"{ID} user:{ID}"


@dataclass(frozen=True, slots=True)
class Shape:
    """A kind of small collection, with the commands that fill, read and write it.

    `share` is the fraction of `Bench.keys` that is created. load/main.c explains the notation of the commands."""

    share: float
    fill: Sequence[str]
    read: str
    write: str


def hset(fields: int) -> str:
    return "HSET @" + "".join(f" field{number} value{ID}" for number in range(fields))


SHAPES = {
    "set/100": Shape(0.1, ["SADD @" + f" {ID}" * 100], f"SISMEMBER @ {ID}", f"SADD @ {ID}"),
    "zset/5": Shape(0.4, ["ZADD @" + f" {MEMBER}" * 5], "ZRANGE @ 0 2", f"ZADD @ {MEMBER}"),
    "zset/100": Shape(0.02, ["ZADD @" + f" {MEMBER}" * 100], "ZRANGE @ 0 2", f"ZADD @ {MEMBER}"),
    "hash/50": Shape(0.04, [hset(50)], "HGET @ field<50>", f"HSET @ field<50> value{ID}"),
    "list/10": Shape(0.4, ["RPUSH @" + f" job:{ID}" * 10], "LINDEX @ <10>", f"LPUSH @ job:{ID}"),
    "hash-ttl/5": Shape(
        0.05,
        [hset(5), "HEXPIRE @ 3600<100> FIELDS 5 field0 field1 field2 field3 field4"],
        "HGET @ field<5>",
        "HEXPIRE @ 3600<100> FIELDS 1 field<5>",
    ),
}


def measure(bench: Bench) -> Measured:
    """Each shape gets new servers. Memory is measured once, because it does not depend on the machine's speed."""
    for name in filter(bench.wants, SHAPES):
        shape = SHAPES[name]
        keys = int(shape.share * bench.keys)
        if valkey := bench.valkey(f"valkey/{name}", replicas=0):
            with valkey:
                yield Sample(name, "valkey", 0, {"bytes": valkey_memory(valkey, shape, keys) / keys})
        with bench.kvnode(makes_checkpoints=False) as kvnode:
            for label, size in kvnode_memory(kvnode, shape, keys):
                yield Sample(name, label, 0, {"bytes": size / keys})
            for kind, command in (("read", shape.read), ("write", shape.write)):
                for number in range(bench.rounds):
                    for pipeline in PIPELINES:
                        answer = kvnode.run(Load(command, 50, pipeline, bench.seconds / 4, keys=keys))
                        yield Sample(name, f"{kind} {pipeline}", number, answer.figures)
        shutil.rmtree(kvnode.home)


def fill(system: Servers, shape: Shape, keys: int) -> None:
    for command in shape.fill:
        system.run(Load(command, clients=10, pipeline=16, count=keys))
    system.settle()


def valkey_memory(valkey: Redis, shape: Shape, keys: int) -> int:
    ask(valkey.ports["master"], "CONFIG SET appendonly no")
    empty = resident_bytes(valkey.processes["master"].pid)
    fill(valkey, shape, keys)
    return resident_bytes(valkey.processes["master"].pid) - empty


def kvnode_memory(kvnode: Kvnode, shape: Shape, keys: int) -> Iterator[tuple[str, int]]:
    leader, follower = kvnode.leader(), kvnode.followers()[0]
    empty = {name: resident_bytes(process.pid) for name, process in kvnode.processes.items()}

    def peak_of_restart() -> int:
        kvnode.end(follower)
        kvnode.launch(follower)
        kvnode.settle()
        return resident_bytes(kvnode.processes[follower].pid, peak=True) - empty[follower]

    fill(kvnode, shape, keys)
    kvnode.rest()
    for label, name in (("leader", leader), ("follower", follower)):
        yield label, resident_bytes(kvnode.processes[name].pid) - empty[name]
    yield "counted", int(kvnode.info(leader, "memory")["used_memory_dataset"])
    yield "log peak", peak_of_restart()
    kvnode.checkpoint()
    yield "checkpoint peak", peak_of_restart()
    kvnode.rest()
