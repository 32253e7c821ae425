"""Mutation testing: remove one safety rule at a time from a copy of the source and check that a test fails.

A surviving mutant means that a test is missing. The exit code is 0 if all mutants were caught, 1 if any survived or
could not be run, 2 if the tests do not pass on the unmodified source or the arguments are invalid, and 130 if the run
was interrupted.
"""

from __future__ import annotations

import os
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from pathlib import Path

import click

from tests.mutants.known_seeds import SEEDS_MAX, record_seeds
from tests.mutants.patch import read_patches
from tests.mutants.report import render
from tests.mutants.table import TABLE
from tests.mutants.tree import Children
from tests.mutants.trial import TrialError, Verdict, check_unchanged, try_mutant

HELP = """Run the given mutants (for example M05), or all of them with --all.

A mutant is a patch that removes one safety rule from a copy of the source. For each mutant, this command runs the tests
that should catch it, then runs simulator seeds until the first violation. It reports the results as a Markdown table.
"""


@click.command(help=HELP)
@click.argument("mutants", nargs=-1)
@click.option("--all", "takes_all", is_flag=True, help="Run all mutants.")
@click.option("--list", "lists", is_flag=True, help="List the mutants and exit.")
@click.option("--jobs", default=os.cpu_count() or 1, show_default=True, help="Mutants to run in parallel.")
@click.option("--seeds", default=SEEDS_MAX, show_default=True, help="Maximum simulator seeds per mutant; 0 skips them.")
@click.option("--record", is_flag=True, help="Save the seeds that catch mutants, so that later runs try them first.")
@click.option(
    "--report", type=click.Path(path_type=Path, dir_okay=False), help="Write the report to this file, not stdout."
)
def main(
    mutants: tuple[str, ...], takes_all: bool, lists: bool, jobs: int, seeds: int, record: bool, report: Path | None
) -> None:
    patches = read_patches()
    if lists:
        for patch in patches.values():
            click.echo(f"{patch.id} {patch.name}: {patch.why}")
        return
    ids = list(patches) if takes_all else [mutant.upper() for mutant in mutants]
    if not ids:
        raise click.UsageError("Specify one or more mutants (see --list), or use --all.")
    if unknown := [id for id in ids if id not in patches]:
        raise click.UsageError(f"Unknown mutant: {', '.join(unknown)} (see --list).")
    children, verdicts = Children(), []
    try:
        _say("checking that the tests pass on the unmodified source")
        check_unchanged(children, [TABLE[id] for id in ids])
        with ThreadPoolExecutor(jobs) as pool:
            trials = [pool.submit(try_mutant, children, patches[id], TABLE[id], seeds, _say) for id in ids]
            try:
                for trial in as_completed(trials):
                    verdicts.append(verdict := trial.result())
                    _say(f"{len(verdicts)} of {len(ids)} done: {verdict}")
                    if record and verdict.violation is not None:
                        record_seeds({verdict.patch.id: verdict.seed})
            except BaseException:
                _stop(children, trials)
                raise
    except TrialError as error:
        _say(str(error))
        raise SystemExit(2) from None
    except KeyboardInterrupt:
        children.stop()
        _say("\ninterrupted")
        if verdicts:
            _tell(verdicts, report)
        raise SystemExit(130) from None
    _tell(verdicts, report)
    raise SystemExit(1 if any(verdict.survives for verdict in verdicts) else 0)


def _stop(children: Children, trials: list[Future[Verdict]]) -> None:
    for trial in trials:
        trial.cancel()
    children.stop()


def _tell(verdicts: list[Verdict], report: Path | None) -> None:
    text = render(verdicts)
    if report is None:
        click.echo(text)
    else:
        report.write_text(text)
        _say(f"report written to {report}")


def _say(text: str) -> None:
    click.echo(text, err=True)


main()
