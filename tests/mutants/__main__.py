"""Run the mutants with the given names, or all of them with --all.

A mutant is a patch that removes one safety rule from a copy of the source. Its tests must then fail. If it has a seed,
the simulator must find a violation too. A surviving mutant means that a test is missing.

The exit code is 0 if all mutants were caught, 1 if any survived, could not be run or needs repair, 2 if the tests do
not pass on the unmodified source or the arguments are invalid, and 130 if the run was interrupted.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, closing
from difflib import get_close_matches
from queue import SimpleQueue

import click

from tests.mutants.patch import Patch, PatchError, read_patches
from tests.mutants.tree import ROOT, Children, interrupt_on_signals
from tests.mutants.trial import SEEDS_MAX, TrialError, Verdict, check_unchanged, try_mutant
from tests.mutants.workspace import Workspace

REPAIR = """To repair a patch, edit its file. The format is described in tests/mutants/patch.py.
  If the code changed, rewrite the hunk so that it puts the same bug into the new code.
  If a hunk matches more than once, add a line of context.
  If a test was renamed or deleted, name one that catches the bug on the `Test:` line.
  If the rule no longer exists, delete the patch.
Then confirm that the mutant is caught: python -m tests.mutants --seeds 0 NAME"""


@click.command(help=__doc__)
@click.argument("names", nargs=-1)
@click.option("--all", "run_all", is_flag=True, help="Run all mutants.")
@click.option("--list", "list_only", is_flag=True, help="Describe the mutants without running them.")
@click.option("--check", "check_only", is_flag=True, help="Only check that the patches apply and their tests exist.")
@click.option(
    "--jobs", type=click.IntRange(1), default=os.cpu_count() or 1, show_default=True, help="Mutants to run in parallel."
)
@click.option(
    "--seeds",
    type=click.IntRange(0),
    default=SEEDS_MAX,
    show_default=True,
    help="Maximum simulator seeds per mutant; 0 skips the simulator.",
)
@click.option("--record", is_flag=True, help="Write the seed that catches a mutant into its patch.")
def main(
    names: tuple[str, ...], run_all: bool, list_only: bool, check_only: bool, jobs: int, seeds: int, record: bool
) -> None:
    if not (names or run_all or list_only or check_only):
        raise click.UsageError("Name one or more mutants (see --list), or use --all.")
    patches = _select(() if run_all else names)
    if list_only:
        for patch in patches:
            click.echo(f"{patch.name} ({patch.file.parent.name}): {patch.description}")
        return
    _check(patches)
    if check_only:
        click.echo(f"{len(patches)} of {len(patches)} patches apply, and their tests exist.")
        return
    verdicts = []
    try:
        with closing(_run(patches, jobs, seeds)) as results:
            for verdict in results:
                verdicts.append(verdict)
                _say(f"{len(verdicts)} of {len(patches)} done: {verdict}")
                if record and verdict.violation is not None:
                    verdict.patch.record_seed(verdict.seed)
    except TrialError as error:
        _say(str(error))
        raise SystemExit(2) from None
    except KeyboardInterrupt:
        _say("\ninterrupted")
        _summarize(verdicts)
        raise SystemExit(130) from None
    _summarize(verdicts)
    raise SystemExit(0 if all(verdict.is_caught for verdict in verdicts) else 1)


def _select(names: Collection[str]) -> list[Patch]:
    """Return the patches with these names, or all patches if there is no name."""
    try:
        patches = read_patches()
    except PatchError as error:
        raise click.ClickException(f"{error}\n\n{REPAIR}") from None
    for name in names:
        if name not in patches:
            similar = get_close_matches(name.lower(), patches)
            hint = f"Did you mean {' or '.join(similar)}?" if similar else "See --list."
            raise click.UsageError(f"Unknown mutant: {name}. {hint}")
    return [patch for patch in patches.values() if not names or patch.name in names]


def _check(patches: list[Patch]) -> None:
    broken = 0
    for patch in patches:
        try:
            patch.check()
        except PatchError as error:
            broken += 1
            _say(f"{os.path.relpath(patch.file, ROOT)}: {error}\n")
    if broken:
        raise click.ClickException(f"{broken} of {len(patches)} patches need repair.\n{REPAIR}")


def _run(patches: list[Patch], jobs: int, seeds: int) -> Iterator[Verdict]:
    """Yield the verdicts as they arrive. Closing the generator stops all child processes."""
    children, pool = Children(), ThreadPoolExecutor(jobs)
    idle: SimpleQueue[Workspace] = SimpleQueue()

    def try_in_idle_workspace(patch: Patch) -> Verdict:
        workspace = idle.get()
        try:
            return try_mutant(workspace, patch, seeds, _say)
        finally:
            idle.put(workspace)

    with ExitStack() as stack:
        workspaces = [stack.enter_context(closing(Workspace(children))) for _ in range(min(jobs, len(patches)))]
        for workspace in workspaces:
            idle.put(workspace)
        try:
            _say("checking that the tests pass on the unmodified source")
            check_unchanged(workspaces[0], patches)
            for trial in as_completed([pool.submit(try_in_idle_workspace, patch) for patch in patches]):
                yield trial.result()
        finally:
            children.stop()
            pool.shutdown(cancel_futures=True)


def _summarize(verdicts: list[Verdict]) -> None:
    others = [verdict for verdict in verdicts if not verdict.is_caught]
    errors = sum(verdict.error is not None for verdict in others)
    click.echo(f"{len(verdicts) - len(others)} caught, {len(others) - errors} survived, {errors} could not be run.")
    if simulated := [verdict for verdict in verdicts if verdict.seeds]:
        caught = sum(verdict.violation is not None for verdict in simulated)
        click.echo(f"The simulator caught {caught} of {len(simulated)}.")
    for verdict in others:
        click.echo(str(verdict))


def _say(text: str) -> None:
    click.echo(text, err=True)


if __name__ == "__main__":
    interrupt_on_signals()
    main()
