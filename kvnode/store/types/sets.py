"""Sets: tables whose names are the members and whose values are empty."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode import versions
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect, Entry, existing, split
from kvnode.store.table import SORT_SLICE, TABLE_BYTES, Table, sorted_names
from kvnode.store.types.tables import TableType

MEMBER_BYTES: Final = 90
"""The memory that a member takes in addition to its bytes."""
INTSET_MEMBERS_MAX: Final = 512

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


class Set(Table):
    def footprint(self) -> int:
        return TABLE_BYTES + MEMBER_BYTES * self.count + self.size


def is_intset(members: Table) -> bool:
    """Whether Redis would store these members as a sorted array of integers."""
    if members.count > INTSET_MEMBERS_MAX:
        return False
    for dict_ in members.dicts:
        for member in dict_:
            if not _INTEGER.fullmatch(member) or not -(1 << 63) <= int(member) < 1 << 63:
                return False
    return True


def _sadd(contents: Contents, entry: Entry) -> None:
    SET.write(contents, entry[1], entry[2:], [b""] * (len(entry) - 2))


def _srem(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    SET.write(contents, entry[1], entry[2:], [None] * (len(entry) - 2))


class SetType(TableType):
    def dump(self, value: Any) -> Iterator[list[bytes]]:
        members = self.read(value)
        if members.count > SORT_SLICE:
            members = members.copy()
            yield from sorted_names(members.dicts)
        else:
            yield sorted([member for dict_ in members.dicts for member in dict_])

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return split("SADD", key, items)

    def encoding(self, value: Any) -> str:
        return "intset" if is_intset(self.read(value)) else "hashtable"


SET: Final[SetType] = SetType(
    "set",
    Set,
    {
        "SADD": Effect(_sadd, "key members", repeated=1, version=versions.COLLECTIONS),
        "SREM": Effect(_srem, "key members", repeated=1, version=versions.COLLECTIONS),
    },
)
