"""Why a node ends: what the operator reads, and the exit code."""

from __future__ import annotations

import errno
from typing import Any, Final

from kvnode.invariant import InvariantError
from kvnode.log.errors import DiskError, LogError
from kvnode.node.repair.repair_mode import EntriesLost
from kvnode.runtime.operator_log import log_traceback

EXIT_STOPPED: Final = 0
EXIT_FAILED: Final = 1
"""A broken invariant, another defect, or the machine has no more to give. (2: it could not start, see kvnode/cli.)"""
EXIT_DISK_FAILED: Final = 3
EXIT_ENTRIES_LOST: Final = 4

_MEMORY: Final = (
    "there is no memory left: give this process more (ulimit -v, MemoryMax= of the systemd unit, the limit of the "
    "container), or keep less in it"
)
_THREADS: Final = (
    "no thread can be started: raise the limit (ulimit -u, TasksMax= of the systemd unit, the pids of the container), "
    "or free some memory"
)
_LIMITS: Final = {
    errno.EMFILE: "this process may not open more files: raise the limit (ulimit -n, LimitNOFILE= of the systemd unit)",
    errno.ENFILE: "this machine may not open more files: raise fs.file-max, or see who has so many open",
    errno.ENOMEM: _MEMORY,
}


def limit_of_machine(error: BaseException | None) -> str:
    """What to do where a limit of the machine is the error, or its cause; "" for any other."""
    while error is not None:
        if isinstance(error, MemoryError):
            return _MEMORY
        if isinstance(error, RuntimeError) and "start new thread" in str(error):  # Python has no class for it
            return _THREADS
        if isinstance(error, OSError) and error.errno in _LIMITS:
            return _LIMITS[error.errno]
        error = error.__cause__
    return ""


def tell_why(logger: Any, error: BaseException) -> int:
    """Tell why this node ends; the exit code."""
    advice = limit_of_machine(error)
    is_known = isinstance(error, (LogError, InvariantError, EntriesLost))
    if advice or is_known:
        reason = f"{error} What to do: {advice}" if advice and is_known else advice or str(error)
        logger.error("this node has stopped itself", reason=reason)
    else:
        logger.error("this node has stopped itself: a defect in kvnode", reason=repr(error))
        log_traceback(error)
    if isinstance(error, EntriesLost):
        return EXIT_ENTRIES_LOST
    return EXIT_DISK_FAILED if isinstance(error, DiskError) else EXIT_FAILED
