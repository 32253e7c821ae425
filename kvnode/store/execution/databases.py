"""Database numbers in requests, and long commands that outlast the selection of their database."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, TypeVar

from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.database import DATABASES
from kvnode.store.execution.arguments import parse_int64

INT32: Final = 2**31
T = TypeVar("T")


def parse_database(data: bytes) -> int:
    number = parse_int64(data)
    if not -INT32 <= number < INT32:
        raise CommandError(f"ERR value is out of range, value must between {-INT32} and {INT32 - 1}")
    if not 0 <= number < DATABASES:
        raise CommandError("ERR DB index is out of range")
    return number


def in_database(contents: Contents, number: int, slices: Generator[Any, None, T]) -> Generator[Any, None, T]:
    """Safety: select the database for each slice, and only that long, because other sessions run between slices."""
    try:
        while True:
            contents.select(number)
            try:
                pause = next(slices)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                contents.select(0)
            yield pause
    finally:
        slices.close()
