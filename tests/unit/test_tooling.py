"""Tests for the CI sample, the summary of skipped tests and the version bounds of the build."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from tests import sample
from tests.mutants.tree import ROOT, Children
from tests.skipped import summarize


def test_mypy_lower_bounds_equal_the_locked_version() -> None:
    """A type error aborts the mypyc build, and only the locked version of mypy is known to report none."""
    (locked,) = re.findall(r"^mypy==(\S+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    config = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert f"mypy>={locked}" in config["build-system"]["requires"]
    assert f"mypy>={locked}" in config["project"]["optional-dependencies"]["dev"]


def test_sample_order_follows_the_seed_and_alternates_between_groups() -> None:
    groups = [[(name, str(n)) for n in range(size)] for name, size in (("a", 5), ("b", 2), ("c", 9))]
    cases = sample.interleave(groups, "seed")
    assert cases == sample.interleave(groups, "seed") != sample.interleave(groups, "other seed")
    assert sorted(cases) == [case for group in groups for case in group]
    assert "".join(name for name, _ in cases).startswith("abcabcac")


def test_sample_reports_failures_and_respects_its_time_limit(capsys: pytest.CaptureFixture[str]) -> None:
    passing, failing = ("-c", "pass"), ("-c", "1 / 0")
    assert sample.run_cases([passing, failing], 0) == []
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


def test_skipped_tests_are_grouped_by_reason(tmp_path: Path) -> None:
    sources = {
        "a": "def test(): pytest.skip('no Redis')",
        "b": "@pytest.mark.skip('no Redis')\ndef test(): pass",
        "c": "pytest.skip('no Lua', allow_module_level=True)",
        "d": "def test(): pass",
    }
    for name, source in sources.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{source}\n")
    result = Children().run(["-m", "pytest", "--junitxml=report.xml"], tmp_path, 120)
    assert result.code == 0, result.output
    assert summarize([tmp_path / "report.xml"]).splitlines() == [
        "Skipped tests:",
        "     1  no Lua [test_c]",
        "     2  no Redis [test_a, test_b]",
    ]
