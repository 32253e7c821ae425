"""Sets: tables whose names are the members and whose values are empty."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.store.contents import Contents
from kvnode.store.effects import AFTER_KEY, Effect, Entry, existing, split
from kvnode.store.native import mypyc_attr
from kvnode.store.table import SORT_SLICE, TABLE_BYTES, Table, sorted_names
from kvnode.store.types.packed import (
    SEPARATOR,
    escape,
    offset_of,
    pack,
    unpack,
)
from kvnode.store.types.tables import PackedMap, TableType

MEMBER_BYTES: Final = 90
"""The memory that a member takes in addition to its bytes."""
INTSET_MEMBERS_MAX: Final = 512

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


class Set(Table):
    def footprint(self) -> int:
        return TABLE_BYTES + MEMBER_BYTES * self.count + self.size


@mypyc_attr(acyclic=True)
class PackedSet(PackedMap):
    __slots__ = ()

    def large_footprint(self) -> int:
        return TABLE_BYTES + MEMBER_BYTES * self.count + self.size

    def get(self, name: bytes) -> Any:
        return None if self.search(name, SEPARATOR, len(self.data)) < 0 else b""

    def put(self, name: bytes, value: Any) -> Any:
        data = self.data
        at = self.search(name, SEPARATOR, len(data))
        if at < 0 and value is not None:
            self.data = data + (escape(name) + SEPARATOR)
            self.count += 1
            self.size += len(name)
        elif at >= 0 and value is None:
            self.data = data[:at] + data[at + 1 + len(escape(name)) :]
            self.count -= 1
            self.size -= len(name)
        return None if at < 0 else b""

    def _read(self, start: int, count: int) -> list[bytes]:
        end = len(self.data) - 1
        return unpack(self.data, offset_of(self.data, end, self.count, start), count, end > self.size + self.count)

    def name_at(self, position: int) -> bytes:
        return self._read(position, 1)[0]

    def names(self) -> list[bytes]:
        return self._read(0, self.count)

    def items(self) -> dict[bytes, Any]:
        return dict.fromkeys(self.names(), b"")


def is_intset(members: list[bytes]) -> bool:
    """Whether Redis would store these members as a sorted array of integers."""
    if len(members) > INTSET_MEMBERS_MAX:
        return False
    return all(_INTEGER.fullmatch(each) and (len(each) < 19 or -(1 << 63) <= int(each) < 1 << 63) for each in members)


def _sadd(contents: Contents, entry: Entry) -> None:
    SET.write(contents, entry[1], entry[2:], (b"",) * (len(entry) - 2))


def _srem(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    SET.write(contents, entry[1], entry[2:], (None,) * (len(entry) - 2))


class SetType(TableType):
    def pack(self, items: dict[bytes, Any], size: int) -> PackedMap:
        return PackedSet(pack(items), len(items), size)

    def dump(self, value: Any) -> Iterator[list[bytes]]:
        members = self.read(value)
        if members.count > SORT_SLICE:
            members = members.copy()
            yield from sorted_names(members.unpacked().dicts)
        else:
            yield sorted(members.names())

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return split("SADD", key, items)

    def encoding(self, value: Any) -> str:
        members = self.read(value)
        return "intset" if members.count <= INTSET_MEMBERS_MAX and is_intset(members.names()) else "hashtable"


SET: Final[SetType] = SetType(
    "set",
    Set,
    (PackedSet,),
    {
        "SADD": Effect(_sadd, "key members", repeated=1, version=versions.COLLECTIONS, adds=AFTER_KEY),
        "SREM": Effect(_srem, "key members", repeated=1, version=versions.COLLECTIONS, removes=AFTER_KEY),
    },
)
