"""Runs the commands that read the whole key space, such as KEYS and SCAN, on a View."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from kvnode.reply import CommandError, Reply
from kvnode.store.command_table import resolve
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.view import View
from tests.support.leader import drain


def view_of(*keys: bytes, limits: Limits | None = None) -> View:
    view = View(KeySpace(limits) if limits else KeySpace())
    view.keyspace.apply([("SET", key, b"value of " + key) for key in keys])
    return view


def begin(view: View, *args: bytes) -> Generator[None, None, Reply]:
    command = resolve(list(args))
    assert command.whole
    assert command.evaluate is not None
    long_read = command.evaluate(view, list(args))
    assert isinstance(long_read, Generator)
    return long_read


def run(view: View, *args: bytes) -> Reply:
    return drain(begin(view, *args))


def refusal(view: View, *args: bytes) -> str:
    with pytest.raises(CommandError) as error:
        run(view, *args)
    return error.value.text
