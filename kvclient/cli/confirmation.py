"""How the operator of `--follow` says that the writers have stopped."""

from __future__ import annotations

import os
import select
import signal
import time
from contextlib import suppress

from kvclient.cli.terminal import echo

WORD = "done"
POLL_S = 0.02
_STDIN = 0


class Confirmation:
    """Learns that the writers have stopped, from a line on standard input or from SIGUSR1."""

    def __init__(self) -> None:
        self._is_given = self._has_ended = False
        self._line = b""
        signal.signal(signal.SIGUSR1, self._on_signal)

    def _on_signal(self, *_: object) -> None:
        self._is_given = True

    @property
    def how(self) -> str:
        typing = f'type "{WORD}" and press Enter, or ' if os.isatty(_STDIN) else ""
        return f"{typing}run `kill -USR1 {os.getpid()}`"

    def wait(self, seconds: float) -> bool:
        """Return whether a confirmation has arrived since the previous one, or arrives within `seconds`."""
        deadline = time.monotonic() + seconds
        while True:
            self._read()
            if self._is_given:
                self._is_given = False
                return True
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_S)

    def _read(self) -> None:
        """Safety: neither an empty line nor the end of the input confirms. Under nohup or cron, it ends at once."""
        if self._has_ended or _is_in_background() or not select.select([_STDIN], [], [], 0)[0]:
            return
        data = b""
        with suppress(OSError):
            data = os.read(_STDIN, 4096)
        self._has_ended = not data and not os.isatty(_STDIN)
        *lines, self._line = (self._line[-4096:] + (data or b"\n")).split(b"\n")
        words = [line.decode(errors="replace").strip(" \t\r\"'`.\ufeff").lower() for line in lines]
        if any(word not in ("", WORD) for word in words):
            echo(f'A line of input was ignored, because it is not "{WORD}".', err=True)
        if WORD in words:
            self._is_given = True
        elif self._has_ended and any(words):
            echo(f"Still following. The input has ended, so {self.how} once the writers have stopped.", err=True)
        elif data and lines:
            echo(f'Still following. Enter "{WORD}" once the writers have stopped.', err=True)


def _is_in_background() -> bool:
    """Reading its terminal would suspend a background job."""
    try:
        return os.tcgetpgrp(_STDIN) != os.getpgrp()
    except OSError:
        return False
