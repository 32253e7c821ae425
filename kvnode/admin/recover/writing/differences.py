"""Compares old values with those in the cluster. These functions raise the errors of Server."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from kvclient.migration.pieces import HASH, LIST, SET, STREAM, STRING, ZSET, Batch, Small, Uncopyable, with_field_expiry
from kvclient.migration.reading.server_source import ServerSource, for_each
from kvclient.migration.servers.server import Server, fields
from kvclient.migration.writing.comparing import compare_large, compare_small
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.loss import elements_of
from kvnode.admin.recover.values import SMALL_EFFECTS_MAX, StoredKey, as_large

_INTEGER = re.compile(rb"[0-9]{1,19}")


class Change(NamedTuple):
    """How a key differs. `old` and `live` map names to values, and are empty unless both values are small.

    The names are fields, members or the indexes of a list, and None stands for a whole string."""

    name: Name
    reason: str
    old: dict[Any, bytes]
    live: dict[Any, bytes]


def live_types(server: Server, db: int, keys: list[bytes]) -> dict[bytes, bytes]:
    """Return the type of each key that exists."""
    count = server.ask(db, b"EXISTS", *keys) if keys else 0
    server.check([count])
    types = server.each(db, for_each(keys, b"TYPE")) if count else []
    server.check(types)
    return {key: type for key, type in zip(keys, types, strict=False) if type != b"none"}


def lowered_integers(server: Server, rows: list[StoredKey]) -> Iterator[tuple[bytes, int, int]]:
    """Yield the keys whose integers are below their old values, with the old and the live one."""
    old = {
        row.name: int(row.effects[0][2]) for row in rows if row.type == STRING and _INTEGER.fullmatch(row.effects[0][2])
    }
    replies = server.each(rows[0].db, for_each([*old], b"GETRANGE", b"0", b"20"))
    for key, live in zip(old, replies, strict=True):
        if isinstance(live, bytes) and _INTEGER.fullmatch(live) and int(live) < old[key]:
            yield key, old[key], int(live)


def differing(server: Server, rows: list[StoredKey]) -> dict[bytes, str]:
    """Return a reason for each of these keys of one database that is not known to be equal in the cluster."""
    live = ServerSource(server)
    small = [_as_small(row) for row in rows if len(row.effects) <= SMALL_EFFECTS_MAX]
    found = {key: each.reason for key, each in compare_small(live, rows[0].db, small).items()}
    for row in rows:
        try:
            if len(row.effects) > SMALL_EFFECTS_MAX and (difference := compare_large(live, as_large(row))):
                found[row.name] = difference.reason
        except Uncopyable as error:
            found[row.name] = str(error)
    return {key: reason or "it has just been deleted" for key, reason in found.items()}


def change_of(server: Server, row: StoredKey, reason: str) -> Change:
    for item in ServerSource(server).fetch(row.db, [row.name], lambda *_: None):
        if isinstance(item, Batch) and item.keys and len(row.effects) <= SMALL_EFFECTS_MAX:
            return Change(row[:2], reason, _by_name(_as_small(row)), _by_name(item.keys[0]))
    return Change(row[:2], reason, {}, {})


def _as_small(row: StoredKey) -> Small:
    _, key, type, expires_ms, pieces, _ = as_large(row)
    if type in (STRING, STREAM):
        return key, type, expires_ms, b"".join(pieces) if type == STRING else [*pieces]
    flat = [element for piece in pieces for element in piece]
    if row.effects[-1][0] == "HEXPIREAT":
        flat = with_field_expiry(
            flat, {name: int(time) for name, (_, time) in elements_of(row.effects).items() if time}
        )
    return key, type, expires_ms, flat


def _by_name(key: Small) -> dict[Any, bytes]:
    _, type, _, value = key
    if type == ZSET:
        return {member: (b"%r" % float(score)).removesuffix(b".0") for member, score in fields(value).items()}
    if type in (LIST, SET):
        return dict(enumerate(value)) if type == LIST else dict(zip(value, value, strict=True))
    return fields(value) if type == HASH else {None: value} if type == STRING else {}
