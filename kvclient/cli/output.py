"""Writes replies to standard output in the chosen format, and maps them to exit codes."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any

import click

from kvclient.cli import render
from kvclient.replies import ErrorReply

DONE, FAILED, NOTHING = 0, 1, 3
"""Exit codes. NOTHING is used only with --exit-status, and click uses 2 for usage errors."""

_COUNTS = frozenset({b"DEL", b"EXISTS", b"SETNX", b"EXPIRE", b"PERSIST", b"HDEL", b"LREM", b"SREM", b"ZREM", b"XDEL"})


class Form(Enum):
    """The output format (see render.py)."""

    RAW = "raw"
    PRETTY = "pretty"
    JSON = "json"


class Output:
    """Writes replies and the shell's own messages to standard output."""

    def __init__(self, form: Form, *, has_color: bool) -> None:
        self.form = form
        self._has_colour = has_color

    def reply(self, reply: Any) -> None:
        """Print a reply, which may be an error reply."""
        if self.form is Form.RAW:
            sys.stdout.buffer.writelines(line + b"\n" for line in render.raw(reply))
        elif self.form is Form.JSON:
            self._write(render.as_json(reply))
        else:
            style = {"fg": "red"} if isinstance(reply, ErrorReply) else {}
            for line in render.pretty(reply):
                self._write(line, **style)

    def text(self, lines: Iterable[str]) -> None:
        """Print lines of text with control characters escaped."""
        for line in lines:
            self._write(render.printable(line))

    def note(self, line: str) -> None:
        """Print an informational message from the shell, dimmed."""
        self._write(render.printable(line), dim=True)

    def error(self, line: str) -> None:
        """Print an error from the shell itself, in red."""
        self._write(render.printable(line), fg="red")

    def _write(self, line: str, **style: Any) -> None:
        text = click.style(line, **style) if style and self._has_colour else line
        # Avoid `print`: it would flush to a terminal before the next prompt is ready to handle Ctrl-D.
        sys.stdout.buffer.write(text.encode(sys.stdout.encoding or "utf-8", "backslashreplace") + b"\n")


def status_of(command: Sequence[bytes], reply: Any, *, tells_nothing: bool) -> int:
    """Return the exit code for a reply. `tells_nothing` is the --exit-status flag."""
    if isinstance(reply, ErrorReply):
        return FAILED
    return NOTHING if tells_nothing and is_miss(command, reply) else DONE


def is_miss(command: Sequence[bytes], reply: Any) -> bool:
    """Whether the command found none of its keys, or had no effect because a condition was not met."""
    name, options = command[0].upper(), {word.upper() for word in command[3:]}
    if name == b"SET" and b"GET" in options:
        # The reply is the previous value, whether or not the key was set.
        return b"NX" in options if reply is not None else b"XX" in options
    if name in _COUNTS:
        return bool(reply == 0)
    if name == b"TTL":
        return bool(reply == -2)
    if name == b"MGET":
        return not any(value is not None for value in reply)
    return reply is None or (name == b"TYPE" and reply == b"none")
