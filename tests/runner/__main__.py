"""Build kvnode and run every scenario. At the same commit, a later run omits the tests that have passed.

ARGUMENTS after `--` go to pytest. With them, or with uncommitted changes, the run starts afresh and does not count for
the commit.

The exit code is 0 if all tests passed, 1 if one failed, was skipped or did not run, 2 if the arguments are invalid, and
3 if a test passed only after it had failed.
"""

import subprocess

import click

from tests.runner import report
from tests.runner.requirements import missing_requirements
from tests.runner.run import Run
from tests.runner.stages import LONG_SCHEDULE, SCHEDULE, stages_of

STAGES = stages_of(SCHEDULE + LONG_SCHEDULE)
NAMES = click.Choice([stage.name for stage in STAGES])


@click.command(help=__doc__)
@click.argument("arguments", nargs=-1)
@click.option("--long", "is_long", is_flag=True, help="Run the repetitions, the mutants and the tools' tests instead.")
@click.option("--stage", "names", type=NAMES, multiple=True, help="Run only this stage. Can be repeated.")
@click.option("--workers-max", type=click.IntRange(1), help="Run at most this many tests of a stage at once.")
@click.option("--ignore-missing", is_flag=True, help="Start although a tool is missing. Skips still fail the run.")
@click.option("--report", "report_only", is_flag=True, help="Only print the results so far, also during a run.")
def main(arguments, is_long, names, workers_max, ignore_missing, report_only):
    schedule, title = (LONG_SCHEDULE, "the whole long run") if is_long else (SCHEDULE, "the whole run")
    chosen = [stage for stage in stages_of(schedule) if not names or stage.name in names]
    if others := set(names) - {stage.name for stage in chosen}:
        raise click.UsageError(f"The stage {min(others)} belongs to `make {'test-all' if is_long else 'test-long'}`.")
    run = Run(STAGES, workers_max, arguments)
    is_whole = chosen == stages_of(schedule) and not run.is_scratch
    if not report_only:
        if run.changes:
            run.say(f"This run cannot be resumed, because there are uncommitted changes:\n{run.changes}")
        if missing := missing_requirements():
            run.say(f"Some tests need {', '.join(missing)}. See tests/README.md.")
            if not (names or arguments or ignore_missing):
                raise click.ClickException("The run cannot pass on this machine. --ignore-missing starts it anyway.")
        with run.exclusive():
            run.say(f"Results and failures.log are in {run.directory}")
            if subprocess.run(["make", "--silent", "build", "libraries"]).returncode:
                raise click.ClickException("The build failed.")
            run.execute(schedule, chosen)
        run.say(run.stop_reason or "Finished.")
    results = run.results(chosen)
    word, code = report.verdict(results)
    scope = f"{title} at {run.commit}" if is_whole else "a partial or uncommitted run, not valid for a release"
    click.echo("\n".join(["", *report.problems(results), *report.table(results), f"{word}: {scope}"]))
    raise SystemExit(code)


if __name__ == "__main__":
    main()
