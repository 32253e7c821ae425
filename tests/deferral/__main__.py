"""Rewrite tests/support/deferred.txt from the measurements that `make deferred-list` has left in DIRECTORY."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path

import click

from tests.deferral.selection import ALL, Case, Selection, select
from tests.support import deferred

BUDGET_S = 145.0
"""With this much CPU time on a 2.0 GHz Xeon, `make test` takes about three minutes on two of its cores."""

COVERAGE_MIN = 0.97


def load(directory: Path) -> dict[str, list[Case]]:
    """Return the cases of each test, in the order in which pytest collects them."""
    bits: dict[tuple[str, int], int] = {}
    cases = {}
    for path in directory.glob("*.jsonl"):
        for record in map(json.loads, path.read_text().splitlines()):
            lines = 0
            for file, numbers in record["lines"].items():
                for number in numbers:
                    lines |= 1 << bits.setdefault((file, number), len(bits))
            cases[record["position"], record["id"]] = Case(record["cpu_s"], lines)
    tests = defaultdict(list)
    for (_, case_id), case in sorted(cases.items()):
        tests[deferred.without_parameters(case_id)].append(case)
    return tests


@click.command(help=__doc__)
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--seconds", default=BUDGET_S, show_default=True, help="The CPU time of the cases that are kept.")
def main(directory: Path, seconds: float) -> None:
    tests = load(directory)
    if not tests:
        raise click.ClickException(f"{directory} has no measurements. Run `make deferred-list`.")
    chosen, whole = select(tests, seconds), Selection(tests)
    for test in tests:
        whole.keep(test, ALL)
    coverage = chosen.lines.bit_count() / whole.lines.bit_count()
    click.echo(f"`make test` keeps {sum(chosen.kept.values()):,} of {sum(whole.kept.values()):,} cases.")
    click.echo(f"They take {chosen.cpu_s:.0f} of {whole.cpu_s:.0f} CPU seconds. The budget is {seconds:.0f}.")
    click.echo(f"They run {coverage:.1%} of the {whole.lines.bit_count():,} lines in functions that all cases run.")
    if coverage < COVERAGE_MIN:
        raise click.ClickException(f"That is less than {COVERAGE_MIN:.0%}, so the list is unchanged. Raise --seconds.")
    deferred.write({test: count for test, count in chosen.kept.items() if count < len(tests[test])})


if __name__ == "__main__":
    main()
