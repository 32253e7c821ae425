"""A stream's dump: its header, the sizes of its four tables, and then their names and values in order."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from struct import Struct
from typing import Any, Final

import msgpack

from kvnode.packing import pack_fields
from kvnode.store.effects import Entry, split
from kvnode.store.types.stream_value import (
    DELIVERY,
    DELIVERY_BYTES,
    END,
    FIELDS_MAX,
    GROUP,
    HEADER,
    ID_BYTES,
    NAME_BYTES_MAX,
    SEEN,
    UNKNOWN,
    ZERO_ID,
    Stream,
    format_id,
    scope,
)

COUNTS: Final = Struct(">4Q")


def dump_stream(value: Stream) -> Iterator[list[bytes]]:
    stream = value.copy()
    tables = stream.dumped_tables()
    header = HEADER.pack(stream.last_id(), stream.deleted_id(), stream.added())
    yield [header, COUNTS.pack(*[table.count for table in tables])]
    for table in tables:
        yield from table.pages(b"", END, table.count)


def extent_of(stream: Stream) -> tuple[int, int]:
    """Safety: every two items of the dump count as an element, so RESTORE accepts whatever DUMP returns."""
    count, size = 1, HEADER.size + COUNTS.size
    for table in stream.dumped_tables():
        count += table.count
        size += table.size
    return count, size


def load_stream(key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
    rest = iter(items)
    header, packed_counts = next(rest, b""), next(rest, b"")
    _require(len(header) == HEADER.size and len(packed_counts) == COUNTS.size)
    last_id, deleted_id, added = HEADER.unpack(header)
    counts = COUNTS.unpack(packed_counts)
    _require(counts[0] <= added)
    yield "XSETID", key, format_id(last_id), added, format_id(deleted_id)
    checker = _Checker(last_id)
    for table, count in enumerate(counts):
        for entry in split("XLOAD", key, checker.checked(table, rest, count), 2):
            yield ("XLOAD", key, table, *entry[2:])
    _require(next(rest, None) is None)


def _require(is_valid: bool) -> None:
    if not is_valid:
        raise ValueError("invalid stream dump")


class _Checker:
    """Validates the rows of a stream's dump.

    Safety: a dump is accepted only if commands could have produced its rows, because commands rely on them."""

    def __init__(self, last_id: bytes) -> None:
        self._last_id = last_id
        self._groups: set[bytes] = set()  # their scopes
        self._consumers: set[bytes] = set()
        # Nested containers are refused, because they would be allocated before they could be checked.
        self._unpacker: Any = msgpack.Unpacker(
            read_size=1024, max_buffer_size=0, max_array_len=0, max_map_len=0, max_ext_len=0
        )

    def checked(self, table: int, items: Iterator[bytes], count: int) -> Iterator[bytes]:
        """Yield the next `count` names and values, which belong to the table with this number."""
        is_valid = [self._is_entry, self._is_group, self._is_consumer, self._is_pending][table]
        previous: bytes | None = None
        while count:
            name, value = next(items, None), next(items, None)
            if name is None or value is None:
                raise ValueError("incomplete stream dump")
            _require((previous is None or name > previous) and is_valid(name, value))
            yield name
            yield value
            previous = name
            count -= 1

    def _is_entry(self, name: bytes, value: bytes) -> bool:
        if len(name) != ID_BYTES or not ZERO_ID < name <= self._last_id:
            return False
        try:
            self._unpacker.feed(value)
            count = self._unpacker.read_array_header()
            if count % 2 or not 0 < count <= 2 * FIELDS_MAX:
                return False
            fields = list(islice(self._unpacker, count))
        except msgpack.exceptions.UnpackException:
            return False
        return set(map(type, fields)) == {bytes} and bool(pack_fields(fields) == value)

    def _is_group(self, name: bytes, value: bytes) -> bool:
        self._groups.add(scope(name))
        return len(name) <= NAME_BYTES_MAX and len(value) == GROUP.size and bool(GROUP.unpack(value)[1] >= UNKNOWN)

    def _is_consumer(self, name: bytes, value: bytes) -> bool:
        self._consumers.add(name)
        at = 4 + int.from_bytes(name[:4], "big")
        if not 0 <= len(name) - at <= NAME_BYTES_MAX or name[:at] not in self._groups:
            return False
        return len(value) == SEEN.size and bool(SEEN.unpack(value)[0] >= 0)

    def _is_pending(self, name: bytes, value: bytes) -> bool:
        group = name[:-ID_BYTES]
        if group not in self._groups or group + value[DELIVERY_BYTES:] not in self._consumers:
            return False
        return len(value) >= DELIVERY_BYTES and bool(min(DELIVERY.unpack_from(value)) >= 0)
