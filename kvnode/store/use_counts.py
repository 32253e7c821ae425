"""Counts how often keys are used, so that eviction keeps the popular ones.

A key shares its counter with the few others that have the same hash. The counters are hints, so nothing logs or undoes
them. The hash is a CRC because Python's own differs between processes, which would make simulations unrepeatable.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

USES_MAX: Final = 3
COUNTERS_PER_KEY: Final = 4
COUNTERS_MIN: Final = 2**16
GROWTH_MAX: Final = 2**22
"""Adding this many counters takes a few milliseconds."""


class UseCounts:
    def __init__(self) -> None:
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
        count = self._counts[at]
        if count < (USES_MAX if is_hit else 1):
            self._counts[at] = count + 1

    def take(self, key: bytes) -> int:
        """Return a key's count, and lower it by one."""
        at = crc32(key) & self._mask
        count = self._counts[at]
        if count:
            self._counts[at] = count - 1
        return count
