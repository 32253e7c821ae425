"""Run a sample of the tests that `make test` omits: fault matrix cases, long tests and mutants.

A failure blocks a commit, so a case is eligible only if its result does not depend on the machine's speed or on luck.
New cases are eligible by default. `make test-all` also runs the excluded ones.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Sequence
from itertools import chain, zip_longest
from random import Random

import click

from tests.mutants.table import TABLE
from tests.mutants.tree import ROOT, Children

Case = tuple[str, ...]
"""The arguments with which Python runs one case."""

CASE_TIMEOUT_S = 240

ELIGIBLE_MARKERS = "not alone and not root"
EXCLUDED_TESTS = (
    # These need npm or take at least 30 seconds each.
    "tests/programs/",
    "tests/cluster/test_exactly_once.py::test_clients_of_surviving_nodes_",
    "tests/cluster/test_deploy.py::test_the_unit_allows_every_system_call_of_a_node",
    "tests/cluster/test_security_manual.py",
    "tests/fault_matrix/test_network.py::test_n03_",
    "tests/torture/test_torture.py::test_every_fault_happens_and_heals",
    # These make three torture runs each and would use up most of the time.
    "tests/fault_matrix/test_one_fault.py::test_n08_n09_n10_n14_p03_p08_d01_torture_with_one_fault[D1]",
    "tests/fault_matrix/test_one_fault.py::test_n08_n09_n10_n14_p03_p08_d01_torture_with_one_fault[N10]",
    # `make test` runs these.
    "tests/fault_matrix/test_rows.py",
    # These assert an elapsed time or a rate, as the tests marked `alone` do.
    "tests/cluster/test_failover.py::test_two_of_three_killed_a_follower_survives",
    "tests/cluster/test_haproxy.py::test_scripts_shorter_",
    "tests/fault_matrix/test_clocks.py",
    "tests/fault_matrix/test_network.py::test_n07_",
    "tests/fault_matrix/test_network.py::test_n11_",
    "tests/fault_matrix/test_processes.py::test_p11_",
    # This depends on the kernel finding free huge pages.
    "tests/cluster/test_huge_pages.py",
)
"""Prefixes of pytest IDs."""

DETERMINISTIC_SUITES = (
    "tests/crash/",
    "tests/raft/",
    "tests/simulation/",
    *(f"tests/unit/{package}/" for package in ("log", "net", "node", "raft", "store")),
)
"""A mutant is eligible if all its tests are here. Other suites use threads or real time and could miss it by chance."""

EXCLUDED_MUTANTS = ("M99", "M126")
"""Only Hypothesis catches these, with different examples in every run."""


def collect_tests(markers: str, *arguments: str) -> list[Case]:
    command = ["-m", "pytest", "--collect-only", "-m", markers, *arguments]
    result = Children().run(command, ROOT, CASE_TIMEOUT_S)
    if result.code != 0:
        raise click.ClickException(f"pytest could not collect the tests:\n{result.output}")
    ids = [line for line in result.output.splitlines() if line.startswith("tests/") and "::" in line]
    return [("-m", "pytest", "-rfEs", id) for id in ids if not id.startswith(EXCLUDED_TESTS)]


def eligible_cases() -> list[list[Case]]:
    """Return the fault matrix cases, the long tests and the mutants."""
    return [
        collect_tests(ELIGIBLE_MARKERS, "tests/fault_matrix"),
        collect_tests(f"long and {ELIGIBLE_MARKERS}", "--ignore=tests/fault_matrix"),
        [
            ("-m", "tests.mutants", "--seeds", "0", id)
            for id, row in TABLE.items()
            if id not in EXCLUDED_MUTANTS and all(test.startswith(DETERMINISTIC_SUITES) for test in row.tests)
        ],
    ]


def interleave(groups: Sequence[Sequence[Case]], seed: str) -> list[Case]:
    """Shuffle each group and alternate between them, so that even a short run covers every group."""
    random = Random(seed)
    shuffled = [random.sample(sorted(group), len(group)) for group in groups]
    return [case for case in chain.from_iterable(zip_longest(*shuffled)) if case]


def command_line(case: Case) -> str:
    return shlex.join([".venv/bin/python", *case])


def run_cases(cases: Sequence[Case], seconds: float) -> list[Case]:
    """Run cases in separate processes until the time is used up, and return those that failed."""
    failed = []
    deadline = time.monotonic() + seconds
    for case in cases:
        started = time.monotonic()
        result = Children().run(list(case), ROOT, CASE_TIMEOUT_S)
        if result.code == 0:
            outcome = "skipped" if "\nSKIPPED " in result.output else "passed"
        else:
            outcome = "TIMEOUT" if result.code is None else "FAILED"
            failed.append(case)
        click.echo(f"{outcome:7} {time.monotonic() - started:4.0f} s  {command_line(case)}")
        if outcome != "passed":
            click.echo(result.output)
        if time.monotonic() >= deadline:
            break
    return failed


def commit_hash() -> str:
    try:
        return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    except (OSError, subprocess.CalledProcessError):
        raise click.UsageError("Cannot read the commit hash. Use --seed.") from None


@click.command(help=__doc__)
@click.option("--seed", help="Determines the order of the cases.  [default: the commit hash]")
@click.option("--seconds", default=120, show_default=True, help="Start no new case after this time.")
@click.option("--all", "run_all", is_flag=True, help="Run every eligible case.")
@click.option("--list", "list_only", is_flag=True, help="Print every eligible case without running it.")
def main(seed: str | None, seconds: int, run_all: bool, list_only: bool) -> None:
    seed = seed or commit_hash()
    cases = interleave(eligible_cases(), seed)
    if list_only:
        click.echo("\n".join(map(command_line, cases)))
        return
    click.echo(f"{len(cases)} cases are eligible. To repeat this order: make test-sample SAMPLE='--seed {seed}'")
    if failed := run_cases(cases, float("inf") if run_all else seconds):
        commands = "\n".join(map(command_line, failed))
        raise click.ClickException(f"The sample failed. To reproduce, run `make build` and then:\n{commands}")


if __name__ == "__main__":
    main()
