"""The benchmarks, by name. Each is a generator that takes a Bench and yields its results."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.bench import Bench, Measured
from benchmarks.cases import (
    catch_up,
    checkpoints,
    expiry,
    failover,
    growth,
    missed,
    scaling,
    soak,
    start,
    store_costs,
    throughput,
)

CASES: dict[str, Callable[[Bench], Measured]] = {
    "valkey": throughput.measure_valkey,
    "throughput": throughput.measure,
    "commands": throughput.measure_others,
    "expiry": expiry.measure,
    "start": start.measure,
    "missed": missed.measure,
    "catch_up": catch_up.measure,
    "checkpoints": checkpoints.measure,
    "soak": soak.measure,
    "growth": growth.measure,
    "failover": failover.measure,
    "scaling": scaling.measure,
    "store_costs": store_costs.measure,
}
