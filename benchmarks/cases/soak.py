"""Measures whether disk usage, memory and startup time stay flat under sustained overwrites.

Log retention is small. In each round, a follower is killed and restarted under load, and the leader afterward. At the
end, all nodes must have the same digest.
"""

from __future__ import annotations

import signal
import time
from pathlib import Path

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured
from benchmarks.load import Load, LoadError
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode

KEYS = 100_000
PART = 1_000_000
OVERWRITES = Load("set", clients=50, pipeline=20, count=KEYS)
OPTIONS = ("--retain-bytes", "16MiB", "--checkpoint-min-bytes", "16MiB")


def measure(bench: Bench) -> Measured:
    """Run ten rounds of `bench.keys` overwrites (at most 1,000,000), and take a sample after each."""
    part = min(PART, bench.keys)
    with Kvnode(bench.home / "soak", bench.tools, OPTIONS) as kvnode:
        kvnode.fill(KEYS)
        for number in range(10):
            yield Sample("soak", "kvnode", number, write(kvnode, part))
        digests = {ask(port, "DEBUG DIGEST") for port in kvnode.ports.values()}
        if len(digests) != 1:
            raise LoadError(f"the nodes have different data after the soak test: {digests}")


def write(kvnode: Kvnode, count: int) -> dict[str, float]:
    """Make `count` overwrites, then restart the leader and measure its disk usage, memory and startup time."""
    began = time.monotonic()
    writers = kvnode.begin(OVERWRITES)
    follower = kvnode.followers()[0]
    kvnode.end(follower, number=signal.SIGKILL)
    kvnode.launch(follower)
    writers.wait()
    for _ in range(count // KEYS - 1):
        kvnode.run(OVERWRITES)
    per_second = count / (time.monotonic() - began)
    kvnode.settle()
    leader = kvnode.leader()
    kvnode.end(leader, number=signal.SIGKILL)
    begin = time.monotonic()
    kvnode.launch(leader)
    kvnode.wait_for("a reply", lambda: kvnode.info(leader).get("applied_seq"), 0.01)
    start = time.monotonic() - begin
    kvnode.settle()
    disk = sum(path.stat().st_blocks * 512 for path in Path(kvnode.data(leader)).rglob("*") if path.is_file())
    return {
        "per_second": per_second,
        "disk_bytes": disk,
        "bytes": kvnode.memory_bytes(leader),
        "seconds": start,
    }
