"""Counts how often keys are used, so that eviction keeps the popular ones.

A key shares its counter with the few others that have the same hash. The counters are hints, so nothing logs or undoes
them. The hash is a CRC because Python's own differs between processes, which would make simulations unrepeatable.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

READ_USES_MIN: Final = 2
"""A key that is read outlasts one that is only written at the same time."""
USES_MAX: Final = 3
LFU_USES_MAX: Final = 15
COUNTERS_PER_KEY: Final = 4
COUNTERS_MIN: Final = 2**16
GROWTH_MAX: Final = 2**22
"""Adding this many counters takes a few milliseconds."""


class UseCounts:
    """A counter holds twice the count, plus the lowest bit of the last lap that lowered it."""

    def __init__(self) -> None:
        self.uses_max = USES_MAX
        self._lap = 0
        self._counts = bytearray(COUNTERS_MIN)
        self._mask = COUNTERS_MIN - 1

    def fit(self, keys: int) -> None:
        """Grow by one step for this number of keys. The table doubles by copying, so each key keeps its count."""
        left = GROWTH_MAX
        while left and (size := self._mask + 1) < COUNTERS_PER_KEY * keys:
            copied = len(self._counts) - size
            count = min(left, size - copied)
            self._counts.extend(self._counts[copied : copied + count])
            left -= count
            if copied + count == size:
                self._mask = 2 * size - 1

    def note(self, key: bytes, is_hit: bool) -> None:
        """A key that is written, or may be about to be, gets one use, so that it outlasts a lap of the hand."""
        at = crc32(key) & self._mask
        value = self._counts[at]
        if value < 2:
            self._counts[at] = value + 2 * (READ_USES_MIN if is_hit else 1)
        elif is_hit and value < 2 * self.uses_max:
            self._counts[at] = value + 2

    def start_lap(self) -> None:
        self._lap ^= 1

    def take(self, key: bytes) -> int:
        """Return a key's count, and lower it by one. A shared counter is lowered only once in a lap."""
        at = crc32(key) & self._mask
        value = self._counts[at]
        if value >= 2 and value & 1 != self._lap:
            self._counts[at] = (value - 2) ^ 1
        return value >> 1

    def rank_of(self, key: bytes) -> int:
        """Keys with a lower rank would be evicted sooner. Of equal counts, one that this lap has lowered is higher."""
        return self._counts[crc32(key) & self._mask] ^ self._lap ^ 1
