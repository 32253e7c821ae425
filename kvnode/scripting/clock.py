"""The clock that limits how long a script runs."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

ELAPSED_MS_MIN: Final = 2_000
ELAPSED_FACTOR: Final = 2.5
READING_AGE_MAX_S: Final = 0.0002
LONG_S: Final = 0.05
POLL_INTERVAL_S: Final = 0.01


def elapsed_limit_ms(cpu_limit_ms: float) -> float:
    """Return the elapsed time after which a script is aborted even if it has CPU time left."""
    return max(ELAPSED_MS_MIN, ELAPSED_FACTOR * cpu_limit_ms)


class ScriptClock:
    """The clock that limits how long a script runs.

    It measures CPU time, so that a busy machine does not abort a script that fits its limit on an idle one.

    Elapsed time is capped as well, because every other client waits for the script. `cpu_time` and `stopwatch` return
    seconds. Reading the CPU time takes a system call, so a reading is reused for READING_AGE_MAX_S. `start` and each
    new reading call `pulse`, which keeps the node's heartbeats going while the event loop is blocked.

    Once the work has taken LONG_S, `now` calls `poll` at intervals, and passes on its exceptions. Polling does not
    count as CPU time and gets at most half of the elapsed time, so a crowd of clients cannot make a script fail.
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
        self._reading = self._started = 0.0
        self._read_at = -math.inf
        self.poll: Callable[[], None] = lambda: None
        self._poll_at = math.inf
        self._polling_s = 0.0  # the CPU time of all polls

    def start(self, limit_ms: float) -> float:
        """Start timing a piece of work. Return its deadline, to be compared with `now`."""
        elapsed = self._stopwatch()
        self._elapsed_deadline = elapsed + elapsed_limit_ms(limit_ms) / 1000
        self._poll_at = elapsed + LONG_S
        self._refresh(elapsed)
        self._started = self._reading
        self._pulse()
        return self._reading + limit_ms / 1000

    def take_used(self) -> float:
        """Return the CPU time between `start` and the latest reading. A second call returns 0."""
        used, self._started = self._reading - self._started, self._reading
        return used

    def now(self) -> float:
        """Return the CPU time, or infinity once the work has exceeded its cap on elapsed time."""
        elapsed = self._stopwatch()
        if self._refresh(elapsed):
            self._pulse()
            if elapsed >= self._poll_at:
                self._poll(elapsed)
        return math.inf if elapsed > self._elapsed_deadline else self._reading

    def _poll(self, began: float) -> None:
        self._poll_at = math.inf  # There is no further poll after one that raises.
        self.poll()
        self._polling_s = self._cpu_time() - self._reading
        ended = self._stopwatch()
        self._poll_at = ended + max(POLL_INTERVAL_S, ended - began)

    def _refresh(self, elapsed: float) -> bool:
        """Read the CPU time unless the last reading is recent. A stopwatch that stands still cannot show that it is."""
        if 0.0 < elapsed - self._read_at < READING_AGE_MAX_S:
            return False
        self._reading, self._read_at = self._cpu_time() - self._polling_s, elapsed
        return True
