"""Tests that the progress bar appears only on a terminal, and only for slow operations."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from io import StringIO
from types import SimpleNamespace

import pytest

from kvnode.cli.progress import ERASE, PATIENCE_SECONDS, Bar, StatusLine
from tests.support.cli.terminal import Terminal


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr("kvnode.cli.progress.time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Iterator[Terminal]:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    terminal = Terminal()
    yield terminal
    terminal.close()


def fail_after_a_report(terminal: Terminal) -> None:
    with Bar("reading", 1000) as report:
        report(1)
        assert "reading" in terminal.text()
        raise ValueError("no more")


def test_a_quick_operation_shows_no_bar(
    terminal: Terminal, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.file)
    bar = Bar("reading", 1_000_000)
    clock.now += PATIENCE_SECONDS - 0.01
    bar(500_000)
    bar.hide()
    assert terminal.text() == ""


def test_the_bar_shows_progress_after_a_second(
    terminal: Terminal, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.file)
    bar = Bar("reading", 1_000_000)
    clock.now += PATIENCE_SECONDS
    bar(500_000)
    shown = terminal.text()
    assert "reading" in shown
    assert "50%" in shown
    bar(700_000)
    assert "70%" in terminal.text()
    bar.hide()
    assert "\x1b[K" in terminal.text(), "the line is erased"
    bar.hide()
    assert terminal.text() == ""
    bar(100_000)
    assert "10%" in terminal.text(), "the bar reappears, even if the work restarts"
    bar(9_000_000)
    assert "100%" in terminal.text(), "the bar never exceeds 100%"
    bar.hide()


def test_the_bar_is_erased_after_an_error(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.file)
    monkeypatch.setattr("kvnode.cli.progress.PATIENCE_SECONDS", 0.0)
    with pytest.raises(ValueError, match="no more"):
        fail_after_a_report(terminal)
    assert "\x1b[K" in terminal.text()


def test_no_bar_is_shown_in_a_pipe_or_on_a_dumb_terminal(
    terminal: Terminal, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.file)
    bar = Bar("reading", 1000)
    clock.now += 60
    monkeypatch.setenv("TERM", "dumb")
    bar(10)
    bar.hide()
    assert terminal.text() == ""
    monkeypatch.setenv("TERM", "xterm")
    pipe = StringIO()
    monkeypatch.setattr(sys, "stderr", pipe)
    bar(10)
    bar.hide()
    assert pipe.getvalue() == ""


def test_a_status_line_shows_the_elapsed_time_and_fits_the_terminal(terminal, clock, monkeypatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.file)
    line = StatusLine()
    line.show("too early")
    clock.now += 7
    line.show("waiting")
    assert terminal.text() == f"{ERASE}waiting (7 s)"
    line.show("x" * 200)
    assert terminal.text() == ERASE + "x" * 79
