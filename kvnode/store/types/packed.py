"""The packed form of small lists, sets, hashes and sorted sets: all elements in one string.

An object for each element would take 50 to 200 bytes more than its data. The string has a SEPARATOR before each element
and after the last, so the methods of `bytes` find, replace or list elements without unpacking the others. It exists
only in memory.

Safety: elements are escaped, so their data can never be taken for a separator.
"""

from __future__ import annotations

from typing import Any, Final

SEPARATOR: Final = b"\xf5"
EQUALS: Final = b"\xf6"
"""It stands between a hash field and its value."""
ESCAPE: Final = b"\xf7"
"""None of these three bytes occurs in UTF-8."""

PACKED_BYTES: Final = 32
"""The memory that a packed value takes in addition to its string."""
CREATED_BYTES: Final = 200
"""The memory that a new value takes in addition to its data until the commit, even if it is deleted before."""
UNPACKED_BYTES: Final = 100
"""The memory that an element takes in addition to its data while it is read."""

# Compiled code would otherwise look these methods up for each call.
find: Final[Any] = bytes.find
_rfind: Final[Any] = bytes.rfind
_split: Final[Any] = bytes.split
_is_ascii: Final[Any] = bytes.isascii


class Limit:
    """A limit on the number of elements and on the length of their data. Tests lower it."""

    def __init__(self, count: int, size: int) -> None:
        self.count = count
        self.size = size

    def allows(self, count: int, size: int) -> bool:
        return count <= self.count and size <= self.size


SMALL: Final = Limit(128, 4096)
"""A value within this limit is always packed. The time of a search grows with it."""
STAYS_PACKED: Final = Limit(160, 5120)
"""A packed value may grow up to this limit, so that one whose size hovers at SMALL is not converted by every write.

Between the two limits, the form depends on the value's history. Both forms count as the large one there, so that all
members count the same memory."""


def escape(item: bytes) -> bytes:
    if _is_ascii(item) is True:
        return item
    return item.replace(ESCAPE, b"\xf70").replace(SEPARATOR, b"\xf71").replace(EQUALS, b"\xf72")


def unescape(item: bytes) -> bytes:
    return item.replace(b"\xf72", EQUALS).replace(b"\xf71", SEPARATOR).replace(b"\xf70", ESCAPE)


def pack(items: Any) -> bytes:
    parts = [b""]
    for item in items:
        parts.append(escape(item))
    parts.append(b"")
    return SEPARATOR.join(parts)


def offset_of(data: bytes, end: int, count: int, position: int) -> int:
    """Return the offset of the separator before a position. `data` has `count` items, which end at `end`."""
    if position == 0:
        return 0
    if position == count:
        return end
    if position == count - 1:
        return _rfind(data, SEPARATOR, 0, end)  # type: ignore[no-any-return]
    offset: int = (
        find(data, SEPARATOR, 1) if position == 1 else find(data.replace(SEPARATOR, EQUALS, position), SEPARATOR)
    )
    return offset


def unpack(data: bytes, offset: int, count: int, is_escaped: bool) -> list[bytes]:
    """Return the `count` items after the separator at `offset`. `is_escaped` tells whether `data` has any ESCAPE."""
    items: list[bytes] = _split(data[offset + 1 :], SEPARATOR, count)
    items.pop()
    return [unescape(item) for item in items] if is_escaped else items
