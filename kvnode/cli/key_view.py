"""Format a key and its value as text and as JSON.

    Text:   key value      key {field value; field value}      key value  expires 2026-12-24T00:00:00.000Z
    JSON:   {"key": "k", "value": "v"}      {"key": "k", "fields": [["f", "v"]], "deadline_ms": 1798070400000}

The value is passed as the entries that recreate it, which is how a checkpoint stores it (store/types/table.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from rich.cells import cell_len

from kvnode.cli.entries import cut, joined, moment, pairs, plain, quoted
from kvnode.store.effects import Entry


def key_line(key: bytes, entries: Iterable[Entry], now_ms: int, width: int | None) -> str:
    """Format a key as one line. Truncation to `width` cells preserves the expiry time.

    `now_ms` is the cluster time of the state being shown.
    """
    # Format only the visible part. A cell is assumed to show at most 4 bytes.
    limit = None if width is None else 4 * (width + 1)
    found = list(entries)
    deadline = ""
    if found and found[-1][0] == "EXPIREAT":
        deadline_ms = found.pop()[2]
        deadline = f"  expires {moment(deadline_ms)}"
        if deadline_ms <= now_ms:
            deadline = f"  expired {moment(deadline_ms)}"
    if found and found[0][0] == "HSET":
        fields = (f"{quoted(field, limit)} {quoted(value, limit)}" for field, value in _fields(found))
        value = f"{{{joined(fields, '; ', limit)}}}"
    else:
        value = " ".join(quoted(entry[2], limit) for entry in found)
    room = None if width is None else max(0, width - cell_len(deadline))
    return cut(cut(f"{quoted(key, limit)} {value}", room) + deadline, width)


def key_object(key: bytes, entries: Iterable[Entry], now_ms: int) -> dict[str, Any]:
    """Return a key as a JSON object. `value` is null if the key does not exist."""
    found = list(entries)
    shown: dict[str, Any] = {"key": plain(key)}
    if found and found[0][0] == "HSET":
        shown["fields"] = [plain(pair) for pair in _fields(found)]
    else:
        shown["value"] = plain(found[0][2]) if found else None
    if found and found[-1][0] == "EXPIREAT":
        deadline_ms = found[-1][2]
        shown |= {"deadline_ms": deadline_ms, "is_past": deadline_ms <= now_ms}
    return shown


def _fields(entries: Iterable[Entry]) -> Iterator[Any]:
    for entry in entries:
        if entry[0] == "HSET":
            yield from pairs(entry[2:])
