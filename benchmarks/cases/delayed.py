"""Measures latency and catch-up with a round trip R between the servers and an fsync that takes F.

A write cannot take less than R + F, or a linearizable read less than R unless a lease confirms it. `multiple` is the
median latency divided by that limit, for which R and F are measured before each workload. kvnode makes no checkpoints.

A transaction has five SETs. Valkey gets one WAIT per pipeline, or per transaction of a task. Its replicas accept no
writes, and its reads are not linearizable. etcd has no ordered pipelines, so it gets the requests of a connection as
concurrent streams, and is left out where the pipeline has PINGs or exceeds HTTP/2's initial window.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.delays import Delays
from benchmarks.load import Load, Running, build
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import Servers

FSYNC_MS = 4
NEAR_MS, FAR_MS = 2, 40
KEYS = 5_000
LARGE_BYTES = 1000
POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Work:
    """kvnode's load, and the commands of the systems that have an equivalent. `share` scales `Bench.seconds`."""

    name: str
    load: Load
    valkey: str = ""
    etcd: str = ""
    places: Sequence[str] = ("leader", "follower")
    share: float = 0.5
    has_leases: bool = False


NEAR = (
    Work("set/1", Load("set", 1), "set-wait", "put"),
    Work("set/50", Load("set", 50), "set-wait", "put"),
    Work("get", Load("get", 50), etcd="range"),
    Work("get with leases", Load("get", 50), has_leases=True),
    Work("get/1 with leases", Load("get", 1), has_leases=True),
    Work("transactions", Load("exec", 1, pipeline=10), "exec-wait", "txn"),
    Work("pings", Load("ping-set", 1, pipeline=10), "ping-set-wait"),
    Work("tasks", Load("exec", 1, tasks=25), "exec-wait", "txn"),
    Work("bulk", Load("set", 1, pipeline=2000, value_bytes=LARGE_BYTES), "set-wait"),
)
FAR = (Work("distant", Load("get-set", 1, rate=150), etcd="range-put", places=["follower"], share=2),)


def measure(bench: Bench) -> Measured:
    for round_trip_ms, works in ((NEAR_MS, NEAR), (FAR_MS, FAR)):
        if wanted := [work for work in works if bench.wants(work.name)]:
            own = replace(bench, home=bench.home / str(round_trip_ms))
            yield from compare(own, Delays(bench.tools, round_trip_ms, FSYNC_MS), wanted)
    if bench.wants("catch-up"):
        yield from compare_catch_up(bench, Delays(bench.tools, NEAR_MS, FSYNC_MS))


def compare(bench: Bench, delays: Delays, works: Sequence[Work]) -> Measured:
    kvnode = bench.kvnode(makes_checkpoints=False)
    with ExitStack() as stack:
        made: list[Servers | None] = [kvnode, bench.valkey(), bench.etcd()]
        systems = [stack.enter_context(delays.running(system)) for system in made if system]
        for system in systems:
            system.run(Load(system.write, clients=50, pipeline=16, count=KEYS))
        for work in works:
            kvnode.use_leases(work.has_leases)
            round_trip, fsync = delays.measure_round_trip_ms(), delays.measure_fsync_ms(bench.home)
            yield Sample(work.name, "delays", 0, {"round_trip_ms": round_trip, "fsync_ms": fsync})
            limit_ms = round_trip if work.load.command == "get" else round_trip + fsync
            for number in range(bench.rounds):
                for system in in_turn(systems, number):
                    for place, figures in run(bench, work, system):
                        multiple = {"multiple": figures["p50_ms"] / limit_ms}
                        yield Sample(work.name, f"{system.label} {place}", number, multiple | figures)
        yield kvnode.prove()


def run(bench: Bench, work: Work, system: Servers) -> Iterator[tuple[str, dict[str, float]]]:
    """Yield the figures of each place at which the system can run the workload."""
    command = {"kvnode": work.load.command, "valkey": work.valkey, "etcd": work.etcd}[system.label]
    load = replace(work.load, command=command, keys=KEYS, seconds=work.share * bench.seconds)
    for place in work.places:
        if command and (system.label, place) != ("valkey", "follower"):
            name = system.leader() if place == "leader" else system.followers()[0]
            # `Etcd.begin` would group the clients, each of which would then wait for the slowest of its group.
            answer = system.note(Running(build(bench.tools), load, [system.ports[name]]).wait())
            system.settle()
            if answer.figures["per_second"]:  # A short run may end before the first reply.
                yield place, answer.figures


def compare_catch_up(bench: Bench, delays: Delays) -> Measured:
    """The undelayed cluster has no relay either."""
    slow, fast = (bench.kvnode(name, makes_checkpoints=False) for name in ("delayed", "undelayed"))
    with delays.running(slow), fast:
        for number in range(bench.rounds):
            for label, kvnode in in_turn([("delayed", slow), ("undelayed", fast)], number):
                yield Sample("catch-up", label, number, {"mib_per_second": catch_up(kvnode, bench.keys // 10) / 2**20})
        yield slow.prove()
        yield fast.prove()


def catch_up(kvnode: Kvnode, count: int) -> float:
    """Restart a follower that missed `count` large SETs. Return its bytes per second, without its startup."""
    name = kvnode.followers()[0]
    kvnode.end(name)
    kvnode.run(Load("set", clients=10, pipeline=200, count=count, value_bytes=LARGE_BYTES))
    wanted = int(kvnode.info(kvnode.leader())["last_seq"])
    kvnode.launch(name)
    begin, received = time.monotonic(), 0

    def has_caught_up() -> bool:
        nonlocal begin, received
        info = kvnode.info(name)
        received = int(info.get("catch_up_bytes_received", 0))
        if not received:
            begin = time.monotonic()
        return int(info.get("applied_seq", 0)) >= wanted

    kvnode.wait_for("catch-up", has_caught_up, POLL_SECONDS)
    return received / (time.monotonic() - begin)
