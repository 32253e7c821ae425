"""Ending a node whose event loop does not come back from one turn: a defect that computes for ever.

Such a turn may be compiled code, which neither gives up the interpreter's lock nor runs Python's signal handlers, so no
thread could notice. The kernel does: a timer on the processor time of the loop's thread, which the loop winds up again
every second. What other threads compute does not count, nor does time in which the process is stopped or the machine
asleep. When the timer runs out, its signal interrupts that very thread, which holds the lock if anybody does, so the
handler can be Python. It never returns to what it has interrupted.

The stack is told twice: Python's frames, and those of C, where compiled functions have their names
(`CPyDef_leading___Leading___run`). glibc has to tell the latter; elsewhere the first must do.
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

from kvnode.runtime.exit_codes import EXIT_FAILED
from kvnode.runtime.operator_log import close_log

TURN_S_MAX: Final = 10
"""Of processor time. Usual are some hundredths, even of a long turn: the rest is for slow machines."""
REPORT_S_MAX: Final = 5
"""Whatever holds up the last words (a lock, a full pipe): then the kernel ends the process."""
FRAMES_MAX: Final = 100

_CLOCK_THREAD_CPUTIME_ID: Final = 3
_SIGEV_THREAD_ID: Final = 4


class Watchdog:
    """Of the thread that makes it. Where there are no such timers it does nothing.

    `takes_turns`: what the loop does before an incarnation begins is no turn, and grows with the log."""

    def __init__(self, logger: Any, takes_turns: Callable[[], bool]) -> None:
        self._logger = logger
        self._takes_turns = takes_turns
        self._timer = ctypes.c_void_p()
        self._is_set = False
        self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(self._end)  # kept, for the kernel does not

    def start(self) -> None:
        if sys.platform != "linux":
            return
        self._libc = ctypes.CDLL(None)
        self._timers = self._libc
        with suppress(OSError):
            self._timers = ctypes.CDLL("librt.so.1")  # where glibc had them before 2.34
        number = signal.SIGRTMIN  # nobody else's: profilers have SIGPROF
        event = struct.pack("Piii64x", 0, number, _SIGEV_THREAD_ID, threading.get_native_id())  # struct sigevent
        if self._timers.timer_create(_CLOCK_THREAD_CPUTIME_ID, event, ctypes.byref(self._timer)) == 0:
            if hasattr(self._libc, "backtrace"):
                self._libc.backtrace((ctypes.c_void_p * 1)(), 1)  # the first call loads a library, and so needs memory
            self._libc.signal(number, self._handler)
            self._is_set = True
            self.wind_up()

    def wind_up(self) -> None:
        """Every second, and before the first turn of an incarnation."""
        if self._is_set:
            first_s = TURN_S_MAX if self._takes_turns() else 0  # 0: never
            # struct itimerspec: after so long, then every second, should the report itself have failed
            self._timers.timer_settime(self._timer, 0, struct.pack("llll", 1, 0, first_s, 0), None)

    def _end(self, _: int) -> None:
        signal.alarm(REPORT_S_MAX)
        self._logger.error(
            "this node has stopped itself: a defect in kvnode",
            reason=f"one turn took more than {TURN_S_MAX} s of processor time; what it was doing follows",
        )
        close_log()
        faulthandler.dump_traceback()
        if hasattr(self._libc, "backtrace"):
            frames = (ctypes.c_void_p * FRAMES_MAX)()
            self._libc.backtrace_symbols_fd(frames, self._libc.backtrace(frames, FRAMES_MAX), sys.stderr.fileno())
        os._exit(EXIT_FAILED)
