"""Strings. A string is `bytes`, or a `bytearray` once it is long and has been edited in place."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.packing import COPY_BYTES, copy_in_slices
from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect, Entry, existing
from kvnode.store.types.interface import WRONG_TYPE, DigestPiece, ValueType, length_of

IN_PLACE_BYTES: Final = 1024
"""An edit of a shorter string replaces it. That is faster, and a bytearray needs more memory."""
EMBSTR_BYTES_MAX: Final = 44
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]*")


def string_of(value: Any) -> bytes | None:
    """Return a string as immutable bytes, or None for no value. Raises CommandError for another type."""
    if value is None or type(value) is bytes:
        return value
    if type(value) is bytearray:
        return bytes(value) if len(value) <= COPY_BYTES else copy_in_slices(value, 0, len(value))
    raise CommandError(WRONG_TYPE)


def _set(contents: Contents, entry: Entry) -> None:
    _, key, value = entry
    contents.put(key, value, 0)


def _upd(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    _, key, value = entry
    contents.put(key, value)


def _append(contents: Contents, entry: Entry) -> None:
    _, key, data = entry
    value = existing(contents, entry)
    _write(contents, key, value, len(value), data)


def _setrange(contents: Contents, entry: Entry) -> None:
    _, key, offset, data = entry
    value = contents.lookup(key)
    _write(contents, key, b"" if value is None else value, offset, data)


def _write(contents: Contents, key: bytes, value: Any, offset: int, data: bytes) -> None:
    """Write `data` at `offset`, padding the string with zeros if it ends earlier."""
    if type(value) is bytes and offset > len(value) + IN_PLACE_BYTES:  # This writes long padding only once.
        padded = bytearray().join([value, bytes(offset - len(value)), data])
        contents.put(key, padded)
        return
    if offset > len(value):
        offset, data = len(value), b"".join((bytes(offset - len(value)), data))
    if type(value) is bytes:
        if max(len(value), offset + len(data)) < IN_PLACE_BYTES:
            contents.put(key, value[:offset] + data + value[offset + len(data) :])
            return
        value = bytearray().join([value])  # `join` lets the pulse thread run.
        contents.put(key, value)
    elif type(value) is not bytearray:
        raise TypeError("the value is not a string")
    contents.splice(key, value, offset, len(data), data)


class StringType(ValueType):
    def dump(self, value: Any) -> Iterator[list[bytes]]:
        yield [string_of(value) or b""]

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        (value,) = items
        yield "SET", key, value

    def digest(self, value: Any) -> Iterator[DigestPiece]:
        yield length_of(value := bytes(value)) + value, 0

    def extent(self, value: Any) -> tuple[int, int]:
        return 1, len(value)

    def encoding(self, value: Any) -> str:
        if len(value) > EMBSTR_BYTES_MAX:
            return "raw"
        return "int" if _INTEGER.fullmatch(value) and -(2**63) <= int(value) < 2**63 else "embstr"


STRING: Final = StringType(
    "string",
    (bytes, bytearray),
    {
        "SET": Effect(_set, "key value"),
        "UPD": Effect(_upd, "key value"),
        "APPEND": Effect(_append, "key value"),
        "SETRANGE": Effect(_setrange, "key offset:int value", version=versions.HASHES_AND_EXPIRY),
    },
)
