"""Tests for the list of deferred tests, and for the tool that generates it."""

from __future__ import annotations

import re
import shutil
from functools import cache
from pathlib import Path

import pytest

from tests.deferral.selection import Case, select
from tests.mutants.tree import ROOT, Children
from tests.support import deferred


def test_the_deferred_tests_exist() -> None:
    """A renamed test would otherwise return to `make test` unnoticed."""

    @cache
    def names(path: Path) -> list[str]:
        text = path.read_text(encoding="utf-8") if path.exists() else ""
        return re.findall(r"^(?:def |class )?(\w+)", text, re.MULTILINE)

    def exists(test: str) -> bool:
        file, name, *_ = test.split("::")
        return name in names(ROOT / file)

    missing = [test for test in deferred.read() if not exists(test)]
    assert not missing, "\n".join(["Rename or delete these tests in tests/support/deferred.txt:", *missing])


def test_the_list_round_trips(tmp_path: Path) -> None:
    kept = {"b.py::test_one": 0, "a.py::test_two": 12, "b.py::TestGroup::test_three": 1}
    deferred.write(kept, tmp_path / "list")
    assert deferred.read(tmp_path / "list") == kept


def test_the_budget_goes_to_cheap_tests_and_then_to_new_lines() -> None:
    tests = {
        "cheap": [Case(1, 0b1)] * 5,
        "adds_nothing": [Case(3, 0b1)],
        "second_case_adds_a_line": [Case(2, 0b1), Case(2, 0b11), Case(2, 0b11)],
        "too_long": [Case(6, 0b11111100)],
    }
    selection = select(tests, budget_s=10)
    assert selection.kept == {"cheap": 5, "adds_nothing": 0, "second_case_adds_a_line": 2, "too_long": 0}
    assert (selection.cpu_s, selection.lines) == (9, 0b11)


def test_crash_tests_and_simulator_seeds_are_kept_without_a_budget() -> None:
    kept = {"tests/crash/test_a.py::test_a": 1, "tests/simulation/test_simulation.py::test_seed": 4, "other": 0}
    assert select({test: [Case(1, 0b1)] * 9 for test in kept}, budget_s=0).kept == kept


@pytest.mark.tools
def test_pytest_omits_deferred_cases_only_on_request(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "tests/support", tmp_path / "tests/support")
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    for name in ("kvnode", "kvclient"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "tests/test_a.py").write_text(
        "import pytest\n"
        "def test_new(): pass\n"
        "def test_whole(): pass\n"
        "@pytest.mark.parametrize('n', [pytest.param(0, marks=pytest.mark.system), 1, 2])\n"
        "def test_part(n): pass\n"
    )
    kept = {"tests/test_a.py::test_whole": 0, "tests/test_a.py::test_part": 1}
    deferred.write(kept, tmp_path / "tests/support/deferred.txt")

    def passed(*options: str) -> list[str]:
        command = ["-m", "pytest", "-rp", "--suite", "deterministic", *options, "tests/test_a.py"]
        return re.findall(r"^PASSED \S+::test_(\S+)", Children().run(command, tmp_path, 120).output, re.MULTILINE)

    assert passed() == ["new", "whole", "part[1]", "part[2]"]
    assert passed("-m", "not deferred") == ["new", "part[1]"]
    assert passed("-m", "deferred") == ["whole", "part[2]"]
