"""Run a sample of the suites that `make test` omits, in an order that follows from the commit hash.

A failure blocks a commit, so a case is eligible only if its result depends neither on the machine's speed nor on luck.
That excludes the timing and integration suites. `make test-all` and `make test-long` run everything.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Sequence
from itertools import chain, zip_longest
from random import Random

import click

from tests.mutants.patch import read_patches
from tests.mutants.tree import ROOT, Children, interrupt_on_signals

Case = tuple[str, ...]
"""The arguments with which Python runs one case."""

CASE_TIMEOUT_S = 300
PYTEST = ("-m", "pytest", "--hypothesis-seed=0", "-rfEs")

EXCLUDED_TESTS = (
    # Each of these takes so long that it would use up most of the sample.
    "tests/cluster/node/test_exactly_once.py::test_clients_of_surviving_nodes_",
    "tests/cluster/manual/test_security_manual.py",
    "tests/cluster/releases/test_rolling_upgrade.py::test_upgrade_under_varied_load",
    "tests/fault_matrix/test_network.py::test_n03_",
    "tests/fault_matrix/test_one_fault.py",
    "tests/runner/",
    "tests/torture/test_torture.py::test_cluster_recovers_from_every_kind_of_fault",
    # These compare Redis and etcd with their own guarantees, under faults whose timing is random.
    "tests/benchmarks/",
    "tests/torture/control/",
)
"""Prefixes of pytest IDs."""


def collect(markers: str) -> list[str]:
    """Return the IDs of the eligible tests that match a marker expression."""
    command = ["-m", "pytest", "--collect-only", "-m", f"({markers}) and not root"]
    result = Children().run(command, ROOT, CASE_TIMEOUT_S)
    if result.code != 0:
        raise click.ClickException(f"pytest could not collect the tests:\n{result.output}")
    ids = [line for line in result.output.splitlines() if line.startswith("tests/") and "::" in line]
    return [id for id in ids if not id.startswith(EXCLUDED_TESTS)]


def eligible_cases() -> list[list[Case]]:
    """Return four groups: files of system tests, files with a full form or tests of tools, slow tests, and mutants."""
    system = "system and not (timing or tools or integrations or alone)"

    def files(markers: str, *options: str) -> list[Case]:
        paths = {id.partition("::")[0] for id in collect(markers)}
        return [(*PYTEST, *options, "-m", markers, path) for path in paths]

    return [
        files(f"{system} and not slow"),
        files("(deterministic or tools) and not timing", "--full"),
        [(*PYTEST, id) for id in collect(f"{system} and slow")],
        [
            ("-m", "tests.mutants", "--seeds", "0", name)
            for name, patch in read_patches().items()
            if patch.is_in_process
        ],
    ]


def interleave(groups: Sequence[Sequence[Case]], seed: str) -> list[Case]:
    """Shuffle each group and alternate between them, so that even a short run covers every group."""
    random = Random(seed)
    shuffled = [random.sample(sorted(group), len(group)) for group in groups]
    return [case for case in chain.from_iterable(zip_longest(*shuffled)) if case]


def command_line(case: Case) -> str:
    return shlex.join([".venv/bin/python", *case])


def run_cases(cases: Sequence[Case], deadline: float) -> list[Case]:
    """Run cases in separate processes, and return those that failed. The monotonic deadline interrupts the last one."""
    failed = []
    for case in cases:
        started = time.monotonic()
        if started >= deadline:
            break
        result = Children().run(list(case), ROOT, min(CASE_TIMEOUT_S, deadline - started))
        if result.code == 0:
            outcome = "passed"
        elif result.code is None and deadline - started < CASE_TIMEOUT_S:
            outcome = "stopped"
        else:
            outcome = "TIMEOUT" if result.code is None else "FAILED"
            failed.append(case)
        click.echo(f"{outcome:7} {time.monotonic() - started:4.0f} s  {command_line(case)}")
        if case in failed:
            click.echo(result.output)
        else:
            click.echo("".join(line for line in result.output.splitlines(True) if line.startswith("SKIPPED")), nl=False)
    return failed


def commit_hash() -> str:
    try:
        return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    except (OSError, subprocess.CalledProcessError):
        raise click.UsageError("Cannot read the commit hash. Use --seed.") from None


@click.command(help=__doc__)
@click.option("--seed", help="Determines the order of the cases.  [default: the commit hash]")
@click.option("--seconds", default=300.0, show_default=True, help="Stop after this time; `inf` runs every case.")
@click.option("--list", "list_only", is_flag=True, help="Print every eligible case without running it.")
def main(seed: str | None, seconds: float, list_only: bool) -> None:
    deadline = time.monotonic() + seconds
    seed = seed or commit_hash()
    cases = interleave(eligible_cases(), seed)
    if list_only:
        click.echo("\n".join(map(command_line, cases)))
        return
    click.echo(f"{len(cases)} cases are eligible. To repeat this order: make test-sample SAMPLE='--seed {seed}'")
    if failed := run_cases(cases, deadline):
        commands = "\n".join(map(command_line, failed))
        raise click.ClickException(f"The sample failed. To reproduce, run `make build` and then:\n{commands}")


if __name__ == "__main__":
    interrupt_on_signals()
    main()
