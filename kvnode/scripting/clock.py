"""The clock that limits how long a script runs."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

ELAPSED_MS_MIN: Final = 2_000
ELAPSED_FACTOR: Final = 2.5


def elapsed_limit_ms(cpu_limit_ms: float) -> float:
    """Return the elapsed time after which a script is aborted even if it has CPU time left."""
    return max(ELAPSED_MS_MIN, ELAPSED_FACTOR * cpu_limit_ms)


class ScriptClock:
    """Measures CPU time, so that a busy machine does not abort a script that fits its limit on an idle one.

    Elapsed time is capped as well, because every other client waits for the script. `cpu_time` and `stopwatch` return
    seconds. Each reading calls `pulse`, which keeps the node's heartbeats going while the event loop is blocked.
    """

    def __init__(
        self,
        cpu_time: Callable[[], float],
        stopwatch: Callable[[], float] = float,
        pulse: Callable[[], None] = lambda: None,
    ) -> None:
        self._cpu_time = cpu_time
        self._stopwatch = stopwatch
        self._pulse = pulse
        self._elapsed_deadline = math.inf

    def start(self, limit_ms: float) -> float:
        """Start timing a piece of work. Return its deadline, to be compared with `now`."""
        self._elapsed_deadline = self._stopwatch() + elapsed_limit_ms(limit_ms) / 1000
        return self._cpu_time() + limit_ms / 1000

    def now(self) -> float:
        """Return the CPU time, or infinity once the work has exceeded its cap on elapsed time."""
        self._pulse()
        return math.inf if self._stopwatch() > self._elapsed_deadline else self._cpu_time()
