"""A watchdog that exits the process when a bug keeps the event loop busy in one turn.

The stuck code may be compiled. Compiled code neither releases the GIL nor runs Python signal handlers, so a watchdog
thread would never get to run. The watchdog therefore uses a kernel timer on the CPU time of the event loop's thread,
which the loop resets every second. The timer does not advance while other threads run, the process is stopped or the
machine is suspended.

The timer's signal interrupts the event loop's thread itself. That thread either holds the GIL or can acquire it, so the
handler can be written in Python. The handler prints the Python stack and exits without returning to the interrupted
code. With glibc it also prints the C stack, which shows compiled functions under names that start with `CPyDef_`.
"""

from __future__ import annotations

import ctypes
import faulthandler
import os
import signal
import sys
from collections.abc import Callable
from typing import Any, Final

from kvnode import log_events, portability
from kvnode.runtime.exit_codes import EXIT_FAILED
from kvnode.runtime.server_log import close_log

TURN_S_MAX: Final = 10
"""CPU time limit for one turn. Even long turns normally take under 0.1 s; the margin is for slow machines."""
REPORT_S_MAX: Final = 5
"""If printing the report blocks this long, for example on a lock or a full pipe, SIGALRM kills the process."""
FRAMES_MAX: Final = 100


class Watchdog:
    """Watches the thread that calls `start`. It does nothing on systems without per-thread CPU timers.

    The timer is armed only while `takes_turns` returns True. The work before an incarnation begins is exempt, because
    its duration grows with the size of the log.
    """

    def __init__(self, logger: Any, takes_turns: Callable[[], bool]) -> None:
        self._logger = logger
        self._takes_turns = takes_turns
        self._libc = ctypes.CDLL(None)
        self._set_timer: Callable[[int], object] | None = None
        self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(self._end)  # The reference keeps the callback alive.

    def start(self) -> None:
        self._set_timer = portability.thread_cpu_timer(self._handler)
        if self._set_timer is not None:
            if hasattr(self._libc, "backtrace"):
                self._libc.backtrace((ctypes.c_void_p * 1)(), 1)  # Call it now: the first call loads a library.
            self.wind_up()

    def wind_up(self) -> None:
        """Reset the timer. Called every second, before an incarnation's first turn and while a script runs."""
        if self._set_timer is not None:
            self._set_timer(TURN_S_MAX if self._takes_turns() else 0)

    def _end(self, _: int) -> None:
        signal.alarm(REPORT_S_MAX)
        self._logger.error(
            log_events.FATAL_BUG,
            reason=f"One event-loop iteration used more than {TURN_S_MAX} s of CPU time. "
            "Restart the node, and report this bug with the stack traces below.",
        )
        close_log()
        faulthandler.dump_traceback()
        if hasattr(self._libc, "backtrace"):
            frames = (ctypes.c_void_p * FRAMES_MAX)()
            self._libc.backtrace_symbols_fd(frames, self._libc.backtrace(frames, FRAMES_MAX), sys.stderr.fileno())
        os._exit(EXIT_FAILED)
