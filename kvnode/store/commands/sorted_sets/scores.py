"""Parses and formats the scores of sorted sets, which are C doubles in Redis."""

from __future__ import annotations

import re
from math import inf, isinf
from typing import Final

from kvnode.reply import CommandError, Resp3Value
from kvnode.store.execution.floats import FLOAT_BYTES_MAX, NOT_A_FLOAT

EXACT_DIGITS_MAX: Final = 15
INVALID_BOUND: Final = "ERR min or max is not a float"

_NUMBER: Final = re.compile(
    rb"[+-]?(?:([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]+)?"
    rb"|0x([0-9a-f]+(?:\.[0-9a-f]*)?|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?"
    rb"|inf(?:inity)?)",
    re.IGNORECASE,
)
"""What C's strtod accepts, except NaN. The groups are the digits of a decimal and of a hexadecimal number."""


def parse_score(data: bytes, error: str = NOT_A_FLOAT, allows_overflow: bool = False) -> float:
    """Parse a number or an infinity. Unless overflow is allowed, a number must not round to infinity or to zero."""
    if len(data) <= EXACT_DIGITS_MAX and data.isdigit():
        return float(data)
    match = _NUMBER.fullmatch(data) if len(data) <= FLOAT_BYTES_MAX else None
    if match is None:
        raise CommandError(error)
    score = float(data) if match[2] is None else _parse_hexadecimal(data)
    if (not score or isinf(score)) and not allows_overflow and (match[1] or match[2] or b"").strip(b"0."):
        raise CommandError(error)
    return score


def _parse_hexadecimal(data: bytes) -> float:
    try:
        return float.fromhex(data.decode())
    except OverflowError:
        return -inf if data.startswith(b"-") else inf


def parse_score_bound(data: bytes) -> tuple[float, bool]:
    """Return one end of a range, and whether it is excluded. As in Redis, an empty number is 0."""
    is_excluded = data.startswith(b"(")
    number = data[1:] if is_excluded else data
    return parse_score(number.lstrip(), INVALID_BOUND, True) if number else 0.0, is_excluded


def format_score(score: float) -> bytes:
    return b"%.17g" % score


def score_reply(score: float) -> Resp3Value:
    text = format_score(score)
    return Resp3Value(b",%b\r\n" % text, text)
