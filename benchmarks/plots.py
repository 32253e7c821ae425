"""Defines the charts of the benchmark page. Each chart shows the results of one benchmark."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from benchmarks.cases.throughput import CLIENTS
from benchmarks.chart import Axis, Line, Panel, svg
from benchmarks.results import Part

STYLES = {  # color, and whether the line is dashed
    "kvnode": (0, False),
    "kvnode rdb": (0, True),
    "redis": (1, False),
    "redis rdb": (1, True),
    "etcd": (2, False),
    "pysyncobj": (3, False),
}
NAMES = {
    "kvnode rdb": "after checkpoint",
    "redis": "Redis",
    "redis rdb": "rewritten AOF",
    "pysyncobj": "PySyncObj",
}
PERCENTS = [*map(float, range(100)), 99.5, 99.9]
"""The percentiles in a sample, except the 100th: 0% of writes are slower, which a logarithmic axis cannot show."""


def throughput(part: Part) -> str:
    rates = [
        _line(part, system, [(clients, f"set/{clients}") for clients in CLIENTS], "per_second", 1.0, "Redis + WAIT 1")
        for system in ("kvnode", "redis", "etcd", "pysyncobj")
    ]
    panel = Panel("SET throughput", Axis("clients", ticks=(0, 50, 100, 150, 200)), Axis("writes per second"), rates)
    return svg("SET throughput by number of clients, and SET latency distribution", [panel, _latencies(part)])


def _latencies(part: Part) -> Panel:
    lines = []
    for system in ("kvnode", "redis", "etcd", "pysyncobj"):
        curve = part.curve("set/50", system)
        points = [(time, 100 - percent) for time, percent in zip(curve, PERCENTS, strict=False) if time > 0]
        lines.append(Line(_name(system, "Redis + WAIT 1"), STYLES[system][0], points, has_dots=False))
    x = Axis("latency (ms)", is_log=True)
    y = Axis("writes with higher latency (%)", is_log=True, ticks=(0.1, 1, 10, 100))
    return Panel("SET latency, 50 clients", x, y, [line for line in lines if line.points])


def start(part: Part) -> str:
    lines = [_sizes(part, system, "start", "seconds") for system in ("kvnode", "kvnode rdb", "redis", "redis rdb")]
    times = Panel("Startup time", Axis("keys", is_log=True), Axis("seconds to first GET", is_log=True), lines)
    memory = [_sizes(part, system, "memory", "bytes", 2**-20) for system in ("kvnode", "redis")]
    panel = Panel("Memory per server", Axis("keys", is_log=True), Axis("MiB", is_log=True), memory)
    return svg("Startup time and memory by number of keys", [times, panel])


def missed(part: Part) -> str:
    x = Axis("writes missed", is_log=True)
    seconds, received = (
        [_sizes(part, system, "missed", figure, factor) for system in ("kvnode", "redis")]
        for figure, factor in (("seconds", 1.0), ("bytes", 2**-20))
    )
    panels = [
        Panel("Catch-up time", x, Axis("seconds"), seconds),
        Panel("Data received", x, Axis("MiB", is_log=True), received),
    ]
    return svg("Catch-up time and data received by number of missed writes", panels)


def growth(part: Part) -> str:
    x, y = Axis("keys", is_log=True), Axis("microseconds per write")
    panels = [
        Panel(title, x, y, [_sizes(part, system, kind, "microseconds") for system in ("kvnode", "redis")])
        for title, kind in (("Inserts", "new"), ("Overwrites", "overwrite"))
    ]
    return svg("Time per write by number of keys", panels)


PLOTS: dict[str, Callable[[Part], str]] = {
    "throughput": throughput,
    "start": start,
    "missed": missed,
    "growth": growth,
}
"""The chart of each benchmark that has one. It is saved as NAME.svg."""


def _name(system: str, redis: str = "Redis") -> str:
    return redis if system == "redis" else NAMES.get(system, system)


def _sizes(part: Part, system: str, kind: str, figure: str, factor: float = 1.0) -> Line:
    return _line(part, system, [(size, f"{kind}/{size}") for size in part.sizes(kind)], figure, factor)


def _line(
    part: Part, system: str, works: Sequence[tuple[float, str]], figure: str, factor: float, redis: str = "Redis"
) -> Line:
    color, is_dashed = STYLES[system]
    values = [(x, part.median(work, system, figure)) for x, work in works]
    return Line(_name(system, redis), color, [(x, y * factor) for x, y in values if y is not None], is_dashed)
