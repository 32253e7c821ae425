"""Progress on standard error. It appears only on a terminal, after one second, and is erased at the end.

    with Bar("reading", total_bytes) as report:
        report(bytes_done)

Call `report.hide()` before writing anything else to the terminal. The bar reappears with the next update.
"""

from __future__ import annotations

import os
import sys
import time
from typing import Self

import click

from kvclient.cli.terminal import Escaped, echo, escaped
from kvnode.cli.common import warn

PATIENCE_SECONDS = 1.0
ERASE = "\r\033[K\033[?25h"
"""The escape sequence that erases the line and shows the cursor again."""


class _TransientLine:
    """A line on the terminal that is redrawn in place, and erased at the end."""

    def __init__(self) -> None:
        self._started_s = time.monotonic()
        self._is_shown = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.hide()

    def hide(self) -> None:
        """Erase the line until the next update."""
        if self._is_shown:
            self._is_shown = False
            echo(Escaped(ERASE), nl=False, err=True)

    def _should_draw(self) -> bool:
        # A dumb terminal cannot redraw a line, so it would show every update.
        can_show = sys.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        return can_show and time.monotonic() >= self._started_s + PATIENCE_SECONDS


class Bar(_TransientLine):
    """A progress bar labeled `what`. Call it with the number of bytes done so far."""

    def __init__(self, what: str, total_bytes: int) -> None:
        super().__init__()
        self.bytes_done = 0
        self._bar = click.progressbar(length=total_bytes, label=what, file=sys.stderr)

    def __call__(self, bytes_done: int) -> None:
        self.of(bytes_done, self._bar.length or 0)

    def add(self, count: int) -> None:
        """Advance by `count` bytes."""
        self(self.bytes_done + count)

    def of(self, bytes_done: int, bytes_total: int) -> None:
        """Set both the progress and the total, for work whose size is not known in advance."""
        self.bytes_done, self._bar.length = bytes_done, bytes_total
        if self._should_draw():
            self._is_shown = True
            self._bar.make_step(bytes_done - self._bar.pos)
            self._bar.render_progress()


class StatusLine(_TransientLine):
    """A text and the elapsed time, for work whose progress cannot be measured."""

    def show(self, text: str) -> None:
        if self._should_draw():
            self._is_shown = True
            columns = os.get_terminal_size(sys.stderr.fileno()).columns or 80
            line = escaped(f"{text} ({time.monotonic() - self._started_s:.0f} s)")
            echo(Escaped(ERASE + line[: columns - 1]), nl=False, err=True)  # A wrapped line could not be erased.


class StderrReporter:
    """The Reporter of the command line."""

    def progress(self, what: str, total_bytes: int = 0) -> Bar:
        return Bar(what, total_bytes)

    def note(self, text: str) -> None:
        echo(f"kvnode: {text}", err=True)

    def warn(self, text: str) -> None:
        warn(text)


REPORTER = StderrReporter()
