"""Formats the counts, lists and times in the tools' messages."""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def count(number: int, one: str, many: str = "") -> str:
    """Format a number with its noun, such as "1 entry" or "2,000 entries"."""
    return f"{number:,} {one if number == 1 else many or one + 's'}"


def named(things: list[str], separator: str = ", ") -> str:
    """Join the first 10 items and say how many more there are."""
    more = [f"and {len(things) - 10} more"] if len(things) > 10 else []
    return separator.join(things[:10] + more)


def moment(time_ms: int) -> str:
    """Format a time as UTC with milliseconds, or as a plain number if it is out of range."""
    try:
        time = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:
        return str(time_ms)
    return f"{time:%Y-%m-%dT%H:%M:%S}.{time.microsecond // 1000:03}Z"


def user_names(names: Collection[bytes], most: int = 50) -> str:
    more = f" and {len(names) - most:,} more" if len(names) > most else ""
    return b", ".join(sorted(names)[:most]).decode(errors="backslashreplace") + more
