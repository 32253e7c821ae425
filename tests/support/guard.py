"""Fails a deterministic test if it does something whose result can depend on the machine's speed."""

import asyncio
import os
import socket
import subprocess
import threading
import time
from contextlib import contextmanager
from functools import wraps

import pytest
import uvloop

from tests.support.cluster import harness

FORBIDDEN = (
    (time, "sleep"),
    (harness, "eventually"),  # On an idle machine, it may return without sleeping.
    (os, "fork"),
    (subprocess.Popen, "__init__"),
    (threading.Thread, "start"),
    (socket.socket, "bind"),
    (socket.socket, "connect"),
    (socket.socket, "connect_ex"),
    (asyncio.BaseEventLoop, "call_at"),
    (uvloop, "run"),
    (uvloop, "new_event_loop"),
)

_called = set()


def install():
    """Wrap the functions once, before the test modules import them by name."""
    for owner, name in FORBIDDEN:
        setattr(owner, name, _recorded(getattr(owner, name), f"{owner.__name__}.{name}"))


def _recorded(function, name):
    @wraps(function)
    def recorded(*args, **kwargs):
        only_releases_gil = name == "time.sleep" and args == (0,)
        # A thread that an earlier test has left behind is not the fault of this test.
        if threading.current_thread() is threading.main_thread() and not only_releases_gil:
            _called.add(name)
        return function(*args, **kwargs)

    return recorded


@contextmanager
def guarded():
    """Fail at the end of the block. Failing inside the call would leak a socket, and fail a later test too."""
    _called.clear()
    yield
    if _called:
        names = ", ".join(sorted(_called))
        message = f"A deterministic test must not call {names}. Use virtual time, or add @pytest.mark.system."
        pytest.fail(message, pytrace=False)
