"""Prints the messages of the `kvclient` and `kvnode` commands.

A message may quote a server, a file or a file's name, so its control characters are escaped. Colors come only from
`styled`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Container, Iterable, Sequence
from typing import Any

import click

from kvclient.cli.render import printable

_UNUSUAL = re.compile(r"[^\t\n -~]+")


class Escaped(str):
    """Text that is printed as it is. Any operation on it returns an ordinary string, which is escaped again."""

    __slots__ = ()


def escaped(text: str) -> str:
    """Escape all control characters except newlines and tabs."""
    if text.isprintable() or isinstance(text, Escaped):
        return text
    return _UNUSUAL.sub(lambda found: printable(found[0]), text)


def styled(text: str, rest: str = "", **style: Any) -> Escaped:
    """Color `text` unless NO_COLOR is set, and append `rest`. `echo` strips the color except on a terminal."""
    text = escaped(text)
    return Escaped((text if os.environ.get("NO_COLOR") else click.style(text, **style)) + escaped(rest))


def joined(lines: Iterable[str]) -> Escaped:
    """Join lines, and keep the colors of those that come from `styled`."""
    return Escaped("\n".join(map(escaped, lines)))


def aligned(rows: Sequence[Sequence[str]], right: Container[int] = ()) -> list[str]:
    """Return the lines of a table. The columns with an index in `right` are right-aligned.

    A row with fewer cells than the others ends with a note, such as an error, which does not widen its column.
    """
    widths = [0] * max(map(len, rows), default=0)
    for row in rows:
        for at, cell in enumerate(row if len(row) == len(widths) else row[:-1]):
            widths[at] = max(widths[at], len(cell))
    lines = (
        "  ".join(cell.rjust(widths[at]) if at in right else cell.ljust(widths[at]) for at, cell in enumerate(row))
        for row in rows
    )
    return [line.rstrip() for line in lines]


def echo(text: str = "", **options: Any) -> None:
    """Print escaped text. `options` are those of `click.echo`."""
    click.echo(escaped(text), **options)
