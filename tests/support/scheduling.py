"""Shares the CPU between tests that run in parallel.

Linux divides the CPU between sessions (autogroups) first, and a process's priority only counts within its session. A
node replays its log at a low priority, so it would starve in the same session as another test's busy processes.
"""

import os
from contextlib import suppress
from pathlib import Path


def start_session():
    if os.getsid(0) != os.getpid():
        os.setsid()
        pass_priority_to_session(os.getpid())


def pass_priority_to_session(pid):
    """A new session has the normal priority, even if it was started under `nice`."""
    if niceness := os.getpriority(os.PRIO_PROCESS, 0):
        with suppress(OSError):  # The kernel has no autogroups, or the process has exited.
            Path(f"/proc/{pid}/autogroup").write_text(str(niceness))
