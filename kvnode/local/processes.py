"""Starts child processes that the kernel kills when this process exits, however it exits.

A child cannot do this by watching a pipe: it may be paused, and a forked copy of the parent would keep the pipe open.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any

_LAUNCHER = """
import _signal as signal, ctypes, os, sys
PR_SET_PDEATHSIG = 1
if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
    sys.exit("this system does not allow prctl(PR_SET_PDEATHSIG)")
for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(ignored_by_python, signal.SIG_DFL)
if os.getppid() == int(sys.argv[1]):  # Otherwise the parent has already exited.
    os.execvp(sys.argv[2], sys.argv[2:])
"""
"""Runs in the child, and then becomes the command. Popen's `preexec_fn` can deadlock in a program with threads."""

SIGNAL_SECONDS_MAX = 10.0
"""How long to wait for a process to stop or exit. Only a stalled disk should make it take that long."""


def spawn(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a child that cannot outlive this process. `options` are those of Popen."""
    arguments = [sys.executable, "-P", "-S", "-c", _LAUNCHER, str(os.getpid()), *command]
    if threading.get_native_id() == os.getpid():
        return subprocess.Popen(arguments, **options)
    results: SimpleQueue[subprocess.Popen[bytes] | Exception] = SimpleQueue()

    def start_and_stay() -> None:
        """The kernel kills a child when the thread that started it ends, and the caller's thread may end early."""
        try:
            process = subprocess.Popen(arguments, **options)
        except Exception as error:
            results.put(error)
            return
        results.put(process)
        with suppress(ChildProcessError):
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=start_and_stay, name="kvnode child process", daemon=True).start()
    result = results.get()
    if isinstance(result, Exception):
        raise result
    return result


def children(pid: int) -> list[int]:
    return [int(child) for text in _thread_files(pid, "children") for child in text.split()]


def is_stopped(pid: int) -> bool:
    """Whether no thread of the process can run. SIGSTOP takes effect only when each thread is scheduled."""
    return _thread_states(pid) <= set(b"TtZX")


def has_exited(pid: int) -> bool:
    return _thread_states(pid) <= set(b"ZX")


def wait_until(condition: Callable[[int], bool], *pids: int) -> None:
    """Wait until `condition` holds for all these processes, but at most SIGNAL_SECONDS_MAX."""
    deadline = time.monotonic() + SIGNAL_SECONDS_MAX
    while not all(map(condition, pids)) and time.monotonic() < deadline:
        time.sleep(0.002)


def _thread_states(pid: int) -> set[int]:
    return {text.rpartition(b") ")[2][0] for text in _thread_files(pid, "stat") if text}


def _thread_files(pid: int, name: str) -> list[bytes]:
    """Read a file in /proc for each thread that still exists."""
    texts = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                texts.append((thread / name).read_bytes())
    return texts
