"""Tests the exit code that `kvclient` derives from a reply."""

from __future__ import annotations

from typing import Any

import pytest

from kvclient.cli.output import DONE, FAILED, NOTHING, status_of
from kvclient.replies import ErrorReply


@pytest.mark.parametrize(
    ("command", "reply", "status"),
    [
        ("GET k", None, NOTHING),
        ("GET k", b"", DONE),
        ("SET k v NX", None, NOTHING),
        ("SET k v nx get", b"before", NOTHING),
        ("SET k v NX GET", None, DONE),
        ("SET k v XX GET", None, NOTHING),
        ("SET k v XX GET", b"before", DONE),
        ("SET k v GET", None, DONE),
        ("SET get nx", b"OK", DONE),
        ("DEL a b", 0, NOTHING),
        ("exists a b", 1, DONE),
        ("DECR n", 0, DONE),
        ("MGET a b", [None, None], NOTHING),
        ("MGET a b", [None, b""], DONE),
        ("TYPE a", b"none", NOTHING),
        ("KEYS x", [], DONE),
        ("GET k", ErrorReply("ERR"), FAILED),
    ],
)
def test_the_status_after_a_reply(command: str, reply: Any, status: int) -> None:
    words = command.encode().split()
    assert status_of(words, reply, tells_nothing=True) == status
    assert status_of(words, reply, tells_nothing=False) == (FAILED if status == FAILED else DONE)
