"""Decides when a node that cannot serve a command closes the connection instead of answering with an error.

Redis fails by closing connections, so libraries reconnect after that. They take an unfamiliar error as fatal, or ignore
it and lose their subscriptions.
"""

from __future__ import annotations

import re
from typing import Final

from kvnode.store.command_table import try_resolve

OWN_LIBRARY: Final = b"kvclient"
INTRODUCTION: Final = [b"CLIENT", b"SETINFO", b"LIB-NAME", OWN_LIBRARY]
"""kvclient and the tools send this. They understand the errors, and always get them."""

_TEMPORARY: Final = re.compile(
    rb"-(?:UNKNOWN the command |(?:CLUSTERDOWN|LOADING) (?!the read did not finish|this needs cluster version)"
    rb"[^\r]*he command was not applied\r)"
)
"""The exceptions are errors that a new connection would meet again, so that closing would only hide their cause."""


def must_wait(command: list[bytes]) -> bool:
    """Whether a command blocks or subscribes. Such a command never gets a temporary error."""
    if (spec := try_resolve(command)) is None:
        return False
    return spec.subscribes or spec.wait_of(command) is not None


def replies_before_closing(commands: list[list[bytes]], replies: list[bytes], closes_any: bool) -> list[bytes] | None:
    """Return the replies that precede the first error for which the connection closes, or None if there is none.

    `closes_any` is the setting `close_when_unavailable`. An element of `replies` may hold several forwarded replies."""
    for index, data in enumerate(replies):
        if index < len(commands) and _TEMPORARY.match(data) and must_wait(commands[index]):
            return replies[:index]
        at = 0
        while closes_any and at < len(data):
            if _TEMPORARY.match(data, at) and not data.startswith(b"-LOADING", at):  # Redis has that error too.
                return [*replies[:index], data[:at]]
            at = _end_of_reply(data, at)
    return None


def _end_of_reply(data: bytes, at: int) -> int:
    left = 1
    while left and (end := data.find(b"\r\n", at)) >= 0:
        kind, size = data[at : at + 1], data[at + 1 : end]
        left, at = left - 1, end + 2
        if kind in b"$=" and size.isdigit():
            at += int(size) + 2
        elif kind in b"*~>%" and size.isdigit():
            left += int(size) * (2 if kind == b"%" else 1)
    return len(data) if left else at
