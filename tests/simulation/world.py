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
LOOK_STEPS = 64
LOOK_S_MAX = 20.0
"""Of CPU time for so many steps, which take some milliseconds."""

SLOW_DISK_TRANSFERS = "transfers for a slow disk"


class Violation(Exception):
    """Something happened that never may. The text begins with the name of the rule."""


def _on_no_end(number: int, frame: FrameType | None) -> None:
    raise Violation("S14 a turn does not end")


class World:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.now_ms = 1000.0
        self.events = 0
        """What nodes were told: the unit in which runs are counted."""
        self.order = 0
        """Counts on with everything that a client does: real-time order, also within one instant."""
        self.is_faulty = True
        self.clocks_ahead_ms = 0.0
        """The present error that all wall clocks share."""
        self.were_clocks_ahead = False
        self.forgot: int | None = None
        """The order of what clients do at which disks were set back to older copies."""
        self.trace: deque[str] = deque(maxlen=TRACE_LINES_MAX)
        self.counts: dict[str, int] = {}
        self.records: dict[tuple[int, int], Record] = {}
        """Every one that was ever on its way to a disk, by its last seq and checksum: two may have one checksum."""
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

    def run_until(self, end_ms: float, is_enough: Callable[[], bool] = lambda: False) -> None:
        """Let everything happen that is due until then, or until `is_enough`, asked now and then."""
        signal(SIGVTALRM, _on_no_end)
        try:
            self._run_until(end_ms, is_enough)
        finally:
            setitimer(ITIMER_VIRTUAL, 0)

    def _run_until(self, end_ms: float, is_enough: Callable[[], bool]) -> None:
        steps = 0
        while self._heap and self._heap[0][0] <= end_ms:
            if steps % LOOK_STEPS == 0:
                if is_enough():
                    return
                setitimer(ITIMER_VIRTUAL, LOOK_S_MAX)
            at_ms, _, what, arguments = heappop(self._heap)
            self.now_ms = max(self.now_ms, at_ms)
            what(*arguments)
            steps += 1
        self.now_ms = max(self.now_ms, end_ms)

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def say(self, text: str) -> None:
        self.trace.append(f"{self.now_ms:10.1f} {text}")

    def tick(self) -> int:
        self.order += 1
        return self.order
