"""Tests for the suites, the CI sample and the lock files."""

from __future__ import annotations

import re
import shutil
import time
import tomllib
from pathlib import Path

import pytest

from tests import sample
from tests.mutants.tree import ROOT, Children
from tests.support.suites import SUITES, suite_of


def test_mypy_lower_bounds_equal_the_locked_version() -> None:
    """A type error aborts the mypyc build, and only the locked version of mypy is known to report none."""
    (locked,) = re.findall(r"^mypy==(\S+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    config = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert f"mypy~={locked}" in config["build-system"]["requires"]
    assert f"mypy>={locked}" in config["project"]["optional-dependencies"]["dev"]


def test_sample_order_follows_the_seed_and_alternates_between_groups() -> None:
    groups = [[(name, str(n)) for n in range(size)] for name, size in (("a", 5), ("b", 2), ("c", 9))]
    cases = sample.interleave(groups, "seed")
    assert cases == sample.interleave(groups, "seed") != sample.interleave(groups, "other seed")
    assert sorted(cases) == [case for group in groups for case in group]
    assert "".join(name for name, _ in cases).startswith("abcabcac")


@pytest.mark.tools
def test_sample_reports_failures_and_respects_its_deadline(capsys: pytest.CaptureFixture[str]) -> None:
    passing, failing, endless = ("-c", "pass"), ("-c", "1 / 0"), ("-c", "import signal; signal.pause()")
    assert sample.run_cases([failing], time.monotonic()) == []
    assert sample.run_cases([endless, failing], time.monotonic() + 0.5) == []
    assert sample.run_cases([failing, passing, failing], float("inf")) == [failing, failing]
    output = capsys.readouterr().out
    assert ".venv/bin/python -c '1 / 0'" in output
    assert "ZeroDivisionError" in output


def test_tests_excluded_from_the_sample_exist() -> None:
    """Renaming an excluded test must not make it eligible."""
    for prefix in sample.EXCLUDED_TESTS:
        path, _, name = prefix.partition("::")
        assert (ROOT / path).exists(), prefix
        assert not name or f"def {name.partition('[')[0]}" in (ROOT / path).read_text(), prefix


def test_the_lock_file_of_make_run_has_the_tested_versions_and_no_test_tools() -> None:
    def pins(name: str) -> dict[str, str]:
        return dict(re.findall(r"^([\w-]+)==(\S+)", (ROOT / name).read_text(), re.MULTILINE))

    run, tested = pins("requirements-run.lock"), pins("requirements.lock")
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert run.items() <= tested.items()
    assert {re.match(r"[\w-]+", each)[0].replace("_", "-") for each in dependencies} <= run.keys()
    assert not {"mypy", "pytest", "ruff", "selenium"} & run.keys()


def test_the_paths_of_the_suites_exist() -> None:
    for suite in SUITES.values():
        for prefix in suite.paths:
            assert list(ROOT.glob(f"{prefix}*")), prefix


def test_make_test_collects_every_file_with_deterministic_or_smoke_tests() -> None:
    lines = re.findall(r"^(?:DETERMINISTIC|SMOKE) := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    collected = tuple(word for line in lines for word in line.split() if word.startswith("tests/"))
    for path in (ROOT / "tests").rglob("test_*.py"):
        name = str(path.relative_to(ROOT))
        assert suite_of(name) not in ("deterministic", "smoke") or name.startswith(collected), name


def test_no_module_imports_a_test_module() -> None:
    """Shared helpers belong in plain modules, so that a test file can be moved or deleted on its own."""
    pattern = re.compile(r"^(?:from|import) tests[\w.]*(?:\.| import )test_", re.MULTILINE)
    assert [path for path in (ROOT / "tests").rglob("*.py") if pattern.search(path.read_text())] == []


@pytest.mark.tools
def test_only_deterministic_tests_fail_if_they_use_real_time_or_processes(tmp_path: Path) -> None:
    (tmp_path / "tests" / "unit").mkdir(parents=True)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copy(ROOT / "tests" / "conftest.py", tmp_path / "tests")
    for name in ("kvnode", "tests/support", "tests/cluster"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "tests" / "unit" / "test_a.py").write_text(
        "import pytest, subprocess\n"
        "from time import sleep\n"
        "def test_sleep(): sleep(0.001)\n"
        "def test_process(): subprocess.run('true')\n"
        "def test_nothing(): pass\n"
        "@pytest.mark.system\n"
        "def test_system(): sleep(0.001)\n"
    )
    output = Children().run(["-m", "pytest", "-rf", "tests/unit"], tmp_path, 120).output
    assert re.findall(r"^FAILED \S+::(\w+)", output, re.MULTILINE) == ["test_sleep", "test_process"], output
    assert "2 passed" in output
