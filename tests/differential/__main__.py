"""Runs the differential test for any number of seeds. Exits with 1 if it finds a difference."""

from __future__ import annotations

import tempfile
from pathlib import Path

import click

from tests.differential.differences import compared, is_on_purpose, rows_to_compare
from tests.differential.pair import Pair, findings
from tests.differential.servers import kvnode_server, redis_server, rows_of_redis


@click.command()
@click.option("--seed", default=1, show_default=True, help="The first seed.")
@click.option("--runs", default=1000, show_default=True, help="Number of sequences, one per seed.")
@click.option("--control", is_flag=True, help="Compare two Redis servers, to check for false positives.")
def main(seed: int, runs: int, control: bool) -> None:
    """Send random commands to kvnode and Redis, and print the shortest sequence that shows each difference."""
    count = 0
    server = redis_server if control else kvnode_server
    with (
        tempfile.TemporaryDirectory() as directory,
        redis_server(Path(directory)) as theirs,
        server(Path(directory)) as ours,
    ):
        rows = compared(rows_of_redis(theirs)) if control else rows_to_compare()
        pair = Pair(ours, theirs, {row.name for row in rows}, is_on_purpose)
        for finding in findings(pair, rows, range(seed, seed + runs)):
            click.echo(f"{finding}\n")
            count += 1
    click.echo(f"{runs:,} sequences of {len(rows)} commands, {count} differences")
    raise SystemExit(1 if count else 0)


main()
