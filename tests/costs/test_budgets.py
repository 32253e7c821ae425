"""Tests the comparison of instruction counts with their budgets."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.costs import budgets, virtual

TOOLS = {"Python": "3.11.2"}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "budgets.json"
    path.write_text(json.dumps({"tools": TOOLS, "budgets": {"SET": 1000, "GET": 500}}))
    return path


def test_every_budget_belongs_to_a_workload() -> None:
    names = {f"{workload}, {role}" for workload in virtual.WORKLOADS for role in virtual.ROLES}
    assert json.loads(budgets.FILE.read_text())["budgets"].keys() <= names


def test_a_count_fails_above_the_tolerance_until_it_is_recorded(file: Path) -> None:
    assert budgets.compare({"SET": 1050, "GET": 1, "INCR": 9999}, TOOLS, file)[1]
    assert not budgets.compare({"SET": 1051, "GET": 1}, TOOLS, file)[1]
    budgets.record({"SET": 1051, "INCR": 9999}, TOOLS, file)
    assert json.loads(file.read_text())["budgets"] == {"SET": 1051, "GET": 500}


def test_an_upgraded_package_is_not_another_platform(file: Path) -> None:
    assert budgets.platform_differences(TOOLS | {"mypy": "9"}, file) == []
    assert budgets.platform_differences({"Python": "3.14.0"}, file) == ["Python 3.11.2, not 3.14.0"]


def test_other_tools_are_reported_and_never_mixed(file: Path) -> None:
    assert "  Python: 3.11.2 then, 3.14.0 now" in budgets.compare({"SET": 1000}, {"Python": "3.14.0"}, file)[0]
    with pytest.raises(ValueError, match="other tools"):
        budgets.record({"SET": 1000}, {"Python": "3.14.0"}, file)
