"""Starts child processes that are killed when this process exits in any way, or executes another program.

A child cannot watch for this itself, because it may be paused. To cover exec, each child has a lifeline: a pipe of
which this process holds the other end. The lifeline alone would not suffice, because a fork that bypasses Python keeps
it open.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Any

from kvnode import portability

_LAUNCHER = f"""
import _signal as signal, os, sys
parent, lifeline = map(int, sys.argv[1:3])
{portability.DIE_WITH_PARENT}
os.set_blocking(lifeline, False)
for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM):  # Python ignores the first two.
    signal.signal(number, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_SETMASK, ())
try:
    os.read(lifeline, 1)  # This returns if the other end is already closed.
except BlockingIOError:
    if os.getppid() == parent:  # Otherwise the parent has already exited.
        try:
            os.execvp(sys.argv[3], sys.argv[3:])
        except OSError as error:
            print("kvnode: cannot run", sys.argv[3] + ":", error.strerror, file=sys.stderr)
            sys.exit(126)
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
        process = portability.start_child(arguments, pass_fds=(theirs, *pass_fds), **options)
        on_failure.pop_all()
        _lifelines[process] = writable
    return process


def close_lifelines(*, is_fork: bool = False) -> None:
    """Close those of the children that have exited. A forked process closes all its copies."""
    for process in list(_lifelines):
        if is_fork or process.returncode is not None:
            with suppress(KeyError):  # Another thread was faster.
                os.close(_lifelines.pop(process))


if not portability.why_unsupported():  # Elsewhere, this module must load so that `local_cluster` can refuse to run.
    import fcntl

    os.register_at_fork(after_in_child=lambda: close_lifelines(is_fork=True))


def is_stopped(pid: int) -> bool:
    """Whether no thread of the process can run. SIGSTOP takes effect only when each thread is scheduled."""
    return portability.thread_states(pid) <= set("TtZX")


def has_exited(pid: int) -> bool:
    return portability.thread_states(pid) <= set("ZX")


def wait_until(condition: Callable[[int], bool], *pids: int) -> None:
    """Wait until `condition` holds for all these processes, but at most SIGNAL_SECONDS_MAX."""
    deadline = time.monotonic() + SIGNAL_SECONDS_MAX
    while not all(map(condition, pids)) and time.monotonic() < deadline:
        time.sleep(0.002)
