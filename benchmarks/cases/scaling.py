"""Finds commands whose cost grows faster than their work. The store runs without a node.

Each data command runs in every mode, with one dimension at N and at 10 N. The ratio of the two CPU times is compared
with the ratio that the command is allowed.

The allowed ratio is 1, 10 or 100. It follows from the declared complexity, the size of the reply, and the fact that a
checkpoint writes whole values. A ratio above twice that is measured again, keeping the shortest times.

The requests omit options such as NX and COUNT. Ranges select one element, and list commands work near the head. Two
costs that grow are not visible: the first edit of a string after SET copies it once, and RANDOMKEY and HRANDFIELD step
through up to 1/128 of a large table for each pick.
"""

from __future__ import annotations

import ctypes
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.bench import Bench, Measured
from benchmarks.results import Sample
from benchmarks.store.leader import NOW_MS, Leader, Request, cpu_seconds, fold
from benchmarks.store.requests import DATA_COMMANDS, NEEDS_NUMBER, Shape, Workload, repeats_argument, types_for
from kvnode.reply import CommandError
from kvnode.store.commands.transactions import size_of
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.limits import MIB

FACTOR = 10
TOLERANCE = 3
"""An offender exceeds its allowed ratio by more than this. One order of growth too many would give 10."""
SUSPECT = 2
OTHER_KEYS = 10_000
STRING_BYTES = 500_000
ELEMENTS = 6_000
STREAM_ENTRIES = 4_000
"""Each is also pending. At 10 N, the two together stay below the limit on the elements that COPY and DUMP handle."""
QUADRATIC_SIZE = 30
WIDTH = 40
SPLIT_WIDTH = 250
"""For commands that run wide requests in slices, so that 10 N takes that path."""
REPEATS = 50
TRIALS_MAX = 5
TRIALS_S = 0.002
RETRIES = 3
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3  # from malloc.h

GROWS_WITH_STORE = re.compile(r"^O\(N\) for N keys in the store")
GROWS_WITH_VALUE = re.compile(
    r"^O\(N\) for N \w+ in the (value|values|range|hash)$"
    r"|^O\(N\*log\(N\)\)"  # SORT
    r"|.* members in (all (sets|inputs)|the (smallest|first))"  # unions, intersections and differences
    r"|.* (entries removed|pending entries of the \w+)$"  # XTRIM, and deleting a consumer or a group
)
QUADRATIC = "O(N*M)"


@dataclass(frozen=True, slots=True)
class Dimension:
    """The stores and the shapes at N and at 10 N, and the ratio that the command's declaration allows."""

    name: str
    leaders: tuple[Leader, Leader]
    shapes: tuple[Shape, Shape]
    allowed: float


def measure(bench: Bench) -> Measured:
    """Yield a sample for each offender, named after it, and a summary for each dimension."""
    _keep_freed_memory()
    empty = Leader()
    filled = {
        name: (_filled(OTHER_KEYS, has_ttls), _filled(FACTOR * OTHER_KEYS, has_ttls))
        for name, has_ttls in (("other keys", False), ("other keys with TTLs", True))
    }
    excesses: dict[str, list[float]] = {}
    for spec in DATA_COMMANDS:
        for type_ in types_for(spec):
            for dimension in _dimensions(spec, type_, empty, filled):
                for mode, (ratio, allowed) in _compare(spec, type_, dimension, bench.home).items():
                    excesses.setdefault(dimension.name, []).append(ratio / allowed)
                    if ratio > TOLERANCE * allowed:
                        work = f"{spec.name.replace('|', ' ')} ({type_}), {mode}"
                        yield Sample(work, dimension.name, 0, {"ratio": ratio, "allowed": allowed})
    for name, found in excesses.items():
        offenders = sum(excess > TOLERANCE for excess in found)
        yield Sample("all", name, 0, {"comparisons": len(found), "worst": max(found), "offenders": offenders})


def _keep_freed_memory() -> None:
    """Make glibc reuse large blocks. Otherwise only values of 10 N would pay for page faults on every copy."""
    mallopt = ctypes.CDLL(None).mallopt
    mallopt(M_MMAP_THRESHOLD, 32 * MIB)
    mallopt(M_TRIM_THRESHOLD, 1024 * MIB)


def _filled(count: int, has_ttls: bool) -> Leader:
    leader = Leader()
    leader.load(("SET", b"other:%d" % number, b"1") for number in range(count))
    if has_ttls:
        leader.load(("EXPIREAT", b"other:%d" % number, NOW_MS + 1_000 + number) for number in range(count))
    leader.idle()
    return leader


def _dimensions(
    spec: CommandSpec, type_: str, empty: Leader, filled: dict[str, tuple[Leader, Leader]]
) -> Iterator[Dimension]:
    for name, leaders in filled.items():
        yield Dimension(name, leaders, (Shape(), Shape()), FACTOR if GROWS_WITH_STORE.match(spec.complexity) else 1)
    leaders = empty, empty
    if spec.name not in NEEDS_NUMBER:
        size = {"string": STRING_BYTES, "stream": STREAM_ENTRIES}.get(type_, ELEMENTS)
        allowed = FACTOR if GROWS_WITH_VALUE.match(spec.complexity) else 1
        if spec.complexity.startswith(QUADRATIC):
            size, allowed = QUADRATIC_SIZE, FACTOR**2
        yield Dimension("value size", leaders, (Shape(size=size), Shape(size=FACTOR * size)), allowed)
    if repeats_argument(spec):
        width = SPLIT_WIDTH if spec.splits else WIDTH
        yield Dimension("arguments", leaders, (Shape(width=width), Shape(width=FACTOR * width)), FACTOR)
    for name, shares_keys in (("repeats on different keys", False), ("repeats on one key", True)):
        few, many = (Shape(repeats=count, shares_keys=shares_keys) for count in (REPEATS, FACTOR * REPEATS))
        yield Dimension(name, leaders, (few, many), FACTOR)


def _compare(spec: CommandSpec, type_: str, dimension: Dimension, home: Path) -> dict[str, tuple[float, float]]:
    """Return the measured and the allowed ratio of each mode. A suspect is measured again, to rule out noise."""
    workloads = [Workload(spec, type_, shape) for shape in dimension.shapes]
    small: dict[str, float] = {}
    large: dict[str, float] = {}
    for _ in range(1 + RETRIES):
        reply_bytes = [
            _time_modes(spec, leader, workload, home, best)
            for leader, workload, best in zip(dimension.leaders, workloads, (small, large), strict=True)
        ]
        # Any command needs time in proportion to its reply, and a checkpoint has to write the whole value.
        allowed = FACTOR if reply_bytes[1] > FACTOR / 2 * max(1, reply_bytes[0]) else 1
        allowed_in: dict[str, float] = {"checkpointed": FACTOR} if dimension.name == "value size" else {}
        if allowed_in and dimension.allowed > 1 and "rolled back" in small:
            # Undoing a new value takes constant time if one effect created it, and linear time beyond that size.
            allowed_in["rolled back"] = large["alone"] / small["rolled back"]
        found = {
            mode: (large[mode] / small[mode], max(dimension.allowed, allowed, allowed_in.get(mode, 1)))
            for mode in small
            if mode in large
        }
        if all(ratio <= SUSPECT * limit for ratio, limit in found.values()):
            break
    return found


def _time_modes(spec: CommandSpec, leader: Leader, workload: Workload, home: Path, best: dict[str, float]) -> int:
    """Lower `best` to the shortest time of each mode, and return the size of the first reply."""

    def note(mode: str, work: Callable[[], object]) -> None:
        seconds = cpu_seconds(work)
        best[mode] = min(seconds, best.get(mode, seconds))

    workload.prepare(leader)
    requests: list[Request] = workload.requests
    reply = leader.run_alone(requests[:1])  # This also builds what the command builds lazily, such as a scan order.
    if isinstance(reply, CommandError):
        raise RuntimeError(f"the request generated for {spec.name} failed: {reply}")
    leader.roll_back()
    runs = {"in MULTI": leader.run_in_multi}
    if spec.group != "scripting":
        runs["in a script"] = leader.run_in_script
    for _ in _trials():
        note("alone", partial(leader.run_alone, requests))
        effects = leader.store.effects
        if effects:
            note("rolled back", leader.roll_back)
    for mode, run in runs.items():
        for _ in _trials():
            note(mode, partial(run, requests))
            leader.roll_back()
    if effects:
        for _ in _trials():
            note("checkpointed", partial(fold, [*workload.entries, *effects], home))
    workload.remove(leader)
    return size_of(reply)


def _trials() -> Iterator[None]:
    """Yield once for slow work and several times for fast work, whose first run is dominated by cache misses."""
    begin = time.process_time()
    for _ in range(TRIALS_MAX):
        yield
        if time.process_time() - begin > TRIALS_S:
            return
