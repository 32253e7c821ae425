"""Parses short decimal numbers. Once compiled, this takes far fewer instructions than `int` and its checks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

DIGITS_MAX: Final = 18
"""So many digits cannot overflow a machine word."""
ZERO: Final = 0x30


def short_number(text: bytes, start: int, stop: int) -> int:
    """Return the value of `text[start:stop]` if that is 1 to DIGITS_MAX digits, and otherwise -1."""
    if not 0 < stop - start <= DIGITS_MAX:
        return -1
    number: i64 = 0
    at: i64 = start
    end: i64 = stop
    while at < end:
        digit: i64 = text[at]
        digit -= ZERO
        if digit < 0 or digit > 9:
            return -1
        number = 10 * number + digit
        at += 1
    return number
