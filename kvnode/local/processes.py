"""Starts child processes that the kernel kills when this process exits in any way, or executes another program.

A child cannot watch for this itself, because it may be paused. PR_SET_PDEATHSIG covers an exit. For exec, each child
has a lifeline: a pipe that makes the kernel send it SIGKILL when this process's end is closed. The lifeline alone would
not suffice, because a fork that bypasses Python keeps it open.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any

_LAUNCHER = """
import _signal as signal, ctypes, fcntl, os, sys
PR_SET_PDEATHSIG = 1
if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
    sys.exit("this system does not allow prctl(PR_SET_PDEATHSIG)")
parent, lifeline = map(int, sys.argv[1:3])
fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM):  # Python ignores the first two.
    signal.signal(number, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_SETMASK, ())
try:
    os.read(lifeline, 1)  # This returns if the other end is already closed.
except BlockingIOError:
    if os.getppid() == parent:  # Otherwise the parent has already exited.
        os.execvp(sys.argv[3], sys.argv[3:])
"""
"""Runs in the child, and then becomes the command. Popen's `preexec_fn` can deadlock in a program with threads."""

SIGNAL_SECONDS_MAX = 10.0
"""How long to wait for a process to stop or exit. Only a stalled disk should make it take that long."""

_lifelines: dict[subprocess.Popen[bytes], int] = {}
"""This process's end of each child's lifeline."""


def spawn(command: Sequence[str], pass_fds: Iterable[int] = (), **options: Any) -> subprocess.Popen[bytes]:
    """Start a child that cannot outlive this process. `options` are those of Popen."""
    close_lifelines()
    readable, writable = os.pipe()
    with ExitStack() as on_failure, ExitStack() as always:
        on_failure.callback(os.close, writable)
        always.callback(os.close, readable)
        theirs = fcntl.fcntl(readable, fcntl.F_DUPFD_CLOEXEC, 3)  # The child's standard streams replace lower ones.
        always.callback(os.close, theirs)
        arguments = [sys.executable, "-P", "-S", "-c", _LAUNCHER, str(os.getpid()), str(theirs), *command]
        process = _start(arguments, pass_fds=(theirs, *pass_fds), **options)
        on_failure.pop_all()
        _lifelines[process] = writable
    return process


def close_lifelines(*, is_fork: bool = False) -> None:
    """Close those of the children that have exited. A forked process closes all its copies."""
    for process in list(_lifelines):
        if is_fork or process.returncode is not None:
            with suppress(KeyError):  # Another thread was faster.
                os.close(_lifelines.pop(process))


if sys.platform == "linux":  # Elsewhere, this module must load so that `local_cluster` can refuse to run.
    import fcntl

    os.register_at_fork(after_in_child=lambda: close_lifelines(is_fork=True))


def _start(arguments: list[str], **options: Any) -> subprocess.Popen[bytes]:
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
