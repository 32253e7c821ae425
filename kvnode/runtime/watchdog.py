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
import struct
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvnode import log_events
from kvnode.runtime.exit_codes import EXIT_FAILED
from kvnode.runtime.server_log import close_log

TURN_S_MAX: Final = 10
"""CPU time limit for one turn. Even long turns normally take under 0.1 s; the margin is for slow machines."""
REPORT_S_MAX: Final = 5
"""If printing the report blocks this long, for example on a lock or a full pipe, SIGALRM kills the process."""
FRAMES_MAX: Final = 100

_CLOCK_THREAD_CPUTIME_ID: Final = 3
_SIGEV_THREAD_ID: Final = 4


class Watchdog:
    """Watches the thread that calls `start`. It does nothing on systems without per-thread CPU timers.

    The timer is armed only while `takes_turns` returns True. The work before an incarnation begins is exempt, because
    its duration grows with the size of the log.
    """

    def __init__(self, logger: Any, takes_turns: Callable[[], bool]) -> None:
        self._logger = logger
        self._takes_turns = takes_turns
        self._timer = ctypes.c_void_p()
        self._is_set = False
        self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(self._end)  # The reference keeps the callback alive.

    def start(self) -> None:
        if sys.platform != "linux":
            return
        self._libc = ctypes.CDLL(None)
        self._timers = self._libc
        with suppress(OSError):
            self._timers = ctypes.CDLL("librt.so.1")  # Before 2.34, glibc had the timer functions here.
        number = signal.SIGRTMIN  # SIGPROF is left to profilers.
        event = struct.pack("Piii64x", 0, number, _SIGEV_THREAD_ID, threading.get_native_id())  # struct sigevent
        if self._timers.timer_create(_CLOCK_THREAD_CPUTIME_ID, event, ctypes.byref(self._timer)) == 0:
            if hasattr(self._libc, "backtrace"):
                self._libc.backtrace((ctypes.c_void_p * 1)(), 1)  # Call it now: the first call loads a library.
            self._libc.signal(number, self._handler)
            self._is_set = True
            self.wind_up()

    def wind_up(self) -> None:
        """Reset the timer. Called every second, before an incarnation's first turn and while a script runs."""
        if self._is_set:
            first_s = TURN_S_MAX if self._takes_turns() else 0  # 0 disarms the timer.
            # struct itimerspec: fire after `first_s`, then every second in case the handler fails.
            self._timers.timer_settime(self._timer, 0, struct.pack("llll", 1, 0, first_s, 0), None)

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
