"""Framing for the peer protocol. Each frame holds one msgpack array.

    +-----------------------+----------------------+
    | length, 4 bytes, big- | body: `length` bytes,|
    | endian, >= 1          | one msgpack array    |
    +-----------------------+----------------------+

Limits: A frame is at most `frame_bytes_max` bytes, or HELLO_BYTES_MAX until the handshake has shown that the peer
belongs to this cluster. Memory is allocated as bytes arrive, never for the declared length.

Unpacking a malicious body can use a lot of memory: empty arrays expand 70-fold, and msgpack preallocates the declared
length of an array. A body longer than HELLO_BYTES_MAX is therefore scanned first. It is rejected if it has too many
arrays or values, or a type that no message uses: a map, an extension or a long string.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final

import msgpack

from kvnode.packing import COPY_BYTES, Packing, pack_in_slices, unpack_in_slices

HELLO_BYTES_MAX: Final = 1024
LARGE_FRAME_BYTES: Final = 1024 * 1024
"""Copying and decoding a larger frame may take longer than a heartbeat interval."""
VALUES_MAX: Final = 4 * 1024 * 1024
"""Maximum number of values in one body. A request can have a million arguments and share a frame with others."""
ARRAYS_MAX: Final = 256 * 1024
"""Maximum number of arrays in one body. Each command is an array, and followers forward commands in batches.
"""

FIXED_SIZES: Final = bytes(
    [1] * 0x80  # positive fixint
    + [0] * 0x20  # fixmap, fixarray
    + list(range(1, 0x21))  # fixstr
    + [1, 0, 1, 1]  # nil, never used, false, true
    + [0] * 6  # binaries, extensions
    + [5, 9, 2, 3, 5, 9, 2, 3, 5, 9]  # floats, integers
    + [0] * 12  # extensions, strings, arrays, maps
    + [1] * 0x20  # negative fixint
)
"""The encoded size of a msgpack value, indexed by its first byte, or 0 if that byte does not determine the size."""
_LENGTH_BYTES: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDC: 2, 0xDD: 4}
"""The size of the length field that follows the first byte of a binary, string or array."""

_BIN32: Final = b"\xc6"
_pack_length: Final = struct.Struct(">I").pack
_unpack: Final = msgpack.unpackb
_packing: Final = Packing()


class FrameError(Exception):
    """A peer sent an invalid message, so the link must be closed."""


class Frames:
    """Splits the byte stream of one link into frames.

    `fault` is None, or the reason why the link must be closed, for the server log. `frame_bytes_max` may be changed at
    any time and applies to frames whose length has not been read yet.
    """

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self.fault: str | None = None
        self._held = bytearray()  # an incomplete frame
        self._wanted = 0  # the size that `_held` must reach before it is parsed again
        self._parts: list[bytes] = []  # the incomplete body of a large frame
        self.missing = 0  # the bytes that this body lacks

    @property
    def is_partial(self) -> bool:
        """Whether only a part of the latest frame has arrived."""
        return bool(self.missing or self._held)

    def copy(self) -> Frames:
        """Return a splitter that continues from the same point of the stream."""
        other = Frames(self.frame_bytes_max)
        other.fault, other._wanted, other.missing = self.fault, self._wanted, self.missing
        other._held, other._parts = self._held.copy(), self._parts.copy()
        return other

    def feed(self, data: bytes) -> list[bytes]:
        """Consume received bytes, and return the bodies of the frames that they complete, in order.

        On a protocol error, set `fault` and return the frames before the error. All later input is ignored.
        """
        bodies: list[bytes] = []
        if self.fault is not None:
            return bodies
        if self.missing:
            part = data[: self.missing]
            self._parts.append(part)
            self.missing -= len(part)
            if self.missing:
                return bodies
            bodies.append(b"".join(self._parts))  # Unlike other ways to copy, this lets the pulse thread run.
            data, self._parts = data[len(part) :], []
        elif self._held:
            self._held += data
            if len(self._held) < self._wanted:
                return bodies
            data, self._held = bytes(self._held), bytearray()
        size, position, end = len(data), 0, 4
        while end <= size:
            length = data[position] << 24 | data[position + 1] << 16 | data[position + 2] << 8 | data[position + 3]
            if not 0 < length <= self.frame_bytes_max:
                self.fault = f"invalid frame length {length} (must be 1 to {self.frame_bytes_max} bytes)"
                return bodies
            end += length
            if end > size:
                break
            bodies.append(data[position + 4 : end])
            position, end = end, end + 4
        if end - position > LARGE_FRAME_BYTES:
            self._parts, self.missing = [data[position + 4 :]], end - size
        elif position < size:
            self._held, self._wanted = bytearray(data[position:]), end - position
        return bodies


def frame(message: Sequence[Any], expected_bytes: int = 0) -> bytes:
    """Encode a message as a frame. Pass its approximate size if it may be large."""
    if expected_bytes > COPY_BYTES:
        slices = pack_in_slices(message)
        return b"".join([_pack_length(sum(map(len, slices))), *slices])
    body = _packing.pack(message)
    return _pack_length(len(body)) + body


def frame_head(message: Sequence[Any], size: int) -> bytes:
    """Encode the start of a frame that has one more field, a binary value of `size` bytes, which the caller sends."""
    head = _packing.pack([*message, None])[:-1] + _BIN32 + _pack_length(size)
    return _pack_length(len(head) + size) + head


def unpack(body: bytes) -> list[Any]:
    """Decode a frame body. Raises FrameError unless it is exactly one msgpack array within the limits."""
    if len(body) > HELLO_BYTES_MAX:
        try:
            _refuse_too_many(body)
        except IndexError:
            raise FrameError("not a msgpack message: the data is truncated") from None
    try:
        if len(body) > COPY_BYTES:
            message = unpack_in_slices(body, 0, len(body), use_list=True)
        else:  # No length limits are needed, because by default msgpack rejects lengths that exceed the body's size.
            message = _unpack(body, max_ext_len=0, ext_hook=_no_extension)
    except Exception as error:  # msgpack raises many exception types, including ValueError and RecursionError.
        raise FrameError(f"not a msgpack message: {type(error).__name__}: {error}") from error
    if type(message) is not list:
        raise FrameError(f"a message must be an array, got {type(message).__name__}")
    return message


def _refuse_too_many(body: bytes) -> None:
    """Raise FrameError if the body declares too many arrays or values, or IndexError if it is truncated.

    The scan is linear and does not need to track how the arrays are nested.
    """
    values_max = min(len(body), VALUES_MAX)
    at = arrays = 0
    values = missing = 1  # values declared so far, and how many of them are still to be scanned
    while missing:
        missing -= 1
        head = body[at]
        if head == 0xC4:  # Most values are short binaries.
            at += 2 + body[at + 1]
        elif whole_size := FIXED_SIZES[head]:
            at += whole_size
        elif head & 0xF0 == 0x90 or head in (0xDC, 0xDD):
            count, at = read_array_head(body, at)
            missing += count
            values += count
            arrays += 1
            if values > values_max or arrays > ARRAYS_MAX:
                raise FrameError("the message has too many values")
        elif head in _LENGTH_BYTES:
            length, at = _read_length(body, at)
            at += length
        else:
            raise FrameError("the message contains a map, an extension type or a long string")


def read_array_head(data: bytes, at: int) -> tuple[int, int]:
    """Return the length of the array at offset `at`, and the offset of its first element.

    Raises FrameError if the value is not an array, or IndexError if the data is truncated.
    """
    head = data[at]
    if 0x90 <= head < 0xA0:
        return head & 0x0F, at + 1
    if head not in (0xDC, 0xDD):
        raise FrameError("expected an array")
    return _read_length(data, at)


def skip_binary(data: bytes, at: int) -> int:
    """Return the offset after the binary value at offset `at`. Raises the same errors as `read_array_head`."""
    head = data[at]
    if head == 0xC4:
        return at + 2 + data[at + 1]
    if head not in (0xC5, 0xC6):
        raise FrameError("expected a binary value")
    length, at = _read_length(data, at)
    return at + length


def _read_length(data: bytes, at: int) -> tuple[int, int]:
    """Return the length field of the value at offset `at`, and the offset after that field."""
    end = at + 1 + _LENGTH_BYTES[data[at]]
    if end > len(data):
        raise IndexError("the data ends inside a length field")
    return int.from_bytes(data[at + 1 : end], "big"), end


def _no_extension(code: int, data: bytes) -> Any:
    raise FrameError(f"the message contains unsupported extension type {code}")
