"""Tests which errors make a node exit, how they are logged, and which errors close only one connection."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.log.errors import DiskError
from kvnode.runtime import exit_codes
from kvnode.runtime.exit_codes import log_fatal_error
from kvnode.runtime.loop import Runtime


class Log:
    def __init__(self) -> None:
        self.lines: list[tuple[str, str]] = []

    def _record(self, event: str, *, reason: str) -> None:
        self.lines.append((event, reason))

    error = warning = debug = _record


def caused_by(number: int) -> DiskError:
    error = DiskError("Could not append to the log.")
    error.__cause__ = OSError(number, os.strerror(number))
    return error


@pytest.mark.parametrize(
    ("error", "code", "event", "words"),
    [
        (MemoryError(), 1, "this node has stopped itself", "Out of memory"),
        (RuntimeError("can't start new thread"), 1, "this node has stopped itself", "ulimit -u"),
        (OSError(errno.EMFILE, "Too many open files"), 1, "this node has stopped itself", "ulimit -n"),
        (caused_by(errno.EMFILE), 3, "this node has stopped itself", "Could not append to the log. The process"),
        (caused_by(errno.ENFILE), 3, "this node has stopped itself", "fs.file-max"),
        (caused_by(errno.EIO), 3, "this node has stopped itself", "Could not append to the log."),
        (KeyError("x"), 1, "this node has stopped itself: a defect in kvnode", "KeyError('x')"),
        (RuntimeError("x"), 1, "this node has stopped itself: a defect in kvnode", "RuntimeError('x')"),
    ],
)
def test_only_unexpected_errors_are_logged_as_bugs(
    error: BaseException, code: int, event: str, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    traces: list[BaseException] = []
    monkeypatch.setattr(exit_codes, "log_traceback", traces.append)
    log = Log()
    assert log_fatal_error(log, error) == code
    assert [line[0] for line in log.lines] == [event]
    assert words in log.lines[0][1]
    assert traces == ([error] if "defect" in event else [])


class Transport:
    is_aborted = False

    def abort(self) -> None:
        self.is_aborted = True


def fatal_error_after(action: Callable[[asyncio.AbstractEventLoop, Runtime], Any]) -> BaseException | None:
    """Call the function in a runtime's event loop. Return the error that stops the node, if there is one."""

    async def run() -> BaseException | None:
        loop = asyncio.get_running_loop()
        runtime = Runtime(Config("A", Path("data"), ()), Access(), loop, Log())
        loop.set_exception_handler(lambda _, context: runtime.on_loop_error(context))
        action(loop, runtime)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        return runtime.stopped.exception() if runtime.stopped.done() else None

    return asyncio.run(run())


@pytest.mark.parametrize("error", [socket.gaierror(socket.EAI_AGAIN, "Temporary failure"), UnicodeError("no name")])
def test_failure_of_an_abandoned_future_is_not_fatal(error: Exception) -> None:
    """For example, a DNS lookup may fail after its connection attempt has timed out."""
    assert fatal_error_after(lambda loop, _: loop.create_future().set_exception(error)) is None


def test_exception_in_a_callback_is_fatal() -> None:
    error = OSError("a defect")

    def fail() -> None:
        raise error

    assert fatal_error_after(lambda loop, _: loop.call_soon(fail)) is error


def test_transport_error_closes_only_its_connection() -> None:
    transport = Transport()
    context = {"message": "Fatal error on transport", "transport": transport, "protocol": None}
    assert fatal_error_after(lambda _, runtime: runtime.on_loop_error({**context, "exception": MemoryError()})) is None
    assert transport.is_aborted
    bug = KeyError("a defect")
    assert fatal_error_after(lambda _, runtime: runtime.on_loop_error({**context, "exception": bug})) is bug
