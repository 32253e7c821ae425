"""Runs the backup and restore commands, and checks their exit codes."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner, Result

from kvnode.cli import main

NEW = ("--cluster-name", "new", "--id", "A")


def run(*words: str) -> Result:
    return CliRunner().invoke(main, words)


def done(*words: str) -> str:
    result = run(*words)
    assert result.exit_code == 0, result.output
    return result.stdout


def refused(*words: str, code: int = 2) -> str:
    """The one line that says why."""
    before = sorted(Path().rglob("*"))
    result = run(*words)
    assert result.exit_code == code, result.output
    assert result.stdout == ""
    assert sorted(Path().rglob("*")) == before
    (line,) = result.stderr.splitlines()
    return line.removeprefix("kvnode: ")
