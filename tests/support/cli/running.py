"""Runs `kvnode` commands in the test process, and checks their exit codes."""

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
    """Check that the command fails without creating or deleting files, and return its one-line error."""
    before = sorted(Path().rglob("*"))
    result = run(*words)
    assert result.exit_code == code, result.output
    assert result.stdout == ""
    assert sorted(Path().rglob("*")) == before
    (line,) = result.stderr.splitlines()
    return line.removeprefix("kvnode: ")


def output_of(*arguments: object, code: int = 0) -> str:
    """Check the exit code, and return standard output and standard error together."""
    result = CliRunner().invoke(main, [str(argument) for argument in arguments], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output
