"""Command line for the torture test in run.py. On a violation, it keeps the cluster's files and exits with 1."""

from __future__ import annotations

import tempfile
from pathlib import Path

import click

from tests.support.faults.cluster import build_shim
from tests.torture.faults import FAULTS
from tests.torture.mixed.run import MixedRun
from tests.torture.run import Run


@click.command()
@click.option("--minutes", type=float, help="Duration of the run. Defaults to 1 unless --rounds is given.")
@click.option("--rounds", type=int, help="Number of rounds to run.")
@click.option("--seed", default=1, show_default=True, help="Random seed for the clusters, settings and faults.")
@click.option("--cluster", default=1, show_default=True, help="Number of the first generated cluster to run.")
@click.option("--members", type=click.IntRange(1, 9), help="Nodes per cluster. Random by default.")
@click.option(
    "--fault", multiple=True, type=click.Choice(sorted(FAULTS)), help="Inject only this fault. May be repeated."
)
@click.option("--directory", type=click.Path(path_type=Path), help="Working directory. Temporary by default.")
@click.option("--mixed", is_flag=True, help="Mix jobs, caches, the feed, pauses and member changes, with TLS.")
def main(
    minutes: float | None,
    rounds: int | None,
    seed: int,
    cluster: int,
    members: int | None,
    fault: tuple[str, ...],
    directory: Path | None,
    mixed: bool,
) -> None:
    """Inject random faults into real clusters and check every reply that the clients receive."""
    run = MixedRun if mixed else Run
    if excluded := sorted(set(fault) - set(run.all_kinds)):
        raise click.UsageError(f"a mixed run cannot inject: {', '.join(excluded)}")
    if minutes is None and rounds is None:
        minutes = 1.0
    directory = (directory or Path(tempfile.mkdtemp(prefix="kvnode-torture-"))).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    library = build_shim(directory)
    options = {"minutes": minutes, "rounds": rounds, "members": members, "kinds": fault}
    totals = run(directory, library, seed, **options, log=click.echo).run(cluster)
    click.echo(str(totals))
    if not totals.violations:
        library.unlink()
        if not any(directory.iterdir()):
            directory.rmdir()
    raise SystemExit(1 if totals.violations else 0)


main()
