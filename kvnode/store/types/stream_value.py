"""A stream in memory: a few flat tables of bytes. Its dump holds the same names and values.

    table       name                               value
    entries     id                                 msgpack array of the fields and values
    groups      group                              last delivered id, entries read (-1 if unknown)
    consumers   scope(group), consumer             seen time
    pending     scope(group), id                   delivery time, delivery count, consumer
    owned       scope(group), scope(consumer), id  the same as in `pending`; this index is not dumped

The header holds the last id, the highest deleted id and the number of entries ever added.
An id is two big-endian 8-byte numbers, so ids sort as bytes. Other numbers also take 8 bytes.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final

import msgpack

from kvnode.store.table import Garbage, Table
from kvnode.store.types.sorted_table import SortedTable

ID_BYTES: Final = 16
ZERO_ID: Final = bytes(ID_BYTES)
MAX_ID: Final = b"\xff" * ID_BYTES
NUMBER_MAX: Final = 2**63 - 1
"""Counters stop here, so that they remain valid integer replies."""
UNKNOWN: Final = -1
"""As a group's number of entries read."""

NAME_BYTES_MAX: Final = 1024
"""The limit on the name of a group or consumer, which is repeated in each pending entry."""
FIELDS_MAX: Final = 20_000
"""The limit on the fields of an entry, which is packed and encoded in one step."""
END: Final = b"\xff" * (NAME_BYTES_MAX + 1)
"""Sorts after all names in a table, and after all names in a scope if it is appended to the scope."""

ID: Final = Struct(">QQ")
HEADER: Final = Struct(">16s16sq")
GROUP: Final = Struct(">16sq")
SEEN: Final = Struct(">q")
DELIVERY: Final = Struct(">qq")
DELIVERY_BYTES: Final = 16
EMPTY_HEADER: Final = HEADER.pack(ZERO_ID, ZERO_ID, 0)

HEADER_PART: Final = b"header"
ENTRIES_PART: Final = b"entries"
STREAM_BYTES: Final = 400

pack_fields: Final = msgpack.Packer().pack
unpack_fields: Final = msgpack.unpackb


def format_id(id_: bytes) -> bytes:
    return b"%d-%d" % ID.unpack(id_)


def scope(name: bytes) -> bytes:
    """Return the prefix of the names that belong to a group or consumer. No scope is a prefix of another."""
    return len(name).to_bytes(4, "big") + name


def owned_name(pending_name: bytes, delivery: bytes) -> bytes:
    """Return the name in `owned` for an element of `pending`."""
    return pending_name[:-ID_BYTES] + scope(delivery[DELIVERY_BYTES:]) + pending_name[-ID_BYTES:]


class Stream(Table):
    """The stream is a Table only so that `Contents.put_element` can replace its header, or all its entries at once."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.header = EMPTY_HEADER
        self.entries = SortedTable(garbage)
        self.groups = SortedTable(garbage)
        self.consumers = SortedTable(garbage)
        self.pending = SortedTable(garbage)
        self.owned = SortedTable(garbage)

    def put(self, name: bytes, value: Any) -> Any:
        old: Any
        if name == HEADER_PART:
            old, self.header = self.header, value
        else:
            old, self.entries = self.entries, value
        return old

    def dumped_tables(self) -> list[SortedTable]:
        return [self.entries, self.groups, self.consumers, self.pending]

    def footprint(self) -> int:
        size = STREAM_BYTES + self.entries.footprint() + self.groups.footprint() + self.consumers.footprint()
        return size + self.pending.footprint() + self.owned.footprint()

    def copy(self) -> Stream:
        """This takes microseconds, because the tables share their chunks with the copy."""
        copy = Stream(self.garbage)
        copy.header, copy.owned = self.header, self.owned.copy()
        copy.entries, copy.groups, copy.consumers, copy.pending = [table.copy() for table in self.dumped_tables()]
        return copy

    def last_id(self) -> bytes:
        return self.header[:ID_BYTES]

    def deleted_id(self) -> bytes:
        """Return the highest id that XDEL has deleted."""
        return self.header[ID_BYTES : 2 * ID_BYTES]

    def added(self) -> int:
        """Return the number of entries that were ever added."""
        return int.from_bytes(self.header[2 * ID_BYTES :], "big")

    def first_id(self) -> bytes:
        return self.entries.first() if self.entries.count else ZERO_ID

    def has_entry_after(self, id_: bytes) -> bool:
        return self.entries.count > 0 and self.entries.last() > id_

    def group(self, name: bytes) -> tuple[bytes, int]:
        """Return the last delivered id and the number of entries read. The group must exist."""
        last_id, read = GROUP.unpack(self.groups.get(name))
        return last_id, read

    def has_gap_from(self, id_: bytes) -> bool:
        """Whether XDEL may have deleted an entry at or after `id_` that was not at the front of the stream."""
        return self.entries.count > 0 and self.deleted_id() >= max(id_, self.entries.first())

    def added_up_to(self, id_: bytes) -> int:
        """Return how many entries were ever added up to and including `id_`, or UNKNOWN. Only the ends are known."""
        added, last_id, count = self.added(), self.last_id(), self.entries.count
        if not added or id_ == last_id or (not count and id_ < last_id):
            return added
        if id_ > self.first_id() or self.has_gap_from(ZERO_ID):
            return UNKNOWN
        return added - count + int(id_ == self.first_id())
