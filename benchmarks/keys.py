"""The keys and value lengths that all benchmarks use. load/main.c computes the same ones.

Lengths vary, so that no system gains from requests that all have the same layout. A key's length depends only on the
number of the key, and a value's only on the number of the write, so every system receives the same distribution.
"""

from __future__ import annotations

VALUE_BYTES = 64
"""The default mean length of a value."""

_DIGITS = "0123456789abcdefghijklmnopqrstuv"
_PADDING_MAX = 12


def key_name(number: int, kind: str = "key") -> str:
    """Return a key of 10 to 22 bytes, 16 on average. `kind` has three letters. Numbers below 2**30 never collide."""
    scattered = _scatter(number)
    digits = "".join(_DIGITS[scattered >> shift & 31] for shift in range(25, -1, -5))
    return f"{kind}:{digits}{'-' * (scattered % (_PADDING_MAX + 1))}"


def value_length(number: int, mean: int = VALUE_BYTES) -> int:
    """Return the length of the value of write `number`, between 50% and 150% of `mean`."""
    half = mean // 2
    return mean - half + _scatter(_scatter(number)) % (2 * half + 1)


def _scatter(number: int) -> int:
    """Permute the 30-bit numbers, so that consecutive keys are not in sorted order. The factor must be odd."""
    return number * 3**18 % 2**30
