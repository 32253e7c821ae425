"""Fails a deterministic test as soon as it does something whose result can depend on the machine's speed."""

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

FORBIDDEN = (
    (time, "sleep"),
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

_guarded_thread = None


def install():
    """Wrap the functions once, before the test modules import them by name."""
    for owner, name in FORBIDDEN:
        setattr(owner, name, _checked(getattr(owner, name), f"{owner.__name__}.{name}"))


def _checked(function, name):
    @wraps(function)
    def checked(*args, **kwargs):
        __tracebackhide__ = True
        if _guarded_thread == threading.get_ident():
            pytest.fail(f"A deterministic test must not call {name}. Use virtual time, or add @pytest.mark.system.")
        return function(*args, **kwargs)

    return checked


@contextmanager
def guarded():
    global _guarded_thread
    _guarded_thread = threading.get_ident()
    try:
        yield
    finally:
        _guarded_thread = None
