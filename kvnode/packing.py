"""Calls msgpack cheaply for small values, and in slices for large ones.

msgpack holds the GIL, for longer than an election timeout if a value has millions of fields. Between two slices, the
pulse thread can send heartbeats (runtime/pulse.py).

A copy of many megabytes is slow too, because each new page faults. Large binaries therefore bypass msgpack's buffers.
They are copied by `copy_in_slices`, or by `bytes.join`, which releases the GIL.
"""

from __future__ import annotations

import time
from io import BytesIO
from itertools import islice
from typing import Any, Final

import msgpack

KEPT_BYTES_MAX: Final = 4 * 1024 * 1024
"""A packer's buffer never shrinks, so the packer is replaced after packing a value larger than this."""
SLICE_BYTES: Final = 256 * 1024
COPY_BYTES: Final = 2 * 1024 * 1024
"""The most that is copied in one step."""
DEPTH_MAX: Final = 8
"""Arrays that are nested more deeply are decoded in one step. No record or message has them."""
_BIN32: Final = b"\xc6"

_pack: Final = msgpack.Packer().pack
_unpack: Final = msgpack.unpackb


class Packing:
    """A reusable packer. `msgpack.packb` creates a packer per call, which costs more than packing a record.

    Values must consist of built-in types. Packing then runs no Python code, so another thread cannot interrupt it."""

    def __init__(self) -> None:
        self._packer = msgpack.Packer()

    def pack(self, value: Any) -> bytes:
        data: bytes = self._packer.pack(value)
        if len(data) > KEPT_BYTES_MAX:
            self._packer = msgpack.Packer()
        return data


def pack_fields(fields: Any) -> Any:
    """Pack an array of any size that is stored as one value, such as a stream entry or a receipt."""
    return b"".join(pack_in_slices(fields)) if is_large(tuple(fields)) else _pack(fields)


def unpack_fields(data: bytes) -> Any:
    return unpack_in_slices(data, 0, len(data), use_list=True) if len(data) > COPY_BYTES else _unpack(data)


def copy_in_slices(data: Any, start: int, end: int) -> bytes:
    """Return `bytes(data[start:end])` of bytes or a bytearray."""
    end = min(end, len(data))
    with memoryview(data) as view:
        if end - start <= COPY_BYTES:
            return bytes(view[start:end])
        copy = BytesIO(bytes(end - start))  # It writes into these bytes, and `getvalue` returns them.
        for at in range(start, end, COPY_BYTES):
            _release_gil()
            copy.write(view[at : min(at + COPY_BYTES, end)])
    return copy.getvalue()


def splice_in_slices(string: bytearray, start: int, count: int, data: bytes) -> bytes:
    """Replace up to `count` bytes from `start` on with `data`, and return them."""
    end = min(start + count, len(string))
    removed = copy_in_slices(string, start, end)
    del string[start + len(data) : end]
    for at in range(0, len(data), COPY_BYTES):
        if at:
            _release_gil()
        piece = data[at : at + COPY_BYTES]
        string[start + at : min(start + at + len(piece), end)] = piece  # Beyond `end`, this inserts.
    return removed


def pack_in_slices(array: Any) -> list[bytes]:
    """Return the bytes of `msgpack.packb` in slices. A large binary is a slice of its own, and is not copied."""
    packer = msgpack.Packer(autoreset=False)
    slices: list[bytes] = []
    _pack_array(packer, array, slices)
    return [*slices, packer.bytes()]


def _pack_array(packer: Any, array: Any, slices: list[bytes]) -> None:
    packer.pack_array_header(len(array))
    for value in array:
        if type(value) is list or (type(value) is tuple and is_large(value)):
            _pack_array(packer, value, slices)
        elif type(value) is bytes and len(value) >= SLICE_BYTES:
            slices += packer.bytes(), _BIN32 + len(value).to_bytes(4, "big"), value
            packer.reset()
        else:
            packer.pack(value)
            if len(packer.getbuffer()) >= SLICE_BYTES:
                slices.append(packer.bytes())
                packer.reset()
                _release_gil()


def is_large(fields: tuple[Any, ...]) -> bool:
    """Whether a tuple may exceed a slice."""
    size = len(fields)
    for field in fields:
        if type(field) is bytes:
            size += len(field)
        elif type(field) is list or (type(field) is tuple and is_large(field)):
            return True
        if size >= SLICE_BYTES:
            return True
    return False


def unpack_in_slices(data: bytes, start: int, end: int, *, use_list: bool) -> Any:
    """Return the same value as `msgpack.unpackb` of `data[start:end]`. Raises ValueError if the data is invalid."""
    reader = _SlicedReader(data, start, end, use_list)
    (value,) = reader.read(1, 0)
    if reader.at < end:
        raise ValueError("other data follows the value")
    return value


class _SlicedReader:
    """Gives msgpack the values that fit in a slice, and takes larger arrays and binaries apart itself."""

    def __init__(self, data: bytes, start: int, end: int, use_list: bool) -> None:
        self.at = start
        self._data = data
        self._end = end
        self._use_list = use_list

    def read(self, count: int, depth: int) -> list[Any]:
        values: list[Any] = []
        while len(values) < count:
            _release_gil()
            values += self._read_within(SLICE_BYTES, count - len(values)) or [self._read_large(depth)]
        return values

    def _unpacker(self, size: int) -> Any:
        if self.at >= self._end:
            raise ValueError("the value is incomplete")
        # The size of the buffer also limits the declared lengths.
        unpacker = msgpack.Unpacker(use_list=self._use_list, max_buffer_size=self._end - self.at)
        unpacker.feed(memoryview(self._data)[self.at : min(self.at + size, self._end)])
        return unpacker

    def _read_within(self, size: int, count: int) -> list[Any]:
        """Read up to `count` values that end within the next `size` bytes."""
        values, start, unpacker = [], self.at, self._unpacker(size)
        for value in islice(unpacker, count):
            values.append(value)
            self.at = start + unpacker.tell()
        return values

    def _read_array_head(self) -> int:
        unpacker = self._unpacker(5)
        count: int = unpacker.read_array_header()
        self.at += unpacker.tell()
        return count

    def _read_large(self, depth: int) -> Any:
        data, left = self._data, self._end - self.at
        head = data[self.at]
        if head == _BIN32[0]:
            start = self.at + 5
            self.at = start + int.from_bytes(data[self.at + 1 : start], "big")
            if self.at <= self._end:
                return copy_in_slices(data, start, self.at)
        elif (head >> 4 == 9 or head in (0xDC, 0xDD)) and depth < DEPTH_MAX and left > SLICE_BYTES:  # an array
            values = self.read(self._read_array_head(), depth + 1)
            return values if self._use_list else tuple(values)
        elif values := self._read_within(left, 1):
            return values[0]
        raise ValueError("the value is incomplete")


def _release_gil() -> None:
    time.sleep(0)
