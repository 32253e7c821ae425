"""Runs one mutant to find which test fails and which simulator seed catches it."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from tests.mutants.known_seeds import SEEDS_MAX, read_known_seeds, seeds_to_try
from tests.mutants.patch import DoesNotApply, Patch
from tests.mutants.table import Row
from tests.mutants.tree import ROOT, Children, Finished, copied_tree

TESTS_S_MAX = 300.0
UNCHANGED_TEST_S = 5.0
"""Additional time for each test on the unmodified source, where the tests of all mutants run in one process."""
SEEDS_S_MAX = 3_600.0
FAILED = 1
"""The exit code of pytest when tests fail. Any other nonzero code means a bad test selection or a broken patch."""


class TrialError(Exception):
    """A mutant could not be run. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of running one mutant.

    `test` is the first test that failed, if any. `seeds` is the number of simulator seeds run, `seed` is the last one,
    and `violation` is its failure, if any. `trouble` is set to the reason if the mutant could not be run.
    """

    patch: Patch
    row: Row
    test: str | None = None
    tests_s: float = 0.0
    seeds: int = 0
    seed: int = 0
    violation: str | None = None
    seeds_s: float = 0.0
    trouble: str | None = None

    @property
    def survives(self) -> bool:
        """Whether no test failed, or the simulator was expected to catch the mutant and did not."""
        is_missed = self.row.unseen is None and self.violation is None and self.seeds >= SEEDS_MAX
        return self.test is None or is_missed

    def __str__(self) -> str:
        if self.trouble is not None:
            return f"{self.patch.id} {self.patch.name} COULD NOT BE RUN: {self.trouble}"
        caught = f"caught by {self.test}" if self.test else "SURVIVED its tests"
        text = f"{self.patch.id} {self.patch.name}: {caught} ({self.tests_s:.1f} s)"
        if self.seeds:
            seen = f"caught by seed {self.seed}" if self.violation else f"not caught in {self.seeds} seeds"
            text += f"; simulator: {seen} ({self.seeds_s:.1f} s)"
        return text


def try_mutant(
    children: Children, patch: Patch, row: Row, seeds_max: int, tell: Callable[[str], None] = lambda text: None
) -> Verdict:
    """Run the mutant's tests, then the simulator. Raises Interrupted.

    `tell` receives a progress message before the simulator starts, because it may run for minutes.
    """
    try:
        with copied_tree() as root:
            patch.apply(root)
            verdict = _run_tests(children, root, Verdict(patch, row))
            if seeds_max and row.unseen is None:
                tell(f"{verdict}; running the simulator")
                verdict = _search_seeds(children, root, verdict, seeds_max)
        if verdict.violation is not None:
            _check_seed_unchanged(children, verdict.seed)
        return verdict
    except (TrialError, DoesNotApply) as error:
        return Verdict(patch, row, trouble=str(error))


def _run_tests(children: Children, root: Path, verdict: Verdict) -> Verdict:
    began = time.monotonic()
    test = first_failure(children, root, verdict.row.tests)
    return replace(verdict, test=test, tests_s=time.monotonic() - began)


def _search_seeds(children: Children, root: Path, verdict: Verdict, seeds_max: int) -> Verdict:
    began = time.monotonic()
    seeds = seeds_to_try(read_known_seeds().get(verdict.patch.id), seeds_max)
    count, violation = _run_seeds(children, root, seeds)
    return replace(verdict, seeds=count, seed=seeds[count - 1], violation=violation, seeds_s=time.monotonic() - began)


def _check_seed_unchanged(children: Children, seed: int) -> None:
    """A seed that also fails without the mutant has found a bug, and says nothing about the mutant."""
    violation = _run_seeds(children, ROOT, [seed])[1]
    if violation is not None:
        raise TrialError(f"seed {seed} also fails on the unmodified source:\n{violation}")


def _run_seeds(children: Children, root: Path, seeds: Iterable[int]) -> tuple[int, str | None]:
    """Return the number of seeds that ran, and the violation in the last one, if any."""
    finished = children.run(["-m", "tests.mutants.seeds", *map(str, seeds)], root, SEEDS_S_MAX)
    if finished.code != 0:
        raise TrialError(f"the simulator exited with code {finished.code}:\n{finished.output[-2000:]}")
    found = json.loads(finished.output.splitlines()[-1])
    return found["seeds"], found["violation"]


def check_unchanged(children: Children, rows: Iterable[Row]) -> None:
    """Raise TrialError unless the tests in `rows` pass on the unmodified source."""
    tests = sorted({test for row in rows for test in row.tests})
    with copied_tree() as root:
        failed = first_failure(children, root, tests, TESTS_S_MAX + UNCHANGED_TEST_S * len(tests))
        if failed is not None:
            raise TrialError(f"{failed} fails on the unmodified source")


def first_failure(children: Children, root: Path, tests: Iterable[str], timeout_s: float = TESTS_S_MAX) -> str | None:
    """Return the first failing test, or None if all pass. Raises TrialError if the tests could not be run."""
    arguments = ["-m", "pytest", "-q", "-rfE", "--tb=no", "--maxfail=1", "-p", "no:cacheprovider", *tests]
    finished = children.run(arguments, root, timeout_s)
    if finished.code == 0:
        return None
    found = re.search(r"^(?:FAILED|ERROR) (\S+::\S.*?)(?: - .*)?$", finished.output, re.MULTILINE)
    if finished.code != FAILED or found is None:
        raise TrialError(_why(finished, timeout_s))
    return found[1]


def _why(finished: Finished, timeout_s: float) -> str:
    if finished.code is None:
        return f"the tests did not finish within {timeout_s:.0f} s"
    return f"pytest exited with code {finished.code}:\n{finished.output[-2000:]}"
