"""Helpers that parse command arguments and report Redis's errors."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

from kvnode.reply import CommandError
from kvnode.store.digits import ZERO, short_number

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1
INT64_DIGITS_MAX: Final = 20  # including the sign
OPTIONS_MAX: Final = 16  # arguments; enough to give every option twice
KEYWORD_BYTES_MAX: Final = 32
KEYS_MAX: Final = 10_000  # for pops and for the algebra of sorted sets

NOT_POSITIVE: Final = "ERR value is out of range, must be positive"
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
    short = short_number(data, 0, len(data))
    if short >= 0 and (data[0] != ZERO or len(data) == 1):
        return short
    try:
        number = int(data) if len(data) <= INT64_DIGITS_MAX else None
    except ValueError:
        number = None
    if number is None or not INT64_MIN <= number <= INT64_MAX or b"%d" % number != data:
        raise CommandError(error)
    return number


def parse_at_least(data: bytes, least: int, error: str) -> int:
    """Parse an integer. As in Redis, `error` also covers text that is not a number."""
    number = parse_int64(data, error)
    if number < least:
        raise CommandError(error)
    return number


def parse_multi_pop(args: list[bytes], at: int, ends: Container[bytes]) -> tuple[list[bytes], bytes, int]:
    """Parse `numkeys key [key ...] end [COUNT count]` from position `at`. Return the keys, the end and the count."""
    end_at = at + 1 + parse_at_least(args[at], 1, "ERR numkeys should be greater than 0")
    end = keyword(args[end_at]) if end_at < len(args) else b""
    if end not in ends:
        raise syntax_error()
    count, used = 1, end_at + 1
    if len(args) > used + 1 and keyword(args[used]) == b"COUNT":
        count, used = parse_at_least(args[used + 1], 1, "ERR count should be greater than 0"), used + 2
    if len(args) > used:
        raise syntax_error()
    check_key_count(end_at - at - 1)
    return args[at + 1 : end_at], end, count


def printable(data: bytes, bytes_max: int = 128) -> str:
    """Return the first `bytes_max` bytes of `data` as one line of text, for an error message."""
    text = data[:bytes_max].decode("utf-8", "backslashreplace")
    return "".join(char if char.isprintable() else _escape(char) for char in text)


def _escape(char: str) -> str:
    """Replace an ASCII control character with a space, as Redis does, and any other with an escape sequence."""
    return " " if char.isascii() else char.encode("unicode_escape").decode()
