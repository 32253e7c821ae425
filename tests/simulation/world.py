"""Virtual time and the event queue of one simulation run.

Each purpose has its own random generator, derived from the seed. Removing a fault therefore does not change the
network's random numbers, which allows a fault list to be shrunk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from signal import ITIMER_VIRTUAL, SIGVTALRM, setitimer, signal
from types import FrameType
from typing import Any

from kvnode.log.record import Record
from tests.simulation.options import Options

TRACE_LINES_MAX = 5000
POLL_STEPS = 64
POLL_CPU_S_MAX = 20.0
"""The CPU time limit for POLL_STEPS steps, which normally take milliseconds."""

SLOW_DISK_TRANSFERS = "transfers for a slow disk"


class Violation(Exception):
    """An invariant was violated. The message starts with its name."""


def _on_hang(number: int, frame: FrameType | None) -> None:
    raise Violation("S14 a turn does not end")


class World:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.now_ms = 1000.0
        self.events = 0
        """The number of events that nodes have processed, which measures the size of a run."""
        self.order = 0
        """A counter that orders all client actions in real time, even within one instant."""
        self.is_faulty = True
        self.clocks_ahead_ms = 0.0
        """The present error that all wall clocks share."""
        self.were_clocks_ahead = False
        self.was_a_clock_behind = False
        self.suspended_ms = 0.0
        """The total time for which leaders were suspended."""
        self.rolled_back_at: int | None = None
        """The `order` at which disks were rolled back to older copies, if they were."""
        self.trace: deque[str] = deque(maxlen=TRACE_LINES_MAX)
        self.counts: dict[str, int] = {}
        self.records: dict[tuple[int, int], Record] = {}
        """Every record ever submitted to a disk, by (last seq, checksum). The checksum alone can collide."""
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._number = 0
        self._randoms: dict[str, Random] = {}

    def random(self, purpose: str) -> Random:
        if purpose not in self._randoms:
            self._randoms[purpose] = Random(f"{purpose} {self.options.seed}")
        return self._randoms[purpose]

    def at(self, at_ms: float, what: Callable[..., None], *arguments: Any) -> None:
        self._number += 1
        heappush(self._heap, (at_ms, self._number, what, arguments))

    def after(self, wait_ms: float, what: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now_ms + wait_ms, what, *arguments)

    def run_until(self, end_ms: float, is_done: Callable[[], bool] = lambda: False) -> None:
        """Run the events that are due until `end_ms`. Stop early if `is_done`, which is polled, returns true."""
        signal(SIGVTALRM, _on_hang)
        try:
            self._run_until(end_ms, is_done)
        finally:
            setitimer(ITIMER_VIRTUAL, 0)

    def _run_until(self, end_ms: float, is_done: Callable[[], bool]) -> None:
        steps = 0
        while self._heap and self._heap[0][0] <= end_ms:
            if steps % POLL_STEPS == 0:
                if is_done():
                    return
                setitimer(ITIMER_VIRTUAL, POLL_CPU_S_MAX)
            at_ms, _, what, arguments = heappop(self._heap)
            self.now_ms = max(self.now_ms, at_ms)
            what(*arguments)
            steps += 1
        self.now_ms = max(self.now_ms, end_ms)

    def count(self, what: str, number: int = 1) -> None:
        self.counts[what] = self.counts.get(what, 0) + number

    def log(self, text: str) -> None:
        self.trace.append(f"{self.now_ms:10.1f} {text}")

    def tick(self) -> int:
        self.order += 1
        return self.order
