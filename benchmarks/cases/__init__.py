"""The benchmarks, by name. Each is a generator that takes a Bench and yields its results."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.bench import Bench, Measured
from benchmarks.cases import (
    all_keys,
    archiving,
    branching,
    catch_up,
    checkpoints,
    cliffs,
    collection_growth,
    delayed,
    eviction,
    expiry,
    failover,
    feed,
    following,
    growth,
    importing,
    joining,
    missed,
    one_key,
    queues,
    scaling,
    security,
    shapes,
    standby,
    start,
    store_costs,
    throughput,
    waiters,
)

CASES: dict[str, Callable[[Bench], Measured]] = {
    "valkey": throughput.measure_valkey,
    "leases": throughput.measure_leases,
    "throughput": throughput.measure,
    "commands": throughput.measure_others,
    "collections": throughput.measure_collections,
    "delays": delayed.measure,
    "queues": queues.measure,
    "waiters": waiters.measure,
    "feed": feed.measure,
    "security": security.measure,
    "import": importing.measure,
    "follow": following.measure,
    "standby": standby.measure,
    "one_key": one_key.measure,
    "all_keys": all_keys.measure,
    "archive": archiving.measure,
    "branch": branching.measure,
    "expiry": expiry.measure,
    "eviction": eviction.measure,
    "start": start.measure,
    "shapes": shapes.measure,
    "missed": missed.measure,
    "catch_up": catch_up.measure,
    "join": joining.measure,
    "checkpoints": checkpoints.measure,
    "growth": growth.measure,
    "collection_growth": collection_growth.measure,
    "failover": failover.measure,
    "scaling": scaling.measure,
    "store_costs": store_costs.measure,
    "cliffs": cliffs.measure,
}

DEFAULT_ROUNDS = 3
ROUNDS = {"valkey": 5, "leases": 5, "import": 1, "follow": 1, "one_key": 1, "all_keys": 1}
"""The README cites `valkey`. A round of the others takes minutes."""
