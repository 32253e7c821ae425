"""Format a key and its value as text and as JSON.

    Text:   key value      key {field value; field value}      key value  expires 2026-12-24T00:00:00.000Z
    JSON:   {"key": "k", "value": "v"}      {"key": "k", "fields": [["f", "v"]], "deadline_ms": 1798070400000}

Types other than strings and hashes are named: `key list {a; b}` in text, and "type" in JSON.

A key outside database 0 has `IN 1` before it in text, and "db" in JSON.

The value is passed as the entries that recreate it, which is how a checkpoint stores it (`ValueType.load`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from rich.cells import cell_len

from kvnode.admin.formatting import moment
from kvnode.cli.inspect_log.entries import IN_DATABASE, cut, field_moment, joined, named_operands, plain, quoted
from kvnode.cli.inspect_log.stream_view import stream_object, stream_text
from kvnode.store.effects import Entry, unwrap
from kvnode.store.verbs import value_type


def key_line(number: int, key: bytes, entries: Iterable[Entry], now_ms: int, width: int | None) -> str:
    """Format a key of database `number` as one line. Truncation to `width` cells preserves the expiry time.

    `now_ms` is the cluster time of the state being shown.
    """
    # Format only the visible part. A cell is assumed to show at most 4 bytes.
    limit = None if width is None else 4 * (width + 1)
    found = [unwrap(entry)[1] for entry in entries]
    deadline = ""
    if found and found[-1][0] == "EXPIREAT":
        deadline_ms = found.pop()[2]
        deadline = f"  expires {moment(deadline_ms)}"
        if deadline_ms <= now_ms:
            deadline = f"  expired {moment(deadline_ms)}"
    type_ = _named_type(found)
    if type_ == "stream":
        value = stream_text(found, limit)
    else:
        contents = _contents(found)
        times = dict(contents.pop("field_deadlines_ms", ()))
        for pair in contents["fields"] if times else ():
            if pair[0] in times:
                pair += "expires", field_moment(times[pair[0]])
        value = " ".join(_text(part, limit) for part in contents.values())
    value = f"{type_} {value}" if type_ else value
    room = None if width is None else max(0, width - cell_len(deadline))
    database = f"{IN_DATABASE} {number} " if number else ""
    return cut(cut(f"{database}{quoted(key, limit)} {value}", room) + deadline, width)


def key_object(number: int, key: bytes, entries: Iterable[Entry], now_ms: int) -> dict[str, Any]:
    """Return a key as a JSON object. `value` is null if the key does not exist."""
    found = [unwrap(entry)[1] for entry in entries]
    shown: dict[str, Any] = {"db": number} if number else {}
    shown["key"] = plain(key)
    if type_ := _named_type(found):
        shown["type"] = type_
    if type_ == "stream":
        shown |= stream_object(found)
    else:
        shown |= {name: plain(part) for name, part in _contents(found).items()} or {"value": None}
    if found and found[-1][0] == "EXPIREAT":
        deadline_ms = found[-1][2]
        shown |= {"deadline_ms": deadline_ms, "is_past": deadline_ms <= now_ms}
    return shown


def _named_type(entries: list[Entry]) -> str:
    name = value_type(entries[0]) if entries else ""
    return "" if name in ("string", "hash") else name


def _contents(entries: Iterable[Entry]) -> dict[str, Any]:
    """Return the operands that hold the value, by name. Repeated operands of several entries are joined."""
    contents: dict[str, Any] = {}
    for verb, *operands in entries:
        for name, operand in (named_operands(verb, operands) or {}).items():
            if isinstance(operand, list):
                contents.setdefault(name, []).extend(operand)
            elif name != "key" and verb != "EXPIREAT":
                contents[name] = operand
    return contents


def _text(part: Any, limit: int | None) -> str:
    if not isinstance(part, list):
        return quoted(part, limit)
    groups = (group if isinstance(group, list) else [group] for group in part)
    texts = (" ".join(quoted(item, limit) for item in group) for group in groups)
    return f"{{{joined(texts, '; ', limit)}}}"
