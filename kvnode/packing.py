"""Calls msgpack cheaply for small values, and in slices for large ones.

msgpack holds the GIL, for longer than an election timeout if a value has millions of fields. Between two slices, the
pulse thread can send heartbeats (runtime/pulse.py).
"""

from __future__ import annotations

import time
from typing import Any, Final

import msgpack

KEPT_BYTES_MAX: Final = 4 * 1024 * 1024
"""A packer's buffer never shrinks, so the packer is replaced after packing a value larger than this."""
SLICE_BYTES: Final = 256 * 1024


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


def pack_in_slices(array: list[Any]) -> bytes:
    """Return the same bytes as `msgpack.packb`. It divides only lists, and tuples that end with a list."""
    packer = msgpack.Packer(autoreset=False)
    slices: list[bytes] = []
    _pack_array(packer, array, slices)
    return b"".join([*slices, packer.bytes()])


def _pack_array(packer: Any, array: Any, slices: list[bytes]) -> None:
    packer.pack_array_header(len(array))
    for value in array:
        if type(value) is list or (type(value) is tuple and value and type(value[-1]) is list):
            _pack_array(packer, value, slices)
            continue
        packer.pack(value)
        if len(packer.getbuffer()) >= SLICE_BYTES:
            slices.append(packer.bytes())
            packer.reset()
            _release_gil()


def unpack_in_slices(data: bytes) -> Any:
    """Return the same value as `msgpack.unpackb` with arrays as tuples. Raises ValueError if the data is invalid."""
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=len(data))  # This also limits the declared lengths.
    for start in range(0, len(data), SLICE_BYTES):
        _release_gil()
        unpacker.feed(data[start : start + SLICE_BYTES])
        for value in unpacker:
            if unpacker.tell() < len(data):
                raise ValueError("other data follows the value")
            return value
    raise ValueError("the value is incomplete")


def _release_gil() -> None:
    time.sleep(0)
