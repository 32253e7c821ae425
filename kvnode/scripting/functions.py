"""The functions that Python provides to Lua, mainly the libraries `bit` and `struct`.

They take and return strings and numbers. An argument of nil arrives as False, and one of any other type as True.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, Literal

from kvnode.scripting.source import safe_code

FORMAT_BYTES_MAX: Final = 1_000
SIZES: Final = {"b": 1, "B": 1, "h": 2, "H": 2, "l": 8, "L": 8, "T": 8, "f": 4, "d": 8}
_OPTION: Final = re.compile(r"[!iIc][0-9]*|.", re.DOTALL)

Value = bytes | int | float
Order = Literal["little", "big"]


class ArgumentError(Exception):
    """An invalid argument. `text` becomes part of the error that the script sees."""

    def __init__(self, index: int, text: str) -> None:
        super().__init__(index, text)
        self.index = index
        self.text = text


def _number(values: tuple[Value, ...], index: int) -> int | float:
    """Return an argument as a number. As in Lua, a numeric string is converted."""
    if index >= len(values):
        raise ArgumentError(index + 1, "number expected, got no value")
    value = values[index]
    if isinstance(value, bool):
        raise ArgumentError(index + 1, "number expected" if value else "number expected, got nil")
    if not isinstance(value, bytes):
        return value
    text = value.partition(b"\0")[0].lower()
    if b"_" not in text:
        with suppress(ValueError):
            return float.fromhex(text.decode("ascii")) if b"x" in text else float(text)
    raise ArgumentError(index + 1, "number expected, got string")


def _long(number: float) -> int:
    """Convert to a 64-bit integer as C does on x86-64."""
    return int(number) if -(2**63) <= number < 2**63 else -(2**63)


def _text(values: tuple[Value, ...], index: int) -> bytes:
    value = values[index] if index < len(values) else False
    if isinstance(value, bool):
        raise ArgumentError(index + 1, "string expected" if value else "string expected, got nil")
    return value if isinstance(value, bytes) else b"%.14g" % value


# bit


def _unsigned(values: tuple[Value, ...], index: int) -> int:
    """As in LuaBitOp, the addition rounds the number and moves its low 32 bits to the end of the mantissa."""
    return int.from_bytes(struct.pack("<d", _number(values, index) + 1.5 * 2**52)[:4], "little")


def _signed(number: int) -> int:
    number &= 0xFFFFFFFF
    return number - 2**32 if number & 0x80000000 else number


def _reduce(values: tuple[Value, ...], combine: Callable[[int, int], int]) -> int:
    result = _unsigned(values, 0)
    for index in range(1, len(values)):
        result = combine(result, _unsigned(values, index))
    return _signed(result)


def _shift(values: tuple[Value, ...], shift: Callable[[int, int], int]) -> int:
    return _signed(shift(_unsigned(values, 0), _unsigned(values, 1) & 31))


def _hex(values: tuple[Value, ...]) -> bytes:
    digits = _signed(_unsigned(values, 1)) if len(values) > 1 else 8
    size = min(abs(digits), 8)
    text = b"%08x" % _unsigned(values, 0)
    return (text.upper() if digits < 0 else text)[8 - size :]


BITS: Final[dict[bytes, Callable[[tuple[Value, ...]], Value]]] = {
    b"tobit": lambda values: _signed(_unsigned(values, 0)),
    b"bnot": lambda values: _signed(~_unsigned(values, 0)),
    b"band": lambda values: _reduce(values, int.__and__),
    b"bor": lambda values: _reduce(values, int.__or__),
    b"bxor": lambda values: _reduce(values, int.__xor__),
    b"lshift": lambda values: _shift(values, lambda number, by: number << by),
    b"rshift": lambda values: _shift(values, lambda number, by: number >> by),
    b"arshift": lambda values: _shift(values, lambda number, by: _signed(number) >> by),
    b"rol": lambda values: _shift(values, lambda number, by: number << by | number >> (32 - by)),
    b"ror": lambda values: _shift(values, lambda number, by: number >> by | number << (32 - by)),
    b"bswap": lambda values: _signed(int.from_bytes(_unsigned(values, 0).to_bytes(4, "little"), "big")),
    b"tohex": _hex,
}


# struct: https://github.com/redis/redis/blob/7.0/deps/lua/src/lua_struct.c defines the format letters.


def _options(values: tuple[Value, ...], *, skip_unknown: bool = False) -> Iterator[tuple[str, int, Order, int]]:
    """Yield each format option's letter, size, byte order and alignment. The size of a bare `c` is -1."""
    text = _text(values, 0).partition(b"\0")[0]
    if len(text) > FORMAT_BYTES_MAX:
        raise ArgumentError(1, "format too long")
    order: Order = "little"
    align = 1
    for option in _OPTION.findall(text.decode("latin-1")):
        letter, count = option[0], int(option[1:] or -1)
        if count >= 2**31:
            raise ArgumentError(1, "integral size overflow")
        if letter in "<>=":
            order = "big" if letter == ">" else "little"
        elif letter == "!":
            align = count if count >= 0 else 8
            if align.bit_count() != 1:
                raise ArgumentError(1, "alignment is not a power of 2")
        elif letter in "iI":
            if count > 32:
                raise ArgumentError(1, f"integral size {count} is larger than limit of 32")
            yield letter, count if count >= 0 else 4, order, align
        elif letter == "c":
            yield letter, count, order, 1
        elif letter in "xs":
            yield letter, 1, order, 1
        elif letter in SIZES:
            yield letter, SIZES[letter], order, align
        elif letter != " " and not (skip_unknown and letter.isascii() and letter.isalnum()):
            raise ArgumentError(1, f"invalid format option '{letter}'")


def _padding(position: int, size: int, align: int) -> int:
    size = min(size, align)
    return (size - (position & (size - 1))) & (size - 1) if size else 0


def _float(code: str, number: float) -> bytes:
    try:
        return struct.pack(code, number)
    except OverflowError:  # C converts such a number to infinity.
        return struct.pack(code, float("inf") if number > 0 else float("-inf"))


def _pack(values: tuple[Value, ...]) -> bytes:
    packed = bytearray()
    index = 1
    for letter, size, order, align in _options(values):
        if letter == "x":
            packed.append(0)
            continue
        if index >= len(values):
            raise ArgumentError(index + 1, f"{'string' if letter in 'cs' else 'number'} expected, got nil")
        if letter in "cs":
            text = _text(values, index)
            size = len(text) if letter == "s" or size == 0 else abs(size)
            if len(text) < size:
                raise ArgumentError(index + 1, "string too short")
            packed += text[:size] + b"\0" * (letter == "s")
        else:
            packed += bytes(_padding(len(packed), size, align))
            number = _number(values, index)
            if letter in "fd":
                packed += _float((">" if order == "big" else "<") + letter, number)
            else:
                bits = 0 if number >= 2**64 else int(number) if number >= 0 else _long(number) % 2**64
                packed += (bits & (1 << 8 * size) - 1).to_bytes(size, order)
        index += 1
    return bytes(packed)


def _unpack(values: tuple[Value, ...]) -> tuple[Value, ...]:
    data = _text(values, 1)
    at = _long(_number(values, 2)) - 1 if len(values) > 2 and values[2] is not False else 0
    if at < 0:
        raise ArgumentError(3, "offset must be 1 or greater")
    found: list[Value] = []
    for letter, size, order, align in _options(values):
        if letter == "s":
            end = data.find(b"\0", at)
            if end < 0:
                raise ArgumentError(2, "unfinished string in data")
            found.append(data[at:end])
            at = end + 1
            continue
        if letter == "c" and size == 0:
            if not found:
                raise ArgumentError(1, "format 'c0' needs a previous size")
            size = _long(_number((found.pop(),), 0)) % 2**64
        size = abs(size)
        at += _padding(at, size, align)
        if at + size > len(data):
            raise ArgumentError(2, "data string too short")
        piece = data[at : at + size]
        at += size
        if letter == "c":
            found.append(piece)
        elif letter in "fd":
            found.append(struct.unpack((">" if order == "big" else "<") + letter, piece)[0])
        elif letter != "x":
            low = piece[:8] if order == "little" else piece[-8:]
            found.append(int.from_bytes(low, order, signed=letter.islower()))
    return (*found, at + 1)


def _size(values: tuple[Value, ...]) -> int:
    total = 0
    for letter, size, _, align in _options(values, skip_unknown=True):
        if letter == "s" or (letter == "c" and size == 0):
            raise ArgumentError(1, "variable-size format in 'size'" if letter == "s" else "variable-length format")
        total += abs(size) + _padding(total, abs(size), align)
    return total


def pack_float(number: float) -> bytes:
    """Encode a number as a MessagePack float. Like cmsgpack, use 32 bits if that is exact."""
    single = _float(">f", number)
    return b"\xca" + single if unpack_float(single) == number else b"\xcb" + struct.pack(">d", number)


def unpack_float(data: bytes) -> float:
    number: float = struct.unpack(">f" if len(data) == 4 else ">d", data)[0]
    return number


def _safe_code(values: tuple[Value, ...]) -> tuple[bytes | None, bytes | None]:
    try:
        return safe_code(_text(values, 0)), None
    except ValueError as problem:
        return None, f"user_script: {problem}".encode()


_FUNCTIONS: Final[dict[bytes, Callable[[tuple[Value, ...]], Any]]] = {
    **BITS,
    b"pack": _pack,
    b"unpack": _unpack,
    b"size": _size,
    b"sha1hex": lambda values: hashlib.sha1(_text(values, 0), usedforsecurity=False).hexdigest().encode(),
    b"safe_code": _safe_code,
}


def call_function(name: bytes, arguments: tuple[Value, ...]) -> tuple[Any, ...]:
    """Return True and the function's results, or False and an error message for the script."""
    try:
        found = _FUNCTIONS[name](arguments)
    except ArgumentError as error:
        return False, f"bad argument #{error.index} to '{name.decode()}' ({error.text})".encode()
    except (ValueError, OverflowError) as error:
        return False, f"{name.decode()}: {error}".encode()
    # Lua's numbers are floats, and lupa raises for an integer of more than 64 bits.
    return True, *[float(each) if type(each) is int else each for each in (found if type(found) is tuple else (found,))]
