"""Checks that the fault matrix is complete and that its rows match the tests that exist."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.fault_matrix.rows import ROWS
from tests.fault_matrix.traffic import DEFAULT_TIMEOUTS, under_traffic
from tests.support.cluster.harness import ROOT
from tests.support.faults.fixtures import MakeFaulty
from tests.torture import checks

COUNTS = {"N": 14, "P": 13, "D": 22, "C": 6}
COLLECT_S = 120


def collect(*names: str) -> set[str]:
    """Return the IDs of the tests that pytest collects from `names`, relative to tests/ and without parameters."""
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--collect-only", "-p", "no:cacheprovider", *names],
        capture_output=True,
        text=True,
        timeout=COLLECT_S,
        cwd=ROOT,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    found = (line.partition("[")[0] for line in done.stdout.splitlines() if "::" in line)
    names_found = {name.removeprefix("tests/") for name in found}
    assert names_found
    return names_found


def test_rows_are_numbered_consecutively_and_not_empty() -> None:
    assert [row.id for row in ROWS] == [f"{kind}{n}" for kind, count in COUNTS.items() for n in range(1, count + 1)]
    for row in ROWS:
        assert row.tests or row.not_covered, row.id


def test_every_test_listed_in_a_row_exists() -> None:
    named = {test for row in ROWS for test in row.tests}
    assert collect(*(f"tests/{test}" for test in sorted(named))) == named


def test_every_matrix_test_is_listed_in_its_rows() -> None:
    rows = {row.id: row for row in ROWS}
    numbered = re.compile(r"(?:test|\d\d)_([npdc])(\d\d)(?=_)")
    runs = [name for name in collect("tests/fault_matrix") if "test_rows.py" not in name]
    for name in runs:
        found = numbered.findall(name.partition("::")[2])
        assert found, name
        assert all(name in rows[f"{kind.upper()}{int(number)}"].tests for kind, number in found), name


def test_harness_passes_without_a_fault_and_detects_a_wrong_value(make_cluster: MakeFaulty) -> None:
    """`make test` runs no rows, so this test checks that their harness still works with the torture test's checks."""
    with under_traffic(make_cluster("none", **DEFAULT_TIMEOUTS), "none") as traffic:
        traffic.wait_for(100)
        with traffic.probe("A") as probe:
            assert probe.ask("SET", b"of the row", b"x") == b"OK"
    entries = checks.read_logs(traffic.cluster)
    traffic.cluster.client("A").set("of the row", "another")
    traffic.cluster.wait_until_equal()
    with pytest.raises(checks.Violation, match="of the row"):
        checks.check_values(traffic.cluster, entries, has_fuzzers=False)
