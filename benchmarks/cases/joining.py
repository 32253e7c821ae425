"""Measures how long a new member takes to become a voter under full write load, and how much it slows the writes.

50 clients overwrite keys in a closed loop. The "log" and "checkpoint" samples last from MEMBER ADD until the promotion
is committed, which includes the new node's startup. "before" is the baseline with three voters, and "after" has four.
"""

from __future__ import annotations

import shutil
import time
from dataclasses import replace

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import NotReady

JOIN_SECONDS_MAX = 120.0
WARM_UP_SECONDS = 0.5
POLL_SECONDS = 0.25


def measure(bench: Bench) -> Measured:
    """Use a new cluster in each round, because the load lengthens the log that a member has to fetch."""
    for number in range(bench.rounds):
        with bench.kvnode(makes_checkpoints=False) as kvnode:
            # Compaction stops at this checkpoint, so the log keeps every write for the durability check.
            ask(kvnode.ports[kvnode.leader()], "SET compacted 1")
            kvnode.checkpoint()
            kvnode.fill(bench.keys)
            yield from measure_join(bench, kvnode, "D", "log", number)
            for port in kvnode.ports.values():
                ask(port, "CONFIG SET retain_bytes 0")
            kvnode.checkpoint()
            yield from measure_join(bench, kvnode, "E", "checkpoint", number)
            yield kvnode.prove()
        shutil.rmtree(kvnode.home)


def measure_join(bench: Bench, kvnode: Kvnode, name: str, way: str, number: int) -> Measured:
    """Add a member, check that it got its data in the expected way, and remove it again."""
    load = Load("set", clients=50, seconds=max(bench.seconds, 1.0), keys=bench.keys)
    kvnode.rest()
    yield Sample(f"before {way}", "kvnode", number, kvnode.run(load).figures)
    yield Sample(way, "kvnode", number, join_under_load(kvnode, name, load))
    kvnode.settle()
    if (kvnode.info(name, "persistence")["oldest_seq"] == "1") != (way == "log"):
        raise NotReady(f"kvnode: {name} did not join from the {way}")
    yield Sample(f"after {way}", "kvnode", number, kvnode.run(load).figures)
    kvnode.remove_member(name)


def join_under_load(kvnode: Kvnode, name: str, load: Load) -> dict[str, float]:
    """Return the figures of the writes and the time until the member votes. The load outlasts the time limit."""
    leader = kvnode.leader()

    def is_voter() -> bool:
        fields = kvnode.info(leader)
        return name in fields.get("voters", "").split(",") and int(fields["commit_seq"]) >= int(fields["members_seq"])

    writers = kvnode.begin(replace(load, seconds=2 * JOIN_SECONDS_MAX))
    try:
        time.sleep(WARM_UP_SECONDS)
        begin = time.monotonic()
        kvnode.add_member(name)
        kvnode.wait_for(f"{name} to vote", is_voter, POLL_SECONDS, JOIN_SECONDS_MAX)
        seconds = time.monotonic() - begin
    except BaseException:
        writers.abandon()
        raise
    return {**kvnode.note(writers.end()).figures, "seconds": seconds}
