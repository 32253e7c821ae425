"""The node's exit codes, and the final server log line that gives the cause of a fatal error and what to do."""

from __future__ import annotations

import errno
from typing import Any, Final

from kvnode import log_events
from kvnode.invariant import InvariantError
from kvnode.log.errors import DiskError, LogError
from kvnode.node.cluster.split_guard import SecondCluster
from kvnode.node.peers.links import Removed
from kvnode.node.repair.repair_mode import EntriesLost
from kvnode.runtime.server_log import log_traceback

EXIT_STOPPED: Final = 0
EXIT_FAILED: Final = 1
"""A bug, such as a violated invariant, or a resource limit. Codes 2 and 5 are startup errors; see StartError."""
EXIT_WRONG_DIRECTORY: Final = 2
"""The code of a wrong directory at startup, which service managers do not retry."""
EXIT_DISK_FAILED: Final = 3
EXIT_ENTRIES_LOST: Final = 4
EXIT_REMOVED: Final = 6

_MEMORY: Final = (
    "Out of memory. Raise the memory limit (ulimit -v, MemoryMax= in the systemd unit, or the container's limit) or "
    "store less data, then restart the node."
)
_THREADS: Final = (
    "Cannot start a thread. Raise the thread limit (ulimit -u, TasksMax= in the systemd unit, or the container's pids "
    "limit) or free some memory, then restart the node."
)
_LIMITS: Final = {
    errno.EMFILE: (
        "The process has too many open files. Raise the limit (ulimit -n, or LimitNOFILE= in the systemd unit), then "
        "restart the node."
    ),
    errno.ENFILE: (
        "The system has too many open files. Raise fs.file-max or stop the process that holds them, then restart the "
        "node."
    ),
    errno.ENOMEM: _MEMORY,
}


def resource_limit_advice(error: BaseException | None) -> str:
    """Return the cause and remedy if `error` was caused by a resource limit, and "" otherwise."""
    while error is not None:
        if isinstance(error, MemoryError):
            return _MEMORY
        if isinstance(error, RuntimeError) and "start new thread" in str(error):  # There is no specific class.
            return _THREADS
        if isinstance(error, OSError) and error.errno in _LIMITS:
            return _LIMITS[error.errno]
        error = error.__cause__
    return ""


def log_fatal_error(logger: Any, error: BaseException) -> int:
    """Log the fatal error, and return the exit code for it."""
    if isinstance(error, Removed):
        logger.warning(log_events.REMOVED, reason=str(error))
        return EXIT_REMOVED
    if isinstance(error, SecondCluster):
        logger.error(log_events.FATAL_ERROR, reason=str(error))
        return EXIT_WRONG_DIRECTORY
    advice = resource_limit_advice(error)
    is_known = isinstance(error, (LogError, InvariantError, EntriesLost))
    if advice or is_known:
        reason = f"{error} {advice}" if advice and is_known else advice or str(error)
        if isinstance(error, InvariantError) and not advice:
            reason = f"Invariant violated: {error}. Save a copy of the data directory, restart, and report this bug."
        logger.error(log_events.FATAL_ERROR, reason=reason)
    else:
        reason = f"Unexpected {error!r}. Restart the node, and report this bug with the traceback below."
        logger.error(log_events.FATAL_BUG, reason=reason)
        log_traceback(error)
    if isinstance(error, EntriesLost):
        return EXIT_ENTRIES_LOST
    return EXIT_DISK_FAILED if isinstance(error, DiskError) else EXIT_FAILED
