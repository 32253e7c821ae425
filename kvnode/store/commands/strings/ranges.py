"""Commands on parts of strings. Their cost and their log entries depend on the part, not on the whole value."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from kvnode.packing import COPY_BYTES, copy_in_slices
from kvnode.reply import CommandError, Reply
from kvnode.store import events
from kvnode.store.evaluation import EFFECT_BYTES, Evaluation
from kvnode.store.execution.arguments import parse_int64
from kvnode.store.execution.spec import command
from kvnode.store.types.interface import WRONG_TYPE
from kvnode.store.view import View

COMPARED_BYTES: Final = 256
_DIFFERENCE: Final = re.compile(rb"[^\0]+(?:\0{1,%d}[^\0]+)*" % EFFECT_BYTES)


def string_at(view: View, key: bytes) -> Any:
    """Return a string without copying it: bytes, a bytearray or None. Raises CommandError for another type."""
    value = view.lookup(key)
    if value is None or type(value) is bytes or type(value) is bytearray:
        return value
    raise CommandError(WRONG_TYPE)


def size_of(value: Any) -> int:
    return 0 if value is None else len(value)


def read(value: Any, start: int, end: int) -> bytes:
    """Return the bytes in [start, end) that exist."""
    if value is None or start >= end:
        return b""
    return bytes(value[start:end]) if end - start <= COPY_BYTES else copy_in_slices(value, start, end)


def write(store: Evaluation, key: bytes, offset: int, data: bytes) -> None:
    """Write `data` into a string or past its end, unless it is there already."""
    value = string_at(store, key)
    end = offset + len(data)
    if read(value, offset, end) != data:
        allow(store, key, end)
        padding = max(0, offset - size_of(value))
        store.apply(("SETRANGE", key, offset, data))
        store.add_padding(padding)


def write_differences(store: Evaluation, key: bytes, new: bytes) -> None:
    """Replace a string of a few kilobytes and keep its TTL. Unless it shrinks, log only the ranges that differ."""
    old = string_at(store, key)
    allow(store, key, len(new))
    if old is None:
        store.set(key, new)
    elif len(new) < len(old):
        store.update(key, new)
    else:
        ranges: list[list[int]] = []
        for start, end in _differences(bytes(old), new):
            if ranges and start - ranges[-1][1] <= EFFECT_BYTES + len(key):  # Another effect would take more space.
                ranges[-1][1] = end
            else:
                ranges.append([start, end])
        for start, end in ranges:
            store.apply(("SETRANGE", key, start, new[start:end]))


def _differences(old: bytes, new: bytes) -> Iterator[tuple[int, int]]:
    """Yield ranges [start, end) that cover all differing bytes. `new` is at least as long as `old`."""
    for at in range(0, len(old), COMPARED_BYTES):
        block = old[at : at + COMPARED_BYTES]
        if not new.startswith(block, at):
            differing = int.from_bytes(block) ^ int.from_bytes(new[at : at + len(block)])
            for match in _DIFFERENCE.finditer(differing.to_bytes(len(block))):
                yield at + match.start(), at + match.end()
    if len(new) > len(old):
        yield len(old), len(new)


def allow(store: Evaluation, key: bytes, end: int) -> None:
    """Raise CommandError unless a string may be changed up to `end`."""
    value = string_at(store, key)
    if value is None:
        store.limits.check(key, b"")
    if end > size_of(value):
        store.limits.check_value_bytes(end)
    store.require_version_1()


def is_backward(start: int, end: int) -> bool:
    """Whether a range that counts from the end is empty for every length."""
    return start < 0 and end < 0 and start > end


def positions(size: int, start: int, end: int) -> tuple[int, int]:
    """Convert a client's inclusive range, in which negative numbers count from the end, to a half-open one."""
    first = max(start + size, 0) if start < 0 else start
    last = max(end + size, 0) if end < 0 else end
    return first, min(last + 1, size)


@command("STRLEN key", "read fast (RO)", "Return a string's length in bytes, or 0 if the key is missing")
def strlen(view: View, args: list[bytes]) -> Reply:
    return size_of(string_at(view, args[1]))


@command(
    "GETRANGE key start:int end:int",
    "read",
    "Return bytes start to end of a string, inclusive; -1 is the last byte",
    complexity="O(N) for N bytes in the reply",
)
@command(
    "SUBSTR key start:int end:int",
    "read",
    "Return part of a string; the old name of GETRANGE",
    complexity="O(N) for N bytes in the reply",
)
def getrange(view: View, args: list[bytes]) -> Reply:
    start, end = parse_int64(args[2]), parse_int64(args[3])
    value = string_at(view, args[1])
    return b"" if is_backward(start, end) else read(value, *positions(size_of(value), start, end))


@command(
    "APPEND key value",
    "write grows fast (RW insert)",
    "Append to a string and return its new length",
    complexity="O(N) for N bytes appended",
)
def append(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, operand = args
    value = string_at(store, key)
    if value is None:
        store.limits.check(key, operand)
        store.set(key, operand)
        store.notify(events.STRING, b"append", key)
        return len(operand)
    size = size_of(value) + len(operand)
    if operand:
        store.limits.check_value_bytes(size)
    store.apply(("APPEND", key, operand))
    store.notify(events.STRING, b"append", key)
    return size


@command(
    "SETRANGE key offset:int value",
    "write grows (RW update)",
    "Overwrite a string at an offset, padding with zeros if needed, and return its length",
    complexity="O(N) for N bytes written, including padding",
)
def setrange(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, number, data = args
    offset = parse_int64(number)
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    if data:
        write(store, key, offset, data)
        store.notify(events.STRING, b"setrange", key)
        store.touch(key)  # As in Redis, writing the same bytes again aborts watchers.
    return size_of(string_at(store, key))
