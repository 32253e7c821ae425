"""Handles closed, broken and full standard streams for the `kvclient` and `kvnode` commands.

    closed at startup      /dev/null takes the descriptor, so that no other file gets it. Reading from it fails.
    closed pipe (EPIPE)    Output is discarded, and the exit code is unaffected.
    other write errors     The command prints one line to standard error and exits with CANNOT_WRITE.

A command with long output should call `exit_if_output_closed` periodically.
"""

from __future__ import annotations

import io
import os
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TextIO

CANNOT_WRITE = 74
"""EX_IOERR from sysexits.h."""


class _Buffer(io.BufferedWriter):
    """An output buffer that switches to /dev/null after a write error, and records an exit code in `end_code`."""

    prefix = ""
    end_code: int | None = None

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            self._give_up(error)
            return memoryview(data).nbytes

    def flush(self) -> None:
        try:
            super().flush()
        except OSError as error:
            self._give_up(error)

    def _give_up(self, error: OSError) -> None:
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, self.fileno())
        os.close(nowhere)
        self.end_code = 0 if isinstance(error, BrokenPipeError) else CANNOT_WRITE
        if self.end_code and self.fileno() == 1:
            sys.stderr.write(f"{self.prefix}cannot write to standard output: {error.strerror}\n")
            raise SystemExit(CANNOT_WRITE) from None


@contextmanager
def standard_streams(prefix: str) -> Iterator[None]:
    """Install the error handling for the duration of a command. Error messages start with `prefix`.

    Streams that a test has replaced are left alone.
    """
    while (descriptor := os.open(os.devnull, os.O_WRONLY)) <= 2:
        pass
    os.close(descriptor)
    if sys.stdin is None:
        sys.stdin = open(0, closefd=False)  # noqa: SIM115 - stays open until the process exits
    if sys.stdout is sys.__stdout__:
        sys.stdout = _text(1, sys.stdout, prefix)
    if sys.stderr is sys.__stderr__:
        sys.stderr = _text(2, sys.stderr, prefix)
    try:
        yield
    finally:
        sys.stdout.flush()


def _text(descriptor: int, before: TextIO | None, prefix: str) -> TextIO:
    """Open a text stream on `descriptor` that escapes the characters it cannot encode."""
    buffer = _Buffer(io.FileIO(descriptor, "w", closefd=False))
    buffer.prefix = prefix
    encoding = before.encoding if before is not None else "utf-8"
    return io.TextIOWrapper(buffer, encoding, "backslashreplace", line_buffering=descriptor == 2 or buffer.isatty())


def exit_if_output_closed() -> None:
    """Raise SystemExit if standard output can no longer be written, for example because its reader has exited."""
    buffer = getattr(sys.stdout, "buffer", None)
    if isinstance(buffer, _Buffer):
        if buffer.end_code is None:
            poll = select.poll()
            poll.register(1, select.POLLOUT)  # macOS reports nothing unless it is asked for an event.
            if any(event & (select.POLLERR | select.POLLHUP) for _, event in poll.poll(0)):
                buffer.end_code = 0
        if buffer.end_code is not None:
            raise SystemExit(buffer.end_code)
