"""Runs sequences of the careless operator, and counts their steps and checks: python -m tests.careless --runs 300"""

import sys
import traceback
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from tests.careless.sequence import describe, run_sequence


@click.command(help=__doc__)
@click.option("--seed", "first_seed", default=1, help="The first seed.")
@click.option("--runs", default=1, help="The number of seeds.")
@click.option("--trace", is_flag=True, help="Print each step with its output.")
def main(first_seed, runs, trace):
    counts, failures = Counter(), 0
    for seed in range(first_seed, first_seed + runs):
        with TemporaryDirectory() as directory:
            try:
                console = run_sequence(seed, Path(directory), with_output=trace)
            except Exception as error:
                failures += 1
                click.echo(f"seed {seed}: {traceback.format_exc() if runs == 1 else repr(error)}")
            else:
                counts += console.counts
                if trace:
                    click.echo(describe(console, with_output=True))
    for name, count in sorted(counts.items()):
        click.echo(f"{count:7}  {name}")
    click.echo(f"{runs - failures} of {runs} sequences passed.")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
