"""Converts the entries of one key in a checkpoint into a command, or into the pieces of an import."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import groupby
from operator import itemgetter, length_hint
from typing import Any, NamedTuple

from kvclient.migration import pieces
from kvclient.migration.pieces import NO_EXPIRY, Entries, Group, Large, Pending, StreamEnd, id_order
from kvclient.wire import pack
from kvnode.packing import unpack_fields
from kvnode.store.commands.keys.dumps import encode_payload
from kvnode.store.effects import Entry
from kvnode.store.types import stream_value as stream
from kvnode.store.types.stream_dumps import COUNTS

BATCH_WEIGHT, _FIELD_WEIGHT = 2 * 1024 * 1024, 64
"""A batch becomes a transaction, for which other clients wait. Its weight is its bytes plus some for each field."""
_MERGE_FACTOR = 4
"""A merge may take a command for each element."""
_TYPES = {
    "SET": pieces.STRING,
    "LPUSH": pieces.LIST,
    "RPUSH": pieces.LIST,
    "SADD": pieces.SET,
    "HSET": pieces.HASH,
    "ZADD": pieces.ZSET,
    "XSETID": pieces.STREAM,
}
_TABLES = ENTRIES, GROUPS, CONSUMERS, PENDING = range(4)
SMALL_EFFECTS_MAX = 8
"""An effect has at most 64 KiB or one element, so this stays below the number of items that RESTORE accepts."""


class StoredKey(NamedTuple):
    """A key with its value, as a checkpoint stores it."""

    db: int
    name: bytes
    expires_ms: int
    """The expiry time in Unix milliseconds, or 0."""
    effects: list[Entry]
    """The effects that create the value."""
    merges: bool = False
    """The elements are to be added to those that the key has."""
    tail: int = 0
    """How many of a list's elements a merge puts at the tail. The others go to the head."""

    @property
    def type(self) -> bytes:
        return _TYPES[self.effects[0][0]]

    @property
    def plain_string(self) -> bytes | None:
        """The value, if it is a string that does not expire."""
        first = self.effects[0]
        return first[2] if first[0] == "SET" and not self.expires_ms else None


Rows = Callable[..., Iterable[StoredKey]]
"""Returns the lost keys of the given types, each time that it is called."""

stored_key: Callable[[tuple[Any, ...]], StoredKey] = partial(tuple.__new__, StoredKey)
"""Makes a StoredKey from a tuple of all its fields, several times faster than the constructor."""


def keys_in(entries: Iterable[Entry]) -> Iterator[StoredKey]:
    """Group the key entries of a checkpoint by key."""
    db, key, expires_ms = -1, b"", 0
    effects: list[Entry] = []
    for entry in entries:
        number, effect = entry[1:] if entry[0] == "IN" else (0, entry)
        if effect[1] != key or number != db:
            if effects:
                yield stored_key((db, key, expires_ms, effects, False, 0))
            db, key, expires_ms, effects = number, effect[1], 0, [effect]
        elif effect[0] == "EXPIREAT":
            expires_ms = effect[2]
        else:
            effects.append(effect)
    if effects:
        yield StoredKey(db, key, expires_ms, effects)


def batches_of(rows: Iterable[StoredKey]) -> Iterator[list[StoredKey]]:
    """Group keys into batches of one database."""
    batch: list[StoredKey] = []
    weight = 0
    for row in rows:
        if batch and (weight >= BATCH_WEIGHT or row.db != batch[0].db):
            yield batch
            batch, weight = [], 0
        batch.append(row)
        weight += 3 * _FIELD_WEIGHT if row.expires_ms else 0
        for effect in row.effects:
            weight += _FIELD_WEIGHT * len(effect) * (_MERGE_FACTOR if row.merges else 1)
            weight += len(row.name) + len(effect[2]) if effect[0] == "SET" else sum(map(length_hint, effect))
    if batch:
        yield batch


def ends_ms(row: StoredKey) -> int:
    """Return when the key or its last field expires, or 0 if it stays."""
    expires_ms, effects = row.expires_ms, row.effects
    if effects[-1][0] != "HEXPIREAT" or _field_count(effects, "HEXPIREAT") < _field_count(effects, "HSET"):
        return expires_ms
    last_ms = int(effects[-1][-1])  # A checkpoint orders them by time.
    return min(last_ms, expires_ms or last_ms)


def _field_count(effects: list[Entry], verb: str) -> int:
    return sum(len(effect) - 2 for effect in effects if effect[0] == verb) // 2


def as_command(row: StoredKey, bytes_max: int, *, replace: bool) -> bytes | None:
    """Return one packed command that writes the key, or None if the value is too large for that.

    Safety: Without `replace`, the command itself checks that the key is missing."""
    key, expires_ms, effects = row[1:4]
    if len(effects) > SMALL_EFFECTS_MAX:
        return None
    verb = effects[0][0]
    if verb == "SET":
        value = effects[0][2]
        command = (b"SET", key, value) if replace else (b"SET", key, value, b"NX")
        options: tuple[bytes | int, ...] = (b"PXAT", expires_ms) if expires_ms else ()
    else:
        items = _stream_dump(effects) if verb == "XSETID" else [item for effect in effects for item in effect[2:]]
        if effects[-1][0] == "HEXPIREAT":
            items.append(b"%d" % _field_count(effects, "HEXPIREAT"))
        value = encode_payload(row.type.decode(), items)
        command = (b"RESTORE", key, b"%d" % expires_ms, value)
        options = (b"ABSTTL", b"REPLACE") if replace else (b"ABSTTL",)
    return pack(command + options) if len(value) <= bytes_max else None


def _stream_dump(effects: list[Entry]) -> list[bytes]:
    _, _, last_id, added, deleted_id = effects[0]
    header = stream.HEADER.pack(stream.pack_id(*id_order(last_id)), stream.pack_id(*id_order(deleted_id)), added)
    counts = [0] * len(_TABLES)
    items: list[bytes] = []
    for effect in effects[1:]:
        counts[effect[2]] += (len(effect) - 3) // 2
        items += effect[3:]
    return [header, COUNTS.pack(*counts), *items]


def as_large(row: StoredKey) -> Large:
    db, key, expires_ms, effects = row[:4]
    type = row.type
    parts: Iterator[Any]
    length = None
    if type == pieces.STREAM:
        parts = _stream_pieces(effects)
    elif type == pieces.STRING:
        parts = iter([effects[0][2]])
    elif type == pieces.HASH:
        parts, length = _hash_pieces(effects), _field_count(effects, "HSET")
    else:
        # Reversing an effect puts each member before its score.
        parts = ([*effect[:1:-1]] if type == pieces.ZSET else [*effect[2:]] for effect in effects)
        length = sum(len(effect) - 2 for effect in effects) // (2 if type == pieces.ZSET else 1)
    return Large(db, key, type, expires_ms or NO_EXPIRY, parts, length)


def _hash_pieces(effects: list[Entry]) -> Iterator[list[bytes]]:
    times: dict[bytes, int] = {}
    for effect in effects:
        if effect[0] == "HEXPIREAT":
            times.update(zip(effect[2::2], map(int, effect[3::2]), strict=True))
    return (pieces.with_field_expiry([*effect[2:]], times) for effect in effects if effect[0] == "HSET")


def _stream_pieces(effects: list[Entry]) -> Iterator[Group | Entries | StreamEnd]:
    def rows(table: int) -> Iterator[tuple[bytes, bytes]]:
        for effect in effects[1:]:
            if effect[2] == table:
                yield from zip(effect[3::2], effect[4::2], strict=True)

    consumers = defaultdict(list)
    for name, _ in rows(CONSUMERS):
        group, consumer = _split_scope(name)
        consumers[group].append(consumer)
    for group, row in rows(GROUPS):
        last_id, read = stream.GROUP.unpack(row)
        yield Group(group, stream.format_id(last_id), None if read == stream.UNKNOWN else read, consumers[group])
    entries: Iterator[Any] = ((id, None, row) for id, row in rows(ENTRIES))
    pending = sorted((*reversed(_split_scope(name)), row) for name, row in rows(PENDING))
    for packed_id, same in groupby(merge(entries, pending, key=itemgetter(0)), key=itemgetter(0)):
        id, piece = stream.format_id(packed_id), Entries([], [])
        for _, owner, row in same:
            if owner is None:
                piece.entries.append((id, unpack_fields(row)))
            else:
                piece.pending.append(
                    Pending(id, owner, row[stream.DELIVERY_BYTES :], *stream.DELIVERY.unpack_from(row))
                )
        yield piece
    yield StreamEnd(*effects[0][2:])


def group_of(table: int, name: bytes) -> bytes | None:
    """Return the consumer group to which a row of a stream belongs."""
    return name if table == GROUPS else _split_scope(name)[0] if table in (CONSUMERS, PENDING) else None


def _split_scope(name: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(name[:4], "big")
    return name[4:end], name[end:]
