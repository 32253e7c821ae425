"""Measures how fast a follower catches up under write load, and how much that slows the writes.

50 clients write in a closed loop. The "quiet" samples are the baseline, with all nodes up to date. The "meanwhile"
samples cover the follower's startup and catch-up. The catch-up rate is counted from the follower's first reply.
"""

from __future__ import annotations

import time

from benchmarks.bench import Bench, Measured
from benchmarks.load import Load
from benchmarks.results import Sample
from benchmarks.systems.kvnode import Kvnode

WRITERS = Load("set", clients=50, seconds=120)
SETTLE_SECONDS = 0.7
"""Time to wait for the load generator to finish its warm-up."""
POLL_SECONDS = 0.01


def measure(bench: Bench) -> Measured:
    """Run all rounds on one cluster, whose log keeps growing."""
    with bench.kvnode() as kvnode:
        kvnode.fill(100_000)
        for number in range(bench.rounds):
            kvnode.settle()
            quiet = kvnode.run(Load("set", clients=50, seconds=max(bench.seconds, 1.0)))
            yield Sample("quiet", "kvnode", number, quiet.figures)
            figures, writes = catch_up(kvnode, bench.keys)
            yield Sample(f"catch up/{bench.keys}", "kvnode", number, figures)
            yield Sample("meanwhile", "kvnode", number, writes)
        yield kvnode.prove()


def catch_up(kvnode: Kvnode, count: int) -> tuple[dict[str, float], dict[str, float]]:
    """Restart a follower that missed `count` entries. Return its figures and those of the concurrent writes."""
    name = kvnode.followers()[0]
    kvnode.end(name)
    kvnode.fill(count)
    writers = kvnode.begin(WRITERS)
    try:
        time.sleep(SETTLE_SECONDS)
        wanted = int(kvnode.info(kvnode.leader())["last_seq"])
        begin = time.monotonic()
        kvnode.launch(name)
        serves = begin + kvnode.wait_for("a reply", lambda: kvnode.info(name), POLL_SECONDS)
        kvnode.wait_for("catch-up", lambda: int(kvnode.info(name).get("applied_seq", 0)) >= wanted, POLL_SECONDS)
        end = time.monotonic()
        entries = int(kvnode.info(name)["catch_up_entries_received"])
    except BaseException:
        writers.abandon()
        raise
    answer = kvnode.note(writers.end())
    return {"per_second": entries / (end - serves), "seconds": end - begin}, answer.figures
