"""Compare kvnode with Valkey, Redis, etcd and PySyncObj, and update docs/reference/BENCHMARKS.md.

    python -m benchmarks                   run everything (up to two hours)
    python -m benchmarks --only start      run one benchmark and keep the other results
    python -m benchmarks --render          regenerate the page from the stored results
    python -m benchmarks --quick           smoke test; writes to benchmarks/out/ only
    python -m benchmarks --only delays --row get --skip all     print one row for kvnode alone, and store nothing

All servers and the load generator run on this machine and use only the loopback interface.
"""

from __future__ import annotations

import math
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

# Search the checkout last, so that benchmarks in this process measure the installed build, which the nodes also run.
sys.path.sort(key=lambda entry: Path(entry).resolve() == Path(__file__).resolve().parents[1])

from benchmarks import page, results
from benchmarks.bench import Bench
from benchmarks.cases import CASES, DEFAULT_ROUNDS, ROUNDS
from benchmarks.load import LoadError, build
from benchmarks.machine import busy_cores, cpu_time, describe
from benchmarks.proof import Proof
from benchmarks.results import Part
from benchmarks.systems.install import NotInstalled, find_program, find_pysyncobj, find_valkey

OUTPUT = Path(__file__).parent / "out"
PEERS = ("valkey", "redis", "etcd", "pysyncobj")
ROWS = (*page.DELAYED_WORKLOADS.values(), "catch-up", *page.SHAPES.values())
QUICK = {"seconds": 0.3, "trials": 1, "keys": 20_000, "growth_keys": 100_000}

BYTES_PER_KEY = 1000
"""Memory per key for all three nodes together, including a margin."""


@click.command(help=(__doc__ or "").split("\n", 1)[0])
@click.option("--only", multiple=True, type=click.Choice(list(CASES)),
              help="Run only this benchmark. Can be repeated.")  # fmt: skip
@click.option("--row", "rows", multiple=True, type=click.Choice(ROWS),
              help="Run only this workload of `delays` or `shapes`, and store nothing. Can be repeated.")  # fmt: skip
@click.option("--rounds", type=click.IntRange(1), help=f"Rounds per benchmark. Most have {DEFAULT_ROUNDS} by default.")
@click.option("--seconds", type=click.FloatRange(0.1), default=2.0, show_default=True,
              help="Duration of each throughput measurement.")  # fmt: skip
@click.option("--trials", type=click.IntRange(1), default=5, show_default=True, help="Failover trials per fault.")
@click.option("--keys", type=click.IntRange(1000), default=1_000_000, show_default=True,
              help="Number of keys in the large data set.")  # fmt: skip
@click.option("--growth-keys", type=click.IntRange(10_000), default=10_000_000, show_default=True,
              help="Maximum keys in the growth benchmark. Each needs about 1 KiB of memory.")  # fmt: skip
@click.option("--skip", multiple=True, type=click.Choice([*PEERS, "all"]), help="Skip this system. Can be repeated.")
@click.option("--quick", is_flag=True, help="Run a short smoke test and write the results to benchmarks/out/.")
@click.option("--render", is_flag=True, help="Regenerate the page from the stored results without measuring.")
def main(
    only: Sequence[str],
    rows: Sequence[str],
    rounds: int | None,
    seconds: float,
    trials: int,
    keys: int,
    growth_keys: int,
    skip: Sequence[str],
    quick: bool,
    render: bool,
) -> None:
    results_path = OUTPUT / "quick.json" if quick else page.RESULTS
    if rows and not only:
        raise click.UsageError("--row requires --only")
    failed = []
    if not render:
        OUTPUT.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="data-", dir=OUTPUT) as home:
            bench = Bench(Path(home), OUTPUT, DEFAULT_ROUNDS, seconds, trials, keys, growth_keys, {}, rows)
            if quick:
                bench = replace(bench, **QUICK)  # type: ignore[arg-type]
            bench = replace(bench, growth_keys=limit_to_memory(bench.growth_keys))
            try:
                build(OUTPUT)
            except LoadError as error:
                raise click.ClickException(str(error)) from None
            bench = replace(bench, peers=find_peers(PEERS if "all" in skip else skip))
            for name in only or CASES:
                count = rounds or (1 if quick else ROUNDS.get(name, DEFAULT_ROUNDS))
                if not run(replace(bench, rounds=count), name, results_path):
                    failed.append(name)
    if not rows:
        written = page.write(results.load(results_path), OUTPUT / "quick" if quick else page.DOCS)
        say(f"wrote {written.relative_to(Path.cwd()) if written.is_relative_to(Path.cwd()) else written.name}")
    if failed:
        raise click.ClickException(f"these benchmarks failed and keep their old results: {', '.join(failed)}")


def run(bench: Bench, name: str, results_path: Path) -> bool:
    """Run one benchmark and store its results. If it fails, report why and return False."""
    try:
        part = measure(bench, name)
    except Exception:
        say(f"{name}: failed\n{traceback.format_exc()}")
        return False
    finally:
        shutil.rmtree(bench.home / name, ignore_errors=True)
    if bench.rows:
        click.echo(page.tables(name, part))
    elif part.samples:  # A skipped benchmark keeps its stored results.
        results.save(results_path, name, part)
    return True


def find_peers(skip: Sequence[str]) -> dict[str, Path]:
    """Find or install the systems to compare with. Report and skip any that cannot be installed."""
    found = {}
    finders: dict[str, Callable[[], Path]] = {
        "valkey": find_valkey,
        "redis": partial(find_program, "redis-server"),
        "etcd": partial(find_program, "etcd"),
        "pysyncobj": partial(find_pysyncobj, OUTPUT / "pysyncobj"),
    }
    for label, find in finders.items():
        if label in skip:
            continue
        try:
            found[label] = find()
        except NotInstalled as error:
            say(f"skipping {label}: {error}")
    return found


def limit_to_memory(keys: int) -> int:
    """Limit `keys` to the largest power of ten that fits in the available memory."""
    meminfo = dict(line.split(":") for line in Path("/proc/meminfo").read_text().splitlines())
    free = 1024 * int(meminfo["MemAvailable"].split()[0])
    fitting: int = 10 ** int(math.log10(max(free / BYTES_PER_KEY, 10_000)))
    if fitting < keys:
        say(f"growth: limited to {fitting:,} keys because only {free / 2**30:.1f} GiB of memory is available")
    return min(keys, fitting)


def measure(bench: Bench, name: str) -> Part:
    """Run one benchmark in a new data directory, and print each sample as it is taken."""
    home = bench.home / name
    home.mkdir()
    part = Part(describe(home, bench.rounds, bench.seconds, bench.peers))
    busy = busy_cores()
    begin, cpu = time.monotonic(), cpu_time()
    for item in CASES[name](replace(bench, home=home)):
        if isinstance(item, Proof):
            say(f"{name}: all {item.acknowledged:,} acknowledged writes are in the logs of a quorum")
            part.proof["acknowledged"] = part.proof.get("acknowledged", 0) + item.acknowledged
            part.proof["everywhere"] = part.proof.get("everywhere", 0) + item.everywhere
        else:
            say(f"{name}: {item}")
            part.samples.append(item)
    part.taken["duration"] = f"{time.monotonic() - begin:.0f} s"
    part.taken["steal"] = f"{cpu_time().steal_since(cpu):.0%}"
    part.taken["other_load"] = f"{max(busy, busy_cores()):.1f}"
    say(f"{name}: {part.taken['duration']}" if part.samples else f"{name}: skipped")
    return part


def say(text: str) -> None:
    """Print progress to standard error."""
    click.echo(text, err=True)


if __name__ == "__main__":
    sys.exit(main(prog_name="python -m benchmarks"))
