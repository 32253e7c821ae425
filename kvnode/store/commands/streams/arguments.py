"""Parses the ids of stream commands, and finds their streams and groups."""

from __future__ import annotations

import re
from typing import Any, Final

from kvnode.reply import CommandError
from kvnode.store.execution.arguments import printable
from kvnode.store.types.interface import WRONG_TYPE
from kvnode.store.types.sorted_table import after
from kvnode.store.types.stream_value import MAX_ID, NAME_BYTES_MAX, ZERO_ID, Stream, pack_id, short_id

UINT64_MAX: Final = 2**64 - 1
ID_TEXT_BYTES_MAX: Final = 127
INVALID_ID: Final = "ERR Invalid stream ID specified as stream command argument"
_NUMBER: Final = re.compile(rb"\s*(\+?\d+|-0+)")


def _number(text: bytes) -> int:
    """Return an unsigned 64-bit number, or -1."""
    number = int(text) if text.isdigit() or _NUMBER.fullmatch(text) else -1
    return number if number <= UINT64_MAX else -1


def id_or_none(text: bytes, default_seq: int = 0) -> bytes | None:
    """Parse `ms-seq` or `ms`."""
    if len(text) > ID_TEXT_BYTES_MAX:
        return None
    id_ = short_id(text)
    if id_ is not None:
        return id_
    ms_text, dash, seq_text = text.partition(b"-")
    ms, seq = _number(ms_text), _number(seq_text) if dash else default_seq
    return None if ms < 0 or seq < 0 else pack_id(ms, seq)


def parse_id(text: bytes, default_seq: int = 0) -> bytes:
    id_ = id_or_none(text, default_seq)
    if id_ is None:
        raise CommandError(INVALID_ID)
    return id_


def parse_bound(text: bytes, default_seq: int = 0) -> bytes:
    """Parse an id, or `-` or `+` for the lowest or highest one."""
    return ZERO_ID if text == b"-" else MAX_ID if text == b"+" else parse_id(text, default_seq)


def parse_start(text: bytes) -> bytes:
    """Return the start of a range in a table. `(` excludes the id."""
    if not text.startswith(b"("):
        return parse_bound(text)
    id_ = parse_id(text[1:])
    if id_ == MAX_ID:
        raise CommandError("ERR invalid start ID for the interval")
    return after(id_)


def parse_end(text: bytes) -> bytes:
    """Return the end of a range in a table. `(` excludes the id."""
    if not text.startswith(b"("):
        return after(parse_bound(text, UINT64_MAX))
    id_ = parse_id(text[1:], UINT64_MAX)
    if id_ == ZERO_ID:
        raise CommandError("ERR invalid end ID for the interval")
    return id_


def stream_of(value: Any) -> Stream | None:
    """Raise CommandError if the value has another type."""
    if value is None or isinstance(value, Stream):
        return value
    raise CommandError(WRONG_TYPE)


def stream_with_group(value: Any, key: bytes, group: bytes, context: str = "") -> Stream:
    stream = stream_of(value)
    if stream is None or stream.groups.get(group) is None:
        raise CommandError(f"NOGROUP No such key '{printable(key)}' or consumer group '{printable(group)}'{context}")
    return stream


def require_group(stream: Stream, key: bytes, group: bytes) -> None:
    if stream.groups.get(group) is None:
        raise CommandError(f"NOGROUP No such consumer group '{printable(group)}' for key name '{printable(key)}'")


def check_name(what: str, name: bytes) -> None:
    if len(name) > NAME_BYTES_MAX:
        raise CommandError(f"ERR {what} name is too long ({len(name)} bytes, the limit is {NAME_BYTES_MAX})")


def subcommand_error(args: list[bytes]) -> CommandError:
    name, container = printable(args[1]), args[0].upper().decode()
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP.")
