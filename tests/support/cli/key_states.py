"""Runs `kvnode inspect-log`, and reads the state of a key from its output."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner, Result

from kvnode.cli import main

SOON = "2023-11-14T22:13:20.124Z"


def run(*arguments: object) -> Result:
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert (result.exit_code, result.stderr) == (0, ""), result.output
    return result


def state(data: Path, seq: int, *options: str) -> list[str]:
    return run("inspect-log", data, "--state-at", seq, *options).stdout.splitlines()
