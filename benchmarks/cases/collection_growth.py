"""Measures adding to and popping from a small and a large collection, and the memory per element of the large one.

The store runs without a node, so that the constant costs of the network and the log do not hide any growth.

Batches of adds and pops alternate, so the sizes stay steady, and the first batch is not timed. Memory is the growth of
the resident size while the collection is filled. Valkey gets the same elements and runs without an AOF.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from itertools import islice

import redis

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.results import Sample
from benchmarks.store.leader import Leader, Request, cpu_seconds
from benchmarks.store.memory import in_new_process, resident_bytes
from benchmarks.systems.processes import HOST
from benchmarks.systems.redis import Redis

KEY = b"collection"
SMALL = 1_000
BATCH = 50
"""Adds and pops alternate in batches of this many, so the size stays within 5% of SMALL."""
BATCHES_PER_SECOND = 100
"""The batches in one measurement, for each second of `Bench.seconds`."""
FILL_STEP = 1_000
LENGTHS = {"list": b"LLEN", "set": b"SCARD", "zset": b"ZCARD", "stream": b"XLEN"}
POPS = {"list": b"RPOP", "set": b"SPOP", "zset": b"ZPOPMIN"}
"""A stream has no pop. XADD trims it."""


def measure(bench: Bench) -> Measured:
    """The large collection has `bench.keys` elements."""
    batches = max(1, int(BATCHES_PER_SECOND * bench.seconds))
    for type_ in LENGTHS:
        yield from in_new_process(measure_type, type_, bench.keys, bench.rounds, batches)
        if valkey := bench.valkey(f"valkey-{type_}", replicas=0):
            yield Sample(type_, valkey.label, 0, _memory_in_server(valkey, type_, bench.keys))


def measure_type(type_: str, size: int, rounds: int, batches: int) -> list[Sample]:
    small = _Collection(type_, SMALL)
    before = resident_bytes()
    large = _Collection(type_, size)
    memory = {"resident_bytes": (resident_bytes() - before) / size, "counted_bytes": large.counted_bytes() / size}
    samples = [Sample(type_, "kvnode", 0, memory)]
    for collection in (small, large):
        collection.time_commands(1)  # This builds what commands build lazily, such as the order for random picks.
    for number in range(rounds):
        for collection in in_turn((small, large), number):
            for command, microseconds in collection.time_commands(batches).items():
                samples.append(Sample(f"{command}/{collection.size}", "kvnode", number, {"microseconds": microseconds}))
    return samples


def _adds(type_: str, size: int) -> Iterator[Request]:
    """Yield requests without end. Each adds a new element of 16 bytes to a collection that is kept at `size`."""
    generator = random.Random(0)
    number = 0
    while True:
        element = generator.randbytes(8).hex().encode()
        if type_ == "list":
            yield [b"LPUSH", KEY, element]
        elif type_ == "set":
            yield [b"SADD", KEY, element]
        elif type_ == "zset":  # Without the upward drift, ZPOPMIN would leave only scores above those of new members.
            yield [b"ZADD", KEY, b"%.3f" % (number + generator.uniform(0, 2 * size)), element]
        else:
            yield [b"XADD", KEY, b"MAXLEN", b"%d" % size, b"*", b"f", element]
        number += 1


def _fill_steps(adds: Iterator[Request], size: int) -> Iterator[list[Request]]:
    for first in range(0, size, FILL_STEP):
        yield list(islice(adds, min(FILL_STEP, size - first)))


class _Collection:
    """A store with one collection of `size` elements."""

    def __init__(self, type_: str, size: int) -> None:
        self.size = size
        self._type = type_
        self._leader = Leader()
        self._adds = _adds(type_, size)
        for requests in _fill_steps(self._adds, size):
            self._run(requests)
        self._check_size()

    def counted_bytes(self) -> int:
        return self._leader.keyspace.db.memory

    def time_commands(self, batches: int) -> dict[str, float]:
        """Return the microseconds of CPU time per request, by command."""
        seconds: dict[str, float] = {}
        for _ in range(batches):
            steps = [list(islice(self._adds, BATCH))]
            if self._type in POPS:
                steps.append([[POPS[self._type], KEY] for _ in range(BATCH)])
            for requests in steps:
                command = requests[0][0].decode()
                seconds[command] = seconds.get(command, 0.0) + cpu_seconds(partial(self._run, requests))
        self._check_size()
        return {command: 1e6 * total / (batches * BATCH) for command, total in seconds.items()}

    def _run(self, requests: list[Request]) -> None:
        self._leader.run_alone(requests)
        self._leader.commit()
        self._leader.idle()

    def _check_size(self) -> None:
        length = self._leader.ask(LENGTHS[self._type], KEY)
        if length != self.size:
            raise RuntimeError(f"the {self._type} has {length!r} elements instead of {self.size}")


def _memory_in_server(server: Redis, type_: str, size: int) -> dict[str, float]:
    """Return the bytes per element by which the same requests raise a server's memory."""
    with server, redis.Redis(HOST, server.ports["master"]) as client:
        client.config_set("appendonly", "no")  # The AOF's buffers would count as data.
        before = server.memory_bytes("master")
        for requests in _fill_steps(_adds(type_, size), size):
            pipeline = client.pipeline(transaction=False)
            for request in requests if type_ == "stream" else [_merged(requests)]:
                pipeline.execute_command(*request)
            pipeline.execute()
        return {"resident_bytes": (server.memory_bytes("master") - before) / size}


def _merged(requests: list[Request]) -> Request:
    """Join requests with the same command and key into one, which the client sends much faster."""
    return [*requests[0][:2], *(argument for request in requests for argument in request[2:])]
