"""Checks each scenario against its expected output. REWRITE_SCENARIOS=1 rewrites that output; review the diff."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from tests.raft.runner import run_file

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
SCRIPTS = sorted(HERE.rglob("*.txt"))
NAMED = re.findall(r"`([\w/]+\.(?:txt|py))(?:::(\w+))?`", (HERE / "README.md").read_text())
"""The (file, test name) pairs in the README. The test name may be empty."""


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    is_rewriting = bool(os.environ.get("REWRITE_SCENARIOS"))
    expected, actual = run_file(path, rewrite=is_rewriting)
    assert is_rewriting or actual.splitlines() == expected.splitlines()


def test_each_scenario_starts_with_a_comment() -> None:
    assert [path.name for path in SCRIPTS if not path.read_text().startswith("# ")] == []


def test_readme_lists_every_scenario() -> None:
    named = {HERE / name for name, _ in NAMED}
    assert [str(path.relative_to(HERE)) for path in SCRIPTS if path not in named] == []


def test_files_and_tests_in_the_readme_exist() -> None:
    assert len(NAMED) > len(SCRIPTS)
    for name, test in NAMED:
        path = HERE / name if (HERE / name).exists() else ROOT / name
        assert path.is_file(), name
        assert not test or f"def {test}(" in path.read_text(), f"{name}::{test}"
