"""Command line of the simulator (see run.py). Exits with 0 on success, 1 on a violation and 130 if interrupted."""

from __future__ import annotations

import multiprocessing
import os
import signal
import time
from collections import Counter
from collections.abc import Iterable
from functools import partial

import click

from tests.simulation.report import describe, revision
from tests.simulation.run import Result, run

PROGRESS_INTERVAL_S = 10.0


@click.command()
@click.option("--seed", default=1, show_default=True, help="The first seed.")
@click.option("--runs", default=1, show_default=True, help="Number of consecutive seeds to run.")
@click.option("--jobs", default=os.cpu_count() or 1, show_default=True, help="Number of seeds to run in parallel.")
@click.option("--trace", is_flag=True, help="Print every event (single run only).")
@click.option(
    "--changes/--no-changes", default=None, help="Change the members in all seeds or none, not in every fifth."
)
@click.option("--feed/--no-feed", default=None, help="Add readers of CHANGES in all seeds or none, not every fourth.")
@click.option("--caches/--no-caches", default=None, help="Add caching clients in all seeds or none, not every seventh.")
@click.option("--mixed/--no-mixed", help="Add jobs, CLIENT PAUSE and stale settings, and turn the three above on.")
@click.option("--brief", is_flag=True, help="Print one line for a failure, without shrinking its faults.")
def main(seed: int, runs: int, jobs: int, trace: bool, brief: bool, **workloads: bool | None) -> None:
    """Run simulated clusters, each reproducible from its seed."""
    totals = Totals(runs)
    click.echo(f"simulation of {revision()}, seeds {seed} to {seed + runs - 1}")
    try:
        for result in _results(range(seed, seed + runs), jobs if runs > 1 else 1, workloads):
            totals.add(result)
            if result.violation is not None:
                click.echo(f"seed {result.options.full_seed}: {result.violation!r:.300}" if brief else describe(result))
            if runs == 1:
                click.echo(f"{result.options}\n{len(result.faults)} faults")
                click.echo("\n".join(result.trace) if trace else "")
    except KeyboardInterrupt:
        click.echo("\ninterrupted")
        totals.print_summary()
        raise SystemExit(130) from None
    totals.print_summary()
    raise SystemExit(1 if totals.failed else 0)


class Totals:
    """Statistics of the runs so far."""

    def __init__(self, runs: int) -> None:
        self.failed: list[int] = []
        self._runs = runs
        self._done = 0
        self._counts: Counter[str] = Counter()
        self._began_s = self._reported_s = time.monotonic()

    def add(self, result: Result) -> None:
        self._done += 1
        if result.violation is not None:
            self.failed.append(result.options.full_seed)
        self._counts += Counter(result.counts, events=result.events, requests=result.requests, answered=result.answered)
        if time.monotonic() - self._reported_s > PROGRESS_INTERVAL_S:
            self._reported_s = time.monotonic()
            click.echo(self._progress())

    def print_summary(self) -> None:
        click.echo(self._progress())
        click.echo(", ".join(f"{name} {count:,}" for name, count in sorted(self._counts.items())))
        if self.failed:
            click.echo(f"failed seeds: {' '.join(map(str, sorted(self.failed)))}")

    def _progress(self) -> str:
        seconds = time.monotonic() - self._began_s
        events = self._counts["events"]
        return (
            f"{self._done:,} of {self._runs:,} seeds, {len(self.failed)} failed, "
            f"{events:,} events, {events / seconds:,.0f} events/s, {seconds:,.0f} s"
        )


def _results(seeds: range, jobs: int, workloads: dict[str, bool | None]) -> Iterable[Result]:
    run_seed = partial(run, **workloads)
    if jobs == 1:
        yield from map(run_seed, seeds)
        return
    with multiprocessing.Pool(jobs, _ignore_interrupts, maxtasksperchild=50) as pool:
        yield from pool.imap_unordered(run_seed, seeds)


def _ignore_interrupts() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


main()
