"""Finds the subscribed patterns that match a channel."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.store.glob import matcher

CACHED_CHANNELS_MAX: Final = 4_096
PATTERNS_PER_PULSE: Final = 64


class Patterns:
    """A set of patterns. `pulse` keeps heartbeats going while many of them are compiled or matched."""

    def __init__(self, pulse: Callable[[], None]) -> None:
        self._pulse = pulse
        self._matchers: dict[bytes, Callable[[bytes], object] | None] = {}  # compiled on first use
        self._cache: dict[bytes, list[bytes]] = {}

    def add(self, pattern: bytes) -> None:
        self._matchers[pattern] = None
        self._cache.clear()

    def remove(self, pattern: bytes) -> None:
        del self._matchers[pattern]
        self._cache.clear()

    def matching(self, channel: bytes) -> list[bytes]:
        """Return the patterns that match, oldest first. The caller must not change the list."""
        found = self._cache.get(channel)
        if found is not None:
            return found
        found = []
        for number, (pattern, matches) in enumerate(self._matchers.items(), 1):
            if matches is None:
                matches = self._matchers[pattern] = matcher(pattern)
            if matches(channel):
                found.append(pattern)
            if not number % PATTERNS_PER_PULSE:
                self._pulse()
        if len(self._cache) >= CACHED_CHANNELS_MAX:
            self._cache.clear()
        self._cache[channel] = found
        return found
