"""A latency histogram with fixed buckets, for fsyncs and commits."""

from __future__ import annotations

from typing import Final

BOUNDS_US: Final[tuple[int, ...]] = tuple(step * 10**power for power in range(1, 7) for step in (10, 25, 50))[:-2]
"""The inclusive upper bounds of the buckets, from 100 microseconds to 10 seconds. One more bucket has no bound."""


class Latencies:
    """A histogram of durations. `buckets` holds the number of durations in each bucket and their sum in microseconds.

    A single assignment updates both, so a copy of the list is consistent even if another thread is adding to it."""

    def __init__(self) -> None:
        self.buckets: list[tuple[int, int]] = [(0, 0)] * (len(BOUNDS_US) + 1)

    def add(self, took_us: int) -> None:
        at = 0
        for bound_us in BOUNDS_US:
            if took_us <= bound_us:
                break
            at += 1
        count, total_us = self.buckets[at]
        self.buckets[at] = (count + 1, total_us + took_us)

    @property
    def count(self) -> int:
        return sum(count for count, _ in self.buckets)

    @property
    def total_us(self) -> int:
        return sum(total_us for _, total_us in self.buckets)
