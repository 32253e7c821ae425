"""Tests the statistics, tables and charts of the benchmark page. No benchmark is run."""

from __future__ import annotations

import math
import xml.etree.ElementTree as ElementTree
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import page, results
from benchmarks.cases import CASES
from benchmarks.chart import Axis, Line, Panel, number, svg
from benchmarks.plots import PLOTS
from benchmarks.results import Part, Sample, percentile
from benchmarks.tables import quotient

ROUNDS = {"kvnode": [10.0, 30.0, 20.0], "redis": [10.0, 10.0, 40.0], "etcd": [5.0]}


def part(work: str = "set/50", figure: str = "per_second") -> Part:
    samples = [
        Sample(work, system, at, {figure: value, "p99_ms": 1.5}, [0.5] * 103)
        for system, values in ROUNDS.items()
        for at, value in enumerate(values)
    ]
    return Part({"when": "2026-01-01", "fsync": "0.20 ms"}, samples, {"acknowledged": 7, "everywhere": 6})


def test_a_ratio_is_the_median_of_the_ratios_of_rounds() -> None:
    found = part()
    assert found.median("set/50", "kvnode", "per_second") == 20
    assert found.ratio("per_second", ("set/50", "kvnode"), ("set/50", "redis")) == 1  # median of 1, 3 and 0.5
    assert found.ratio("per_second", ("set/50", "kvnode"), ("set/50", "etcd")) == 2  # the one round that both have
    assert found.ratio("per_second", ("set/50", "kvnode"), ("set/50", "pysyncobj")) is None
    assert found.median("set/1", "kvnode", "per_second") is None


def test_saving_a_benchmark_keeps_the_others(tmp_path: Path) -> None:
    path = tmp_path / "out" / "results.json"
    assert results.load(path) == {}
    results.save(path, "throughput", part())
    results.save(path, "start", part("start/1000", "seconds"))
    results.save(path, "throughput", part("set/1"))
    assert results.load(path) == {"throughput": part("set/1"), "start": part("start/1000", "seconds")}
    assert results.load(path)["start"].sizes("start") == [1000]


def test_percentiles_are_values_that_were_measured() -> None:
    assert [percentile([3, 1, 2], percent) for percent in (0, 50, 95, 100)] == [1, 2, 3, 3]


@pytest.mark.parametrize("name", sorted(page.BLOCKS))
def test_a_block_without_results_is_empty(name: str) -> None:
    assert list(page.BLOCKS[name]({})) == []


def test_rendering_fills_in_the_blocks_and_keeps_the_prose(tmp_path: Path) -> None:
    page.write({"throughput": part()}, tmp_path)
    template, written = pages(page.DOCS), pages(tmp_path)
    assert prose(written) == prose(template)
    assert "| 50 | 20 | 10 (2.00) | 5 (4.00) |  |" in written
    assert "All 7 acknowledged writes" in written
    assert f"<!-- failover -->\n{page.NOT_MEASURED}\n" in written


def test_the_environment_covers_all_runs() -> None:
    parts = {"a": Part({"kvnode": "0.2.0", "fsync": "0.30 ms"}), "b": Part({"kvnode": "0.3.0", "fsync": "0.20 ms"})}
    hardware, software = page.environment(parts)
    assert "0.20–0.30 ms" in hardware
    assert "kvnode 0.2.0 and 0.3.0;" in software


def test_a_table_shows_the_quotient_of_its_figures_and_the_range_across_rounds() -> None:
    samples = [replace(sample, system=sample.system.replace("redis", "valkey")) for sample in part().samples]
    assert list(page.BLOCKS["valkey"]({"valkey": Part({}, samples)}))[2:] == ["| SET | 20 | 10 (2.00) | 0.50–3.00 |"]


def test_a_quotient_ignores_units_and_is_empty_if_undefined() -> None:
    assert quotient("1,500.0 ms", "500.0 ms") == "3.00"
    assert quotient("", "1") == quotient("1", "") == quotient("1", "0.0") == ""


@pytest.mark.parametrize("name", CASES)
def test_every_stored_benchmark_is_shown_and_records_its_commit_and_load(name: str) -> None:
    stored = results.load(page.RESULTS)[name]
    assert {"revision", "other_load", "steal"} <= stored.taken.keys()
    assert any(list(page.BLOCKS[block]({name: stored})) for block in page.BLOCKS.keys() - {"environment", "durability"})


def test_background_work_is_compared_with_its_own_baseline() -> None:
    samples = [
        Sample("without", "kvnode", 0, {"per_second": 100, "p99_ms": 2}),
        Sample("meanwhile", "kvnode", 0, {"per_second": 75, "p99_ms": 3, "seconds": 12}),
    ]
    rows = list(page.background({"checkpoints": Part({}, samples)}))[2:]
    assert rows == ["| Checkpoint | 12.0 s total | 0.75 | 1.50 |"]


def test_a_join_shows_the_longest_wait_of_all_rounds() -> None:
    samples = [
        Sample(work, "kvnode", at, {"per_second": rate, "max_ms": wait, "seconds": 9})
        for work, rate in {"before log": 100, "log": 75, "after log": 80}.items()
        for at, wait in enumerate([10, 900, 20])
    ]
    assert list(page.joins({"join": Part({}, samples)}))[2:] == ["| Log | 9.0 | 900 | 100 | 75 | 0.75 | 0.75 | 0.80 |"]


def test_waiters_are_compared_with_no_waiters_in_the_same_round() -> None:
    rates = {"set/0": [100, 200, 400], "set/5000": [90, 200, 200]}
    samples = [Sample(work, "kvnode", at, {"per_second": rates[work][at]}) for work in rates for at in range(3)]
    samples.append(Sample("pop at follower", "kvnode", 0, {"p50_ms": 1, "p99_ms": 2, "sets": 2.5}))
    parts = {"waiters": Part({}, samples)}
    assert list(page.waiters(parts))[2:] == ["| kvnode | 200 | 200 | 1.00 | 0.50–1.00 |"]
    assert list(page.deliveries(parts))[2:] == ["| LPUSH to BLPOP at a follower | 1.00 / 2.00 | 2.5 |  |"]


def test_a_large_collection_is_compared_with_a_small_one() -> None:
    samples = [
        Sample("LPUSH/1000", "kvnode", 0, {"microseconds": 2}),
        Sample("LPUSH/1000000", "kvnode", 0, {"microseconds": 3}),
        Sample("list", "kvnode", 0, {"resident_bytes": 73, "counted_bytes": 70}),
        Sample("list", "valkey", 0, {"resident_bytes": 18}),
    ]
    parts = {"collection_growth": Part({}, samples)}
    assert list(page.collection_growth(parts))[2] == "| LPUSH | 2.00 | 3.00 | 1.50 | 1.50 |"
    assert list(page.collection_memory(parts))[2:] == ["| List | 73 | 70 | 18 |"]


def test_failover_shows_the_times_of_a_trial_and_the_counts_of_all_trials() -> None:
    samples = [
        Sample("partition", "redis", at, {"gap_seconds": gap, "writes": 1000, "lost": lost, "errors": 2})
        for at, (gap, lost) in enumerate([(3.0, 700), (0.5, 0), (1.0, 400)])
    ]
    rows = list(page.failover({"failover": Part({}, samples)}))[2:]
    assert rows == ["| Partitioned | Redis, Sentinel | 1.00 | 3.00 | 3,000 | 1,100 | 6 |"]


def test_the_committed_page_and_charts_match_the_stored_results(tmp_path: Path) -> None:
    parts = results.load(page.RESULTS)
    assert sorted(parts) == sorted(CASES)
    page.write(parts, tmp_path)
    written = pages(tmp_path)
    assert written == pages(page.DOCS)
    assert page.NOT_MEASURED not in written
    assert [label for label, _, _ in page.WORKLOADS if f"| {label} |" not in written] == []
    assert [label for label in page.VALKEY_WORKLOADS if f"| {label} |" not in written] == []
    for name in PLOTS:
        chart = f"{page.PLOTS_DIRECTORY}/{name}.svg"
        assert f"(benchmarks/{name}.svg)" in written
        assert (tmp_path / chart).read_bytes() == (page.DOCS / chart).read_bytes()


def pages(directory: Path) -> str:
    return "".join((directory / name).read_text(encoding="utf-8") for name in page.PAGES)


def prose(text: str) -> str:
    """Return the page without its generated blocks."""
    return page.BLOCK.sub(lambda found: found["name"], text)


def test_the_page_has_each_block_exactly_once() -> None:
    names = [found["name"] for found in page.BLOCK.finditer(pages(page.DOCS))]
    assert sorted(names) == sorted(page.BLOCKS)


@pytest.mark.parametrize("is_log", [False, True])
@pytest.mark.parametrize(
    "points",
    [[(1, 5), (10, 50_000)], [(3, 3)], [(1, 0.001), (2, 0.0011)], [(100, 7), (1_000_000, 7)], []],
    ids=["far apart", "one", "small", "flat", "none"],
)
def test_a_chart_is_svg_and_its_points_are_on_it(points: list[tuple[float, float]], is_log: bool) -> None:
    lines = [Line("a < b", 0, points)] if points else []
    text = svg("clients & servers", [Panel("p", Axis("x", is_log), Axis("y", is_log), lines)] * 2)
    root = ElementTree.fromstring(text)
    width, height = float(root.get("width", 0)), float(root.get("height", 0))
    dots = root.findall(".//{http://www.w3.org/2000/svg}circle")
    assert len(dots) == 2 * len(points)
    for dot in dots:
        assert 0 < float(dot.get("cx", math.nan)) < width
        assert 0 < float(dot.get("cy", math.nan)) < height


@pytest.mark.parametrize(
    ("value", "text"), [(0, "0"), (0.5, "0.5"), (20, "20"), (30_000, "30 k"), (1_000_000, "1 M"), (2e9, "2 G")]
)
def test_numbers_of_an_axis_are_short(value: float, text: str) -> None:
    assert number(value) == text


def test_delays_show_the_measured_times_and_mark_a_missing_place() -> None:
    multiples = {"kvnode leader": 1.1, "kvnode follower": 1.5, "valkey leader": 1.9}
    samples = [Sample("set/1", system, 0, {"multiple": value}) for system, value in multiples.items()]
    samples.append(Sample("set/1", "delays", 0, {"round_trip_ms": 2.2, "fsync_ms": 4.4}))
    rows = list(page.delays({"delays": Part({}, samples)}))[2:]
    assert rows == ["| SET, one client | 2.2 | 4.4 | 1.1 / 1.5 | 1.9 / – |  |"]


def test_shapes_show_multiples_of_valkey_and_the_higher_peak() -> None:
    sizes = {"valkey": 100, "leader": 200, "follower": 190, "log peak": 210, "checkpoint peak": 300, "counted": 150}
    samples = [Sample("list/10", system, 0, {"bytes": size}) for system, size in sizes.items()]
    rows = list(page.shape_memory({"shapes": Part({}, samples)}))[2:]
    assert rows == ["| Lists of 10 | 100 | 2.0 | 1.9 | 3.0 | 1.5 |"]
