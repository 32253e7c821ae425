"""Helpers that parse command arguments and report Redis's errors."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

from kvnode.reply import CommandError

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1
INT64_DIGITS_MAX: Final = 20  # including the sign
OPTIONS_MAX: Final = 16  # arguments; enough to give every option twice
KEYWORD_BYTES_MAX: Final = 32
KEYS_MAX: Final = 10_000  # for pops and for the algebra of sorted sets

NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"


def syntax_error() -> CommandError:
    return CommandError("ERR syntax error")


def check_key_count(count: int) -> None:
    if count > KEYS_MAX:
        raise CommandError(f"ERR too many keys ({count}, the limit is {KEYS_MAX})")


def keyword(arg: bytes) -> bytes:
    """Return an argument in upper case. Overlong input is truncated to a length that still matches no keyword."""
    return arg[: KEYWORD_BYTES_MAX + 1].upper()


def each_option(
    args: list[bytes], flags: Container[bytes], valued: Container[bytes], count_max: int = OPTIONS_MAX
) -> Iterator[tuple[bytes, bytes]]:
    """Yield each option with its value, which is b"" for a flag. As in Redis, errors surface from left to right."""
    if len(args) > count_max:
        raise syntax_error()
    rest = iter(args)
    for arg in rest:
        name = keyword(arg)
        value = next(rest, None) if name in valued else b"" if name in flags else None
        if value is None:
            raise syntax_error()
        yield name, value


def parse_int64(data: bytes, error: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer in canonical form: no whitespace, plus sign or leading zero."""
    if data.isdigit() and len(data) < INT64_DIGITS_MAX - 1 and not data.startswith(b"0"):
        return int(data)  # fast path for positive numbers that cannot overflow
    try:
        number = int(data) if len(data) <= INT64_DIGITS_MAX else None
    except ValueError:
        number = None
    if number is None or not INT64_MIN <= number <= INT64_MAX or b"%d" % number != data:
        raise CommandError(error)
    return number


def printable(data: bytes, bytes_max: int = 128) -> str:
    """Return the first `bytes_max` bytes of `data` as one line of text, for an error message."""
    text = data[:bytes_max].decode("utf-8", "backslashreplace")
    return "".join(char if char.isprintable() else _escape(char) for char in text)


def _escape(char: str) -> str:
    """Replace an ASCII control character with a space, as Redis does, and any other with an escape sequence."""
    return " " if char.isascii() else char.encode("unicode_escape").decode()
