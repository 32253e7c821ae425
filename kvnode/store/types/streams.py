"""The stream type and its log entries, which hold ids as text. An empty stream keeps its key."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.packing import pack_fields
from kvnode.store.contents import Contents
from kvnode.store.effects import AFTER_KEY, Effect, Entry, existing
from kvnode.store.types.interface import ValueType
from kvnode.store.types.stream_dumps import dump_stream, extent_of, load_stream
from kvnode.store.types.stream_value import (
    DELIVERY,
    END,
    ENTRIES_PART,
    GROUP,
    HEADER_PART,
    ID_BYTES,
    NUMBER_MAX,
    SEEN,
    Header,
    Stream,
    owned_name,
    pack_id,
    scope,
    short_id,
)

TRIMMED_SINGLY_MAX = 128
"""It is not Final, so that tests can lower it."""
COPY_COST_SHIFT: Final = 8
"""Copying a table takes about as much memory in the journal as removing one in 256 of its entries."""


def _id(text: bytes) -> bytes:
    id_ = short_id(text)
    if id_ is not None:
        return id_
    ms, _, seq = text.partition(b"-")
    return pack_id(int(ms), int(seq))


def _stream(contents: Contents, entry: Entry) -> Stream:
    value = existing(contents, entry)
    if not isinstance(value, Stream):
        raise TypeError("the value is not a stream")
    return value


def _created(contents: Contents, entry: Entry) -> Stream:
    value = contents.lookup(entry[1])
    if isinstance(value, Stream):
        return value
    if value is None:
        contents.create(entry[1], Stream(contents.garbage))
    return _stream(contents, entry)


def _xadd(contents: Contents, entry: Entry) -> None:
    stream, key, id_ = _created(contents, entry), entry[1], _id(entry[2])
    if id_ <= stream.last_id():
        raise ValueError("the id is not above the stream's last id")
    contents.put_element(key, stream.entries, id_, pack_fields(entry[3:]))
    added = stream.added() + int(stream.added() != NUMBER_MAX)
    contents.put_element(key, stream, HEADER_PART, Header(id_, stream.deleted_id(), added))


def _xtrim(contents: Contents, entry: Entry) -> None:
    """A large trim replaces the table with a copy that shares the remaining chunks."""
    stream = _stream(contents, entry)
    _, key, count = entry
    entries = stream.entries
    if count > TRIMMED_SINGLY_MAX + (entries.count >> COPY_COST_SHIFT):
        contents.put_element(key, stream, ENTRIES_PART, entries.without_first(count))
    else:
        contents.cut(key, entries, b"", count)


def _xdel(contents: Contents, entry: Entry) -> None:
    stream, key = _stream(contents, entry), entry[1]
    deleted_id = stream.deleted_id()
    for text in entry[2:]:
        id_ = _id(text)
        contents.put_element(key, stream.entries, id_, None)
        deleted_id = max(deleted_id, id_)
    contents.put_element(key, stream, HEADER_PART, Header(stream.last_id(), deleted_id, stream.added()))


def _xsetid(contents: Contents, entry: Entry) -> None:
    _, key, last_id, added, deleted_id = entry
    if not 0 <= added <= NUMBER_MAX:
        raise ValueError("the number of added entries is out of range")
    contents.put_element(key, _created(contents, entry), HEADER_PART, Header(_id(last_id), _id(deleted_id), added))


def _xgroup(contents: Contents, entry: Entry) -> None:
    _, key, group, last_id, read = entry
    contents.put_element(key, _created(contents, entry).groups, group, GROUP.pack(_id(last_id), int(read)))


def _xdelgroup(contents: Contents, entry: Entry) -> None:
    """Earlier entries have deleted the group's consumers."""
    _, key, group = entry
    contents.put_element(key, _stream(contents, entry).groups, group, None)


def _xconsumer(contents: Contents, entry: Entry) -> None:
    _, key, group, consumer, seen_ms = entry
    contents.put_element(key, _stream(contents, entry).consumers, scope(group) + consumer, SEEN.pack(seen_ms))


def _xdelconsumer(contents: Contents, entry: Entry) -> None:
    """Earlier entries have acknowledged the consumer's pending entries."""
    _, key, group, consumer = entry
    contents.put_element(key, _stream(contents, entry).consumers, scope(group) + consumer, None)


def _put_pending(contents: Contents, key: bytes, stream: Stream, name: bytes, delivery: bytes | None) -> None:
    """Safety: a pending entry has one owner, so it leaves the index of its previous consumer."""
    old = contents.put_element(key, stream.pending, name, delivery)
    if old is not None:
        contents.put_element(key, stream.owned, owned_name(name, old), None)
    if delivery is not None:
        contents.put_element(key, stream.owned, owned_name(name, delivery), delivery)


def _xclaim(contents: Contents, entry: Entry) -> None:
    stream, group = _stream(contents, entry), scope(entry[2])
    for i in range(5, len(entry), 2):
        delivery = DELIVERY.pack(entry[4], int(entry[i + 1])) + entry[3]
        _put_pending(contents, entry[1], stream, group + _id(entry[i]), delivery)


def _xack(contents: Contents, entry: Entry) -> None:
    stream, group = _stream(contents, entry), scope(entry[2])
    for text in entry[3:]:
        _put_pending(contents, entry[1], stream, group + _id(text), None)


def _xackfirst(contents: Contents, entry: Entry) -> None:
    _, key, group, consumer, count = entry
    stream, group_scope = _stream(contents, entry), scope(group)
    prefix = group_scope + scope(consumer)
    owned = stream.owned.page_between(prefix, prefix + END, count)[::2]
    if len(owned) != count:
        raise IndexError("the consumer has fewer pending entries")
    names = [group_scope + name[-ID_BYTES:] for name in owned]
    contents.cut(key, stream.owned, prefix, count)
    # Safety: the entries of other consumers may lie in between, and must stay pending.
    if stream.pending.page_between(names[0], END, count)[-2] == names[-1]:
        contents.cut(key, stream.pending, names[0], count)
        return
    for name in names:
        contents.put_element(key, stream.pending, name, None)


def _xload(contents: Contents, entry: Entry) -> None:
    stream = _stream(contents, entry)
    table = stream.dumped_tables()[entry[2]]
    for i in range(3, len(entry), 2):
        if table is stream.pending:
            _put_pending(contents, entry[1], stream, entry[i], entry[i + 1])
        else:
            contents.put_element(entry[1], table, entry[i], entry[i + 1])


class StreamType(ValueType):
    def dump(self, value: Any) -> Iterator[list[bytes]]:
        return dump_stream(value)

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return load_stream(key, items)

    def extent(self, value: Any) -> tuple[int, int]:
        return extent_of(value)

    def encoding(self, value: Any) -> str:
        return "stream"


def _effect(apply: Callable[[Any, Entry], Any], operands: str, repeated: int = 0) -> Effect:
    return Effect(apply, operands, repeated=repeated, version=versions.COLLECTIONS)


STREAM: Final = StreamType(
    "stream",
    (Stream,),
    {
        "XADD": Effect(_xadd, "key id fields", repeated=2, version=versions.COLLECTIONS, adds=slice(2, 3)),
        "XTRIM": Effect(_xtrim, "key count:int", version=versions.COLLECTIONS, removes_count=True),
        "XDEL": Effect(_xdel, "key ids", repeated=1, version=versions.COLLECTIONS, removes=AFTER_KEY),
        "XSETID": _effect(_xsetid, "key last_id entries_added:int max_deleted_id"),
        "XGROUP": _effect(_xgroup, "key group last_id entries_read"),
        "XDELGROUP": _effect(_xdelgroup, "key group"),
        "XCONSUMER": _effect(_xconsumer, "key group consumer seen_ms:int"),
        "XDELCONSUMER": _effect(_xdelconsumer, "key group consumer"),
        "XCLAIM": _effect(_xclaim, "key group consumer delivered_ms:int deliveries", 2),
        "XACK": _effect(_xack, "key group ids", 1),
        "XACKFIRST": Effect(_xackfirst, "key group consumer count:int", version=versions.RANGE_REMOVALS),
        "XLOAD": _effect(_xload, "key table:int rows", 2),
    },
)
