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
from typing import TYPE_CHECKING, Any, Final

from kvnode.store.digits import short_number
from kvnode.store.table import Garbage, Table
from kvnode.store.types.sorted_table import SortedTable
from kvnode.store.types.stream_blocks import ID_BYTES as ID_BYTES
from kvnode.store.types.stream_entries import Entries

if TYPE_CHECKING:
    from mypy_extensions import i64

DASH: Final = 0x2D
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

HEADER: Final = Struct(">16s16sq")
GROUP: Final = Struct(">16sq")
SEEN: Final = Struct(">q")
DELIVERY: Final = Struct(">qq")
DELIVERY_BYTES: Final = 16

HEADER_PART: Final = b"header"
ENTRIES_PART: Final = b"entries"
STREAM_BYTES: Final = 400


def pack_id(ms: int, seq: int) -> bytes:
    return ms.to_bytes(8, "big") + seq.to_bytes(8, "big")


def short_id(text: bytes) -> bytes | None:
    """Parse `ms-seq` in its usual form, which is two short numbers. Return None for any other text."""
    dash = len(text) - 2
    while dash > 0 and text[dash] != DASH:
        dash -= 1
    if dash <= 0:
        return None
    ms, seq = short_number(text, 0, dash), short_number(text, dash + 1, len(text))
    return None if ms < 0 or seq < 0 else pack_id(ms, seq)


def split_id(id_: bytes) -> tuple[int, int]:
    return _number_at(id_, 0), _number_at(id_, 8)


def _number_at(id_: bytes, at: i64) -> int:
    """Once compiled, this is faster than `struct`. The first byte is added last, because a machine word has a sign."""
    highest = id_[at]
    number: i64 = 0
    for each in range(at + 1, at + 8):
        number = number << 8 | id_[each]
    rest: int = number
    return (highest << 56) + rest if highest else rest


def format_id(id_: bytes) -> bytes:
    ms, seq = split_id(id_)
    return b"%d-%d" % (ms, seq)


def scope(name: bytes) -> bytes:
    """Return the prefix of the names that belong to a group or consumer. No scope is a prefix of another."""
    return len(name).to_bytes(4, "big") + name


def owned_name(pending_name: bytes, delivery: bytes) -> bytes:
    """Return the name in `owned` for an element of `pending`."""
    return pending_name[:-ID_BYTES] + scope(delivery[DELIVERY_BYTES:]) + pending_name[-ID_BYTES:]


class Header:
    """A stream's last id, highest deleted id and number of entries ever added.

    It is replaced and never changed, because the journal and the copies of a stream share it."""

    def __init__(self, last_id: bytes, deleted_id: bytes, added: int) -> None:
        self.last_id = last_id
        self.deleted_id = deleted_id
        self.added = added


EMPTY_HEADER: Final = Header(ZERO_ID, ZERO_ID, 0)


class Stream(Table):
    """A stream with its entries and consumer groups.

    The stream is a Table only so that `Contents.put_element` can replace its header, or all its entries at once."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.header = EMPTY_HEADER
        self.entries = Entries(garbage)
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

    def unpacked_bytes(self) -> int:
        return self.entries.unpacked_bytes()

    def copy(self) -> Stream:
        """This takes microseconds, because the tables share their chunks with the copy."""
        copy = Stream(self.garbage)
        copy.header, copy.entries, copy.groups = self.header, self.entries.copy(), self.groups.copy()
        copy.consumers, copy.pending, copy.owned = self.consumers.copy(), self.pending.copy(), self.owned.copy()
        return copy

    def last_id(self) -> bytes:
        return self.header.last_id

    def deleted_id(self) -> bytes:
        """Return the highest id that XDEL has deleted."""
        return self.header.deleted_id

    def added(self) -> int:
        """Return the number of entries that were ever added."""
        return self.header.added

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
        return self.entries.count > 0 and self.deleted_id() >= id_ and self.deleted_id() >= self.entries.first()

    def added_up_to(self, id_: bytes) -> int:
        """Return how many entries were ever added up to and including `id_`, or UNKNOWN. Only the ends are known."""
        added, last_id, count = self.added(), self.last_id(), self.entries.count
        if not added or id_ == last_id or (not count and id_ < last_id):
            return added
        if id_ > self.first_id() or self.has_gap_from(ZERO_ID):
            return UNKNOWN
        return added - count + int(id_ == self.first_id())
