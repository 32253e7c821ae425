"""Runs one mutant to find which test fails and which simulator seed catches it."""

from __future__ import annotations

import itertools
import json
import re
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from tests.mutants.patch import Patch, PatchError
from tests.mutants.tree import Finished
from tests.mutants.workspace import Workspace
from tests.simulation.options import VARIANT_STEP

OPTIONS = ("--long", "--hypothesis-seed=0", "-rfEs", "--tb=no", "--maxfail=1", "-pno:cacheprovider")
FULL_MESSAGES = ("-vvv", "-overbosity_assertions=0")
UNKNOWN_NAME = re.compile(r"(?:NameError|ImportError|ModuleNotFoundError|AttributeError): (?!'NoneType'|'[a-z]+' ).*")
"""A missing attribute of a built-in type does not match, because that is how a test fails on a wrong reply."""
FAILED = 1
"""The exit code of pytest when tests fail. Any other nonzero code means a bad test selection or a broken patch."""
TESTS_S_MAX = 900.0
UNCHANGED_TEST_S = 5.0
"""Additional time for each test on the unmodified source, where the tests of all mutants run in one process."""
FIRST_SEED = 1_000_000
SEEDS_MAX = 2_000
SEEDS_S_MAX = 3_600.0


class TrialError(Exception):
    """A mutant could not be run. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of running one mutant.

    `test` is the first test that failed, if any. `seeds` is the number of simulator seeds run, `seed` is the last one,
    and `violation` is its failure, if any. `error` is set to the reason if the mutant could not be run.
    """

    patch: Patch
    test: str | None = None
    tests_s: float = 0.0
    seeds: int = 0
    seed: int = 0
    violation: str | None = None
    seeds_s: float = 0.0
    error: str | None = None

    @property
    def is_caught(self) -> bool:
        """Whether a test failed, and the simulator did not miss the mutant in a complete search."""
        return self.test is not None and (self.violation is not None or self.seeds < SEEDS_MAX)

    def __str__(self) -> str:
        if self.error is not None:
            return f"{self.patch.name} COULD NOT BE RUN: {self.error}"
        caught = f"caught by {self.test}" if self.test else "SURVIVED its tests"
        text = f"{self.patch.name}: {caught} ({self.tests_s:.1f} s)"
        if self.seeds:
            seen = f"caught by seed {self.seed}" if self.violation else f"not caught in {self.seeds} seeds"
            text += f"; simulator: {seen} ({self.seeds_s:.1f} s)"
        return text


def try_mutant(
    workspace: Workspace, patch: Patch, seeds_max: int, tell: Callable[[str], None] = lambda text: None
) -> Verdict:
    """Run the mutant's tests, then the simulator if the mutant has a seed. Raises Interrupted.

    `tell` receives a progress message before the simulator starts, because it may run for minutes.
    """
    try:
        with workspace.patched(patch):
            verdict = _run_tests(workspace, patch)
            if seeds_max and patch.seed is not None:
                tell(f"{verdict}; running the simulator")
                verdict = _search_seeds(workspace, verdict, seeds_to_try(patch.seed, seeds_max))
        if verdict.violation is not None:
            _check_seed_unchanged(workspace, verdict.seed)
        return verdict
    except (TrialError, PatchError) as error:
        return Verdict(patch, error=str(error))


def seeds_to_try(known: int, count: int) -> list[int]:
    """Return `count` different seeds. The known one is first.

    A change to the nodes can make the known seed miss, but its options and faults still suit the mutant. Three in four
    seeds are therefore its variants.
    """
    variants = itertools.count(known % VARIANT_STEP, VARIANT_STEP)
    others = itertools.count(FIRST_SEED)
    seeds = dict.fromkeys([known])
    while len(seeds) < count:
        seeds.setdefault(next(variants if len(seeds) % 4 else others))
    return list(seeds)


def _run_tests(workspace: Workspace, patch: Patch) -> Verdict:
    began = time.monotonic()
    test, skipped = _run_pytest(workspace, patch.tests, TESTS_S_MAX)
    if test is None and skipped is not None:
        raise TrialError(f"a test was skipped: {skipped}")
    return Verdict(patch, test, time.monotonic() - began)


def _search_seeds(workspace: Workspace, verdict: Verdict, seeds: list[int]) -> Verdict:
    began = time.monotonic()
    count, violation = _run_seeds(workspace, seeds)
    _check_names(violation or "")
    return replace(verdict, seeds=count, seed=seeds[count - 1], violation=violation, seeds_s=time.monotonic() - began)


def _check_seed_unchanged(workspace: Workspace, seed: int) -> None:
    """A seed that also fails without the mutant has found a bug, and says nothing about the mutant."""
    violation = _run_seeds(workspace, [seed])[1]
    if violation is not None:
        raise TrialError(f"seed {seed} also fails on the unmodified source:\n{violation}")


def _run_seeds(workspace: Workspace, seeds: Iterable[int]) -> tuple[int, str | None]:
    """Return the number of seeds that ran, and the violation in the last one, if any."""
    finished = workspace.run("tests.mutants.seeds", [*map(str, seeds)], SEEDS_S_MAX)
    if finished.code != 0:
        raise TrialError(_why("the simulator", finished, SEEDS_S_MAX))
    found = json.loads(finished.output.splitlines()[-1])
    return found["seeds"], found["violation"]


def check_unchanged(workspace: Workspace, patches: Iterable[Patch]) -> None:
    """Raise TrialError if a test of these mutants fails on the unmodified source."""
    tests = sorted({test for patch in patches for test in patch.tests})
    failed, _ = _run_pytest(workspace, tests, TESTS_S_MAX + UNCHANGED_TEST_S * len(tests))
    if failed is not None:
        raise TrialError(f"{failed} fails on the unmodified source")


def _run_pytest(workspace: Workspace, tests: Iterable[str], timeout_s: float) -> tuple[str | None, str | None]:
    """Return the first failing test and the first reason for a skip, each None if there is none. Raises TrialError."""
    # pytest would keep the files of the test that fails.
    with tempfile.TemporaryDirectory(prefix="kvnode-", ignore_cleanup_errors=True) as temporary:
        finished = workspace.run("pytest", [*OPTIONS, *FULL_MESSAGES, f"--basetemp={temporary}", *tests], timeout_s)
    failed = re.search(r"^(?:FAILED|ERROR) (\S+::\S.*?)(?: - .*)?$", finished.output, re.MULTILINE)
    skipped = re.search(r"^SKIPPED \[\d+\] (.*)$", finished.output, re.MULTILINE)
    if finished.code != (FAILED if failed else 0):
        raise TrialError(_why("pytest", finished, timeout_s))
    _check_names(failed[0] if failed else "")
    return failed[1] if failed else None, skipped[1] if skipped else None


def _check_names(failure: str) -> None:
    """A patch can still apply after a name in its added lines has changed. Every test would then catch it."""
    if found := UNKNOWN_NAME.search(failure):
        raise TrialError(f"the code uses a name that does not exist: {found[0]}")


def _why(program: str, finished: Finished, timeout_s: float) -> str:
    if finished.code is None:
        return f"{program} did not finish within {timeout_s:.0f} s"
    return f"{program} exited with code {finished.code}:\n{finished.output[-2000:]}"
