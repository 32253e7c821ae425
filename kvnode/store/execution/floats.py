"""Parses, adds and formats the numbers of INCRBYFLOAT and HINCRBYFLOAT.

Redis uses C's `long double`, which depends on the platform: 1000.1 + 0.2 is 1000.3 on ARM and 1000.29999999999999999 on
x86. kvnode uses decimals of 34 digits, about ARM's precision, and gets 1000.3 everywhere.
"""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Context, Decimal, Overflow, Underflow
from typing import Final

from kvnode.reply import CommandError

NOT_A_FLOAT: Final = "ERR value is not a valid float"
FLOAT_BYTES_MAX: Final = 5 * 1024 - 1

_NUMBER: Final = re.compile(rb"[+-]?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(e[+-]?[0-9]+)?|inf(inity)?)", re.IGNORECASE)
_PARSING: Final = Context(prec=34, Emin=-4932, Emax=4932, traps=[Overflow, Underflow])
_ADDING: Final = Context(prec=34, Emin=-4932, Emax=4932, traps=[])


def parse_float(data: bytes, error: str = NOT_A_FLOAT) -> Decimal:
    """Parse a number or an infinity. Raises CommandError(error) for anything else, including NaN and whitespace."""
    if len(data) <= FLOAT_BYTES_MAX and _NUMBER.fullmatch(data):
        with suppress(Overflow, Underflow):
            return _PARSING.create_decimal(data.decode())
    raise CommandError(error)


def add_floats(value: Decimal, increment: Decimal) -> Decimal:
    total = _ADDING.add(value, increment)
    if not total.is_finite():
        raise CommandError("ERR increment would produce NaN or Infinity")
    return total


def format_float(number: Decimal) -> bytes:
    """Format as Redis does: no exponent, at most 17 decimal places and no trailing zeros."""
    text = f"{number:.17f}".rstrip("0").rstrip(".")
    return b"0" if text == "-0" else text.encode()
