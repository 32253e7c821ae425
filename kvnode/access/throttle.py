"""Slows down password guessing."""

from __future__ import annotations

from typing import Any, Final

BURST: Final = 10
INTERVAL_MS: Final = 100.0
"""After BURST wrong passwords, a source may try one new password per interval."""
ENTRIES_MAX: Final = 10_000

Source = tuple[str, bytes]
"""A client's host and the user that it names."""


class Throttle:
    """Limits the rate of wrong passwords.

    Repeating a wrong password is no guess. Clients with an old password thus do not slow down their neighbors."""

    def __init__(self) -> None:
        self.last_source: Source = ("", b"")
        self._clear_ms: dict[Source, float] = {}  # when each source's failures are paid off
        self._tried: dict[tuple[Source, str], None] = {}

    def allows(self, source: Source, password_hash: str, now_ms: float) -> bool:
        """Safety: The caller asks before it checks the password, or a prompt reply would reveal a correct one."""
        is_repeated = (source, password_hash) in self._tried
        return is_repeated or self._clear_ms.get(source, now_ms) - now_ms <= (BURST - 1) * INTERVAL_MS

    def add_failure(self, source: Source, password_hash: str, now_ms: float) -> None:
        self.last_source = source
        if (source, password_hash) not in self._tried:
            _remember(self._tried, (source, password_hash), None)
            _remember(self._clear_ms, source, max(self._clear_ms.pop(source, now_ms), now_ms) + INTERVAL_MS)


def _remember(table: dict[Any, Any], key: object, value: object) -> None:
    table[key] = value
    if len(table) > ENTRIES_MAX:
        del table[next(iter(table))]
