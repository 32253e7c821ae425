"""Format a stream as text and as JSON. Its entries in a checkpoint hold packed rows (store/types/stream_value.py)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from kvnode.cli.inspect_log.entries import joined, plain, quoted
from kvnode.packing import unpack_fields
from kvnode.store.effects import Entry
from kvnode.store.types.stream_value import (
    DELIVERY,
    DELIVERY_BYTES,
    GROUP,
    ID_BYTES,
    SEEN,
    UNKNOWN,
    format_id,
    scope,
)

ENTRIES, GROUPS, CONSUMERS, PENDING = range(4)
"""The table numbers in XLOAD entries."""


def stream_text(entries: Sequence[Entry], limit: int | None) -> str:
    """Format the stream that `entries` create. Its groups are only summarized."""
    rows = (" ".join(quoted(item, limit) for item in (id_, *fields)) for id_, fields in _entries(entries))
    text = f"{{{joined(rows, '; ', limit)}}} last {quoted(entries[0][2])}"
    groups = [
        f"{quoted(name, limit)} last {group['last_id']} "
        f"consumers {len(group['consumers'])} pending {len(group['pending'])}"
        for name, group in _groups(entries).items()
    ]
    return f"{text} groups {{{joined(groups, '; ', limit)}}}" if groups else text


def stream_object(entries: Sequence[Entry]) -> dict[str, Any]:
    _, _, last_id, added, deleted_id = entries[0]
    return {
        "entries": [
            {"id": plain(id_), "fields": plain(list(zip(fields[::2], fields[1::2], strict=True)))}
            for id_, fields in _entries(entries)
        ],
        "last_id": plain(last_id),
        "entries_added": added,
        "max_deleted_id": plain(deleted_id),
        "groups": [{"group": plain(name), **group} for name, group in _groups(entries).items()],
    }


def _rows(entries: Sequence[Entry], table: int) -> Iterator[tuple[bytes, bytes]]:
    for entry in entries:
        if entry[0] == "XLOAD" and entry[2] == table:
            yield from zip(entry[3::2], entry[4::2], strict=True)


def _entries(entries: Sequence[Entry]) -> Iterator[tuple[bytes, list[bytes]]]:
    for id_, fields in _rows(entries, ENTRIES):
        yield format_id(id_), unpack_fields(fields)


def _groups(entries: Sequence[Entry]) -> dict[bytes, dict[str, Any]]:
    """Return the JSON fields of each group, by its name."""
    groups: dict[bytes, dict[str, Any]] = {}
    for name, row in _rows(entries, GROUPS):
        last_id, read = GROUP.unpack(row)
        position = {"last_id": plain(format_id(last_id)), "entries_read": None if read == UNKNOWN else read}
        groups[name] = {**position, "consumers": [], "pending": []}
    for name, row in _rows(entries, CONSUMERS):
        group, consumer = _split_scope(name)
        groups[group]["consumers"].append({"consumer": plain(consumer), "seen_ms": SEEN.unpack(row)[0]})
    for name, row in _rows(entries, PENDING):
        delivered_ms, deliveries = DELIVERY.unpack_from(row)
        owner = {"id": plain(format_id(name[-ID_BYTES:])), "consumer": plain(row[DELIVERY_BYTES:])}
        pending = groups[_split_scope(name)[0]]["pending"]
        pending.append({**owner, "delivered_ms": delivered_ms, "deliveries": deliveries})
    return groups


def _split_scope(name: bytes) -> tuple[bytes, bytes]:
    """Return the group that a row's name starts with, and the rest of the name."""
    start = len(scope(b""))
    end = start + int.from_bytes(name[:start], "big")
    return name[start:end], name[end:]
