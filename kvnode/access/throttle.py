"""Slows down password guessing."""

from __future__ import annotations

from typing import Final

BURST: Final = 10
INTERVAL_MS: Final = 100.0
"""After BURST failed attempts, a source may make one attempt per interval."""
SOURCES_MAX: Final = 10_000

Source = tuple[str, bytes]
"""A client's host and the user that it names. One application with an old password then does not slow down the others
behind the same proxy."""


class Throttle:
    def __init__(self) -> None:
        self._clear_ms: dict[Source, float] = {}  # when each source's failures are paid off, last failure last
        self.last_source: Source = ("", b"")

    def allows(self, source: Source, now_ms: float) -> bool:
        """Safety: The caller asks before it looks at the password, or a prompt reply would reveal a correct one."""
        return self._clear_ms.get(source, now_ms) - now_ms <= (BURST - 1) * INTERVAL_MS

    def add_failure(self, source: Source, now_ms: float) -> None:
        self.last_source = source
        self._clear_ms[source] = max(self._clear_ms.pop(source, now_ms), now_ms) + INTERVAL_MS
        if len(self._clear_ms) > SOURCES_MAX:
            del self._clear_ms[next(iter(self._clear_ms))]
