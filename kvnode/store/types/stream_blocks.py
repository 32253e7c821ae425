"""Blocks of consecutive stream entries. A block is an immutable string, and its name is the id of its last entry.

    count    1 byte, below 128
    slots    for each entry, its id and the length of its fields in 2 bytes
    fields   for each entry, a msgpack array

A block of one entry is only that array, which starts with a byte above 127. A large entry is therefore never copied.
"""

from __future__ import annotations

from typing import Final

ID_BYTES: Final = 16
LENGTH_BYTES: Final = 2
SLOT_BYTES: Final = ID_BYTES + LENGTH_BYTES
COUNT_MAX: Final = 127
BLOCK_BYTES_MAX = 990
"""The limit on a block of several entries, which each change copies. It is not Final, so that tests can lower it."""

_COUNTS: Final = [bytes([count]) for count in range(COUNT_MAX + 1)]
_LENGTHS: Final = [length.to_bytes(LENGTH_BYTES, "big") for length in range(BLOCK_BYTES_MAX)]


def count_in(block: bytes) -> int:
    count = block[0]
    return count if count <= COUNT_MAX else 1


def size_in(block: bytes) -> int:
    """Return the bytes of the entries' ids and fields."""
    count = block[0]
    return len(block) - 1 - LENGTH_BYTES * count if count <= COUNT_MAX else ID_BYTES + len(block)


def _slot(position: int) -> int:
    return 1 + SLOT_BYTES * position


def _length(block: bytes, position: int) -> int:
    at = _slot(position) + ID_BYTES
    return 256 * block[at] + block[at + 1]


def _offset(block: bytes, position: int) -> int:
    """Return where an entry's fields start. The lengths are added up from the nearer end."""
    count = block[0]
    if 2 * position < count:
        offset = _slot(count)
        for each in range(position):
            offset += _length(block, each)
    else:
        offset = len(block)
        for each in range(position, count):
            offset -= _length(block, each)
    return offset


def id_at(name: bytes, block: bytes, position: int) -> bytes:
    at = _slot(position)
    return name if block[0] > COUNT_MAX else block[at : at + ID_BYTES]


def fields_at(block: bytes, position: int) -> bytes:
    if block[0] > COUNT_MAX:
        return block
    offset = _offset(block, position)
    return block[offset : offset + _length(block, position)]


def count_below(name: bytes, block: bytes, bound: bytes) -> int:
    """Return the number of entries whose ids are below `bound`."""
    if name < bound:
        return count_in(block)
    if id_at(name, block, 0) >= bound:
        return 0
    low, high = 1, block[0] - 1
    while low < high:
        middle = (low + high) >> 1
        if id_at(name, block, middle) < bound:
            low = middle + 1
        else:
            high = middle
    return low


def unpack_into(items: list[bytes], name: bytes, block: bytes, start: int, stop: int, reverse: bool) -> None:
    """Append the ids and fields of the entries at positions [start, stop)."""
    if block[0] > COUNT_MAX:
        if start < stop:
            items.append(name)
            items.append(block)
        return
    offset = _offset(block, stop if reverse else start)
    for done in range(stop - start):
        position = stop - 1 - done if reverse else start + done
        length = _length(block, position)
        items.append(id_at(name, block, position))
        items.append(block[offset - length : offset] if reverse else block[offset : offset + length])
        offset += -length if reverse else length


def without(block: bytes, start: int, stop: int) -> bytes:
    """Return a block that lacks the entries at positions [start, stop). At least one entry must remain."""
    count = block[0] - (stop - start)
    if count == 1:
        return fields_at(block, 0 if start else stop)
    middle = block[_slot(stop) : _offset(block, start)]
    return b"%b%b%b%b" % (_COUNTS[count], block[1 : _slot(start)], middle, block[_offset(block, stop) :])


def fit_together(left: bytes, right: bytes) -> bool:
    return size_in(left) + size_in(right) + LENGTH_BYTES * (count_in(left) + count_in(right)) < BLOCK_BYTES_MAX


def joined(left_name: bytes, left: bytes, right_name: bytes, right: bytes) -> bytes:
    """Return one block with the entries of two that fit together."""
    count = _COUNTS[count_in(left) + count_in(right)]
    return b"%b%b%b%b%b" % (count, _slots(left_name, left), _slots(right_name, right), _fields(left), _fields(right))


def _slots(name: bytes, block: bytes) -> bytes:
    return name + _LENGTHS[len(block)] if block[0] > COUNT_MAX else block[1 : _slot(block[0])]


def _fields(block: bytes) -> bytes:
    return block if block[0] > COUNT_MAX else block[_slot(block[0]) :]
