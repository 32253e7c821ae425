"""Predicts what a key counts toward kvnode's `used_memory_dataset`. A test compares this with a real import."""

from __future__ import annotations

from typing import Any

from kvclient.migration.pieces import (
    HASH,
    LIST,
    NO_EXPIRY,
    SET,
    STREAM,
    STRING,
    ZSET,
    Entries,
    Group,
    field_expiry,
    size_of,
)

_KEY_BYTES, _EXPIRY_BYTES = 140, 110
_OVERHEAD = {STRING: (0, 0), LIST: (900, 50), SET: (350, 90), HASH: (350, 115), ZSET: (1000, 195), STREAM: (3650, 16)}
"""The bytes that a value, and each of its elements, takes in addition to the data."""
_PACKED_OVERHEAD = {**_OVERHEAD, LIST: (33, 1), SET: (33, 1), HASH: (33, 2), ZSET: (33, 9)}
_PACKED_COUNT_MAX, _PACKED_BYTES_MAX = 128, 4096
"""A collection within both limits is packed into one string."""
_PACKED_TIMES_OVERHEAD = 121, 9
_GROUP_BYTES, _CONSUMER_BYTES, _PENDING_BYTES = 129, 117, 286
_BLOCK_BYTES = 105
"""A stream's small entries share blocks. A large entry has its own, which takes this much."""


class Footprint:
    """Adds up the pieces of one value. `length` counts as in Large, and `largest` is what `value_bytes_max` limits."""

    __slots__ = ("_bytes", "_groups_bytes", "_times", "_times_bytes", "_type", "largest", "length")

    def __init__(self, type: bytes) -> None:
        self._type = type
        self._bytes = self._groups_bytes = self._times = self._times_bytes = self.length = self.largest = 0

    def add(self, piece: Any) -> None:
        if self._type == STRING:
            self._bytes = self.length = self.largest = self.length + len(piece)
        elif self._type != STREAM:
            sizes = list(map(len, piece[::2] if self._type == ZSET else piece))
            self._add_elements(len(sizes) // 2 if self._type == HASH else len(sizes), sizes)
            if times := field_expiry(piece):  # The times are a sorted set.
                self._times_bytes += size_of([*times])
                self._times += len(times)
        elif isinstance(piece, Entries):
            self._add_elements(len(piece.entries), [size_of(flat) for _, flat in piece.entries])
            self._bytes += sum(1 + 2 * len(flat) for _, flat in piece.entries)
            for each in piece.pending:
                self._groups_bytes += _PENDING_BYTES + 2 * len(each.group) + 3 * len(each.consumer)
        elif isinstance(piece, Group):
            self._groups_bytes += _GROUP_BYTES + len(piece.name)
            self._groups_bytes += sum(_CONSUMER_BYTES + len(piece.name) + len(name) for name in piece.consumers)

    def _add_elements(self, count: int, sizes: list[int]) -> None:
        self.length += count
        self._bytes += sum(sizes)
        self.largest = max(self.largest, max(sizes, default=0))

    def total(self, key: bytes, expires_ms: int, length: int | None = None) -> int:
        """Return the bytes of the key and its value. With `length`, the pieces are a sample of so many elements."""
        count = length or self.length
        scale = count / self.length if self.length else 1
        data = int(self._bytes * scale)
        is_packed = count <= _PACKED_COUNT_MAX and data <= _PACKED_BYTES_MAX
        fixed, each = (_PACKED_OVERHEAD if is_packed else _OVERHEAD)[self._type]
        data += each * count
        if self._times:
            for_times, each = _PACKED_TIMES_OVERHEAD if is_packed else _OVERHEAD[ZSET]
            data += for_times + int((self._times_bytes + each * self._times) * scale) + 2 * (_EXPIRY_BYTES + len(key))
        if self._type == STREAM:
            data += min(_BLOCK_BYTES * count, 2 * count + data // 6) + int(self._groups_bytes * scale)
        expiry = 0 if expires_ms == NO_EXPIRY else _EXPIRY_BYTES + len(key)
        return _KEY_BYTES + len(key) + expiry + fixed + data
