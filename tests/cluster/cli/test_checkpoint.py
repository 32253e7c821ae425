"""Tests the progress that `kvnode checkpoint` shows while it waits for the members."""

from __future__ import annotations

import re
from contextlib import closing, redirect_stderr, redirect_stdout

import pytest

from kvnode.cli import main, progress
from tests.support.cli.running import run
from tests.support.cli.terminal import Terminal
from tests.support.cluster.fixtures import started


def test_progress_appears_only_on_a_terminal_and_is_erased_before_the_result(make_cluster, monkeypatch):
    cluster = started(make_cluster())
    cluster.client("A").set("key", "value")
    monkeypatch.setattr(progress, "PATIENCE_SECONDS", 0.0)
    monkeypatch.setenv("TERM", "xterm")
    arguments = ["checkpoint", "--cluster", cluster.spec]
    with closing(Terminal()) as terminal:
        with redirect_stdout(terminal.file), redirect_stderr(terminal.file), pytest.raises(SystemExit, match=r"^0$"):
            main(arguments)
        text = terminal.text()
        while text.count("\n") < 3:
            text += terminal.wait_for_text()
    _, first, *_, last, result = text.split(progress.ERASE)
    assert re.fullmatch(r"waiting for the checkpoint of A, member 1 of 3 \(\d+ s\)", first)
    assert "of C, member 3 of 3" in last
    assert [line[:6] for line in result.splitlines()] == ["A  seq", "B  seq", "C  seq"]
    piped = run(*arguments)
    assert (piped.exit_code, piped.stderr) == (0, "")
