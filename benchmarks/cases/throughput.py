"""Measures throughput and latency by command, number of clients, pipeline depth, value size and target node.

The workloads that compare kvnode with Redis only run separately, so that idle etcd and PySyncObj servers use no CPU.

etcd is driven over gRPC with five clients per connection, and PySyncObj is called inside its leader's process. Valkey
and Redis get one WAIT after each write or pipeline. A transaction counts as one operation. HSET writes a random field
of 10,000 hashes with up to ten fields each. The rate limiter calls INCR, PEXPIRE and PTTL. Locks use SET NX PX and
redis-py's release script.

The collection workloads use 1,000 random keys of each type. Each list starts with 100 elements, and a client alternates
between LPUSH and an RPOP of the same list, which count as two operations. SADD and ZADD always add a new member, ZADD
with a random score. XADD adds one field and does not trim.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.keys import VALUE_BYTES
from benchmarks.load import Load
from benchmarks.load.scripts import SCRIPTS
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import FILL, Servers

CLIENTS = (1, 10, 50, 100, 200)
KEYS = 100_000

Choice = Callable[[Kvnode], list[str]]


@dataclass(frozen=True, slots=True)
class Work:
    """One workload. `at` selects the kvnode nodes that receive it; by default it goes to the leader."""

    name: str
    systems: tuple[str, ...]
    clients: int = 50
    pipeline: int = 1
    value_bytes: int = VALUE_BYTES
    command: str = "set"
    at: Choice | None = None

    def load(self, system: Servers, label: str, seconds: float) -> Load:
        """Build the load for a system. Only the name of the write command differs between systems."""
        is_plain = self.command == "get" or label == ALONE
        command = self.command if is_plain else system.write.replace("set", self.command)
        return Load(command, self.clients, self.pipeline, seconds, value_bytes=self.value_bytes, keys=KEYS)


ALONE = "redis alone"
"""Label for Redis without WAIT, which acknowledges a write before any replica has it."""
OURS = ("kvnode",)
REDIS = ("kvnode", "redis")
VALKEY = ("kvnode", "valkey")
ALL = ("kvnode", "redis", "etcd", "pysyncobj")


def one_follower(kvnode: Kvnode) -> list[str]:
    return kvnode.followers()[:1]


def all_nodes(kvnode: Kvnode) -> list[str]:
    return list(kvnode.names)


AGAINST_ALL = (
    *(Work(f"set/{clients}", (*ALL, ALONE) if clients == 50 else ALL, clients) for clients in CLIENTS),
    Work("set at follower", OURS, at=one_follower),
)
AGAINST_REDIS = (
    Work("get", REDIS, command="get"),
    Work("get 16", REDIS, pipeline=16, command="get"),
    Work("get spread", OURS, command="get", at=all_nodes),
    Work("get 16 spread", OURS, pipeline=16, command="get", at=all_nodes),
    Work("set 16 KiB", REDIS, value_bytes=16 * 1024),  # last, so that the GETs read small values
)
OTHER_COMMANDS = (
    Work("setex", REDIS, command="set-ex"),
    Work("incr", REDIS, command="incr"),
    Work("exec of 5 SET", REDIS, command="exec"),
    Work("lock taken or released", REDIS, command="lock"),
)
VALKEY_READS = (
    Work("get", VALKEY, command="get"),
    Work("get 16", VALKEY, pipeline=16, command="get"),
    Work("get/1", VALKEY, clients=1, command="get"),
)
VALKEY_STRINGS = (
    Work("set/50", VALKEY),
    Work("set 16", VALKEY, pipeline=16),
    Work("set/200", VALKEY, clients=200),
    Work("set/1", VALKEY, clients=1),
    *VALKEY_READS,
)
VALKEY_OTHERS = (Work("hset", VALKEY, command="hset"), Work("rate limiter", VALKEY, command="limit"))
COLLECTIONS = tuple(Work(command, VALKEY, command=command) for command in ("push-pop", "sadd", "xadd", "zadd"))


def measure(bench: Bench) -> Measured:
    yield from compare(bench, AGAINST_ALL, [bench.kvnode(), bench.redis(), bench.etcd(), bench.pysyncobj()])
    yield from compare(bench, AGAINST_REDIS, [bench.kvnode("kvnode-2"), bench.redis("redis-2")])


def measure_others(bench: Bench) -> Measured:
    """Measure SET with a TTL, INCR, transactions and locks."""
    yield from compare(bench, OTHER_COMMANDS, [bench.kvnode(), bench.redis()])


def measure_valkey(bench: Bench) -> Measured:
    """Compare kvnode with Valkey. Hashes and keys with a TTL get new clusters, so they cannot affect SET and GET."""
    if "valkey" in bench.peers:
        yield from compare(bench, VALKEY_STRINGS, [bench.kvnode(), bench.valkey()])
        yield from compare(bench, VALKEY_OTHERS, [bench.kvnode("kvnode-2"), bench.valkey("valkey-2")])


def measure_leases(bench: Bench) -> Measured:
    """Compare reads under `lease_reads` with Valkey's."""
    if "valkey" in bench.peers:
        yield from compare(bench, VALKEY_READS, [bench.kvnode(), bench.valkey()], has_leases=True)


def measure_collections(bench: Bench) -> Measured:
    """Compare writes to lists, sets, streams and sorted sets with Valkey. The lists are filled first."""
    valkey = bench.valkey()
    if valkey is None:
        return
    with bench.kvnode() as kvnode, valkey:
        systems: dict[str, Servers] = {system.label: system for system in (kvnode, valkey)}
        for system in systems.values():
            system.run(Load("lpush", count=KEYS, **FILL))
            system.settle()
        for number in range(bench.rounds):
            for work in COLLECTIONS:
                yield from one_round(bench, work, systems, number)
        yield kvnode.prove()


def compare(bench: Bench, works: Sequence[Work], made: Sequence[Servers | None], has_leases: bool = False) -> Measured:
    """In each round, run every workload on each system back to back."""
    with ExitStack() as stack:
        systems = {item.label: stack.enter_context(item) for item in made if item is not None}
        kvnode = systems["kvnode"]
        assert isinstance(kvnode, Kvnode)
        if has_leases:
            kvnode.use_leases(True)
        if "redis" in systems:
            systems[ALONE] = systems["redis"]
        for number in range(bench.rounds):
            for label in ("kvnode", "redis", "valkey"):
                if label in systems:
                    systems[label].fill(KEYS)
                    for source in SCRIPTS.values():
                        ask(systems[label].ports[systems[label].leader()], "SCRIPT LOAD", source)
            if number == 0:
                kvnode.rest()  # It indexes new keys while it is idle, which would slow the other systems.
            for work in works:
                yield from one_round(bench, work, systems, number)
        yield kvnode.prove()


def one_round(bench: Bench, work: Work, systems: dict[str, Servers], number: int) -> Iterator[Sample]:
    for label in in_turn([label for label in work.systems if label in systems], number):
        system = systems[label]
        names = work.at(system) if work.at and isinstance(system, Kvnode) else []
        for other in systems.values():
            if isinstance(other, Kvnode) and other is not system:
                other.finish_checkpoints()
        answer = system.run(work.load(system, label, bench.seconds), *names)
        yield Sample(work.name, label, number, answer.figures, answer.percentiles_ms)
