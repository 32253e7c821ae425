"""Tests that floats are parsed and formatted as in Redis 7.0.15, and added as in Redis on ARM."""

from __future__ import annotations

import pytest

from kvnode.reply import CommandError
from kvnode.store.execution.floats import NOT_A_FLOAT, add_floats, format_float, parse_float


@pytest.mark.parametrize(
    ("value", "increment", "total"),
    [
        (b"10.50", b"0.1", b"10.6"),
        (b"5.0e3", b"2.0E+2", b"5200"),
        (b"1000.1", b"0.2", b"1000.3"),
        (b"0.1", b"0.2", b"0.3"),
        (b"+.5", b"5.", b"5.5"),
        (b"100", b"-0", b"100"),
        (b"-0.0", b"-0", b"0"),
        (b"-1", b"1", b"0"),
        (b"0", b"1e-17", b"0.00000000000000001"),
        (b"0", b"4e-18", b"0"),
        (b"0", b"-4e-18", b"0"),
        (b"0", b"1e-4940", b"0"),
        (b"1e22", b"1", b"10000000000000000000001"),
        (b"0", b"1e4000", b"1" + 4000 * b"0"),
    ],
)
def test_sums(value: bytes, increment: bytes, total: bytes) -> None:
    assert format_float(add_floats(parse_float(value), parse_float(increment))) == total


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b" 1", b"1 ", b"1\n", b"nan", b"infinit", b"1e", b"e1", b".", b"1_000", b"1,5", b"1.5.1", b"--1"),
        *("١".encode(), b"\xff", 5120 * b"1"),
        *(b"1e5000", b"1e-5000", b"1e999999999999999999999", b"1e-999999999999999999999"),
    ],
)
def test_an_invalid_float_is_refused(data: bytes) -> None:
    for error in (NOT_A_FLOAT, "ERR hash value is not a float"):
        with pytest.raises(CommandError) as refusal:
            parse_float(data, error)
        assert refusal.value.text == error


@pytest.mark.parametrize(("value", "increment"), [(b"1", b"inf"), (b"-Infinity", b"inf"), (b"9e4932", b"9e4932")])
def test_an_infinite_or_nan_sum_is_refused(value: bytes, increment: bytes) -> None:
    with pytest.raises(CommandError) as refusal:
        add_floats(parse_float(value), parse_float(increment))
    assert refusal.value.text == "ERR increment would produce NaN or Infinity"
