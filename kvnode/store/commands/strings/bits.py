"""Bitmap commands. https://redis.io/docs/latest/commands/?group=bitmap

Bit 0 is the highest bit of the first byte. Long values are processed in pieces, each as one integer.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import and_, or_, xor
from typing import Any, Final, NamedTuple

from kvnode.reply import CommandError, Reply
from kvnode.store import events
from kvnode.store.commands.strings.ranges import allow, is_backward, positions, read, size_of, string_at, write
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import keyword, parse_int64, syntax_error
from kvnode.store.execution.slicing import SNAPSHOT, LongCommand, run_read, run_write
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.limits import MIB
from kvnode.store.view import View

PIECE_BYTES: Final = 32 * 1024
OFFSET_MAX: Final = 8 * 512 * MIB - 1  # as in Redis
SLICE_BYTES: Final = 2 * MIB
"""What BITCOUNT and BITOP read in one slice, which takes a few milliseconds."""

_UNITS: Final = (b"BYTE", b"BIT")
_ONLY: Final = (bytes(PIECE_BYTES), b"\xff" * PIECE_BYTES)
"""A piece of only zeros, and one of only ones."""
_OPERATORS: Final = {b"AND": and_, b"OR": or_, b"XOR": xor, b"NOT": xor}

_OPERANDS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}


def _offset_of(data: bytes) -> int:
    error = "ERR bit offset is not an integer or out of range"
    offset = parse_int64(data, error)
    if not 0 <= offset <= OFFSET_MAX:
        raise CommandError(error)
    return offset


@command("GETBIT key offset:int", "read fast", "Return one bit of a string, or 0 if the offset is past its end")
def getbit(view: View, args: list[bytes]) -> Reply:
    byte, bit = divmod(_offset_of(args[2]), 8)
    found = read(string_at(view, args[1]), byte, byte + 1)
    return found[0] >> (7 - bit) & 1 if found else 0


@command(
    "SETBIT key offset:int value:int",
    "write grows",
    "Set one bit of a string, padding with zeros if needed, and return the previous bit",
    complexity="O(N) for N bytes of padding",
)
def setbit(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, offset, wanted = args
    byte, bit = divmod(_offset_of(offset), 8)
    if wanted not in (b"0", b"1"):
        raise CommandError("ERR bit is not an integer or out of range")
    found = read(string_at(store, key), byte, byte + 1) or b"\0"
    mask = 0x80 >> bit
    effects = len(store.effects)
    write(store, key, byte, bytes([found[0] | mask if wanted == b"1" else found[0] & ~mask]))
    if len(store.effects) > effects:
        store.notify(events.STRING, b"setbit", key)
    return int(found[0] & mask != 0)


def _pieces(value: Any, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the bytes of each piece of [start, end)."""
    for at in range(start, end, PIECE_BYTES):
        yield at, read(value, at, min(at + PIECE_BYTES, end))


def _bits_of(size: int, start: int, end: int, unit: list[bytes]) -> tuple[int, int]:
    """Convert a client's range to a half-open range of bits. `unit` is BYTE or BIT, and empty for BYTE."""
    if unit and unit[0].upper() == b"BIT":
        return positions(8 * size, start, end)
    first, after = positions(size, start, end)
    return 8 * first, 8 * after


def _check_unit(unit: list[bytes]) -> None:
    if len(unit) > 1 or (unit and unit[0].upper() not in _UNITS):
        raise syntax_error()


@command(
    "BITCOUNT key [start:int end:int [BYTE|BIT]]",
    "read",
    "Count the 1 bits in a string or in a range of it",
    complexity="O(N) for N bytes in the range",
)
def bitcount(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _count, SNAPSHOT, args[1:2])


def _count(view: View, args: list[bytes]) -> LongCommand:
    value = string_at(view, args[1])
    if value is None:
        return 0
    first, after = 0, 8 * size_of(value)
    if len(args) > 2:
        if len(args) not in (4, 5):
            raise syntax_error()
        start, end = parse_int64(args[2]), parse_int64(args[3])
        if is_backward(start, end):
            return 0
        _check_unit(args[4:])
        first, after = _bits_of(size_of(value), start, end, args[4:])
    if first >= after:
        return 0
    count, start, end = 0, first // 8, -(-after // 8)
    for at in range(start, end, SLICE_BYTES):
        if at > start:
            yield
            value = string_at(view, args[1])  # Safety: A write in between has changed the old object in place.
        count += sum([int.from_bytes(piece).bit_count() for _, piece in _pieces(value, at, min(at + SLICE_BYTES, end))])
    before = read(value, first // 8, first // 8 + 1)[0] >> (8 - first % 8)
    behind = read(value, (after - 1) // 8, (after - 1) // 8 + 1)[0] & (0xFF >> ((after - 1) % 8 + 1))
    return count - before.bit_count() - behind.bit_count()


@command(
    "BITPOS key bit:int [start:int [end:int [BYTE|BIT]]]",
    "read",
    "Return the position of the first 0 or 1 bit in a string or range, or -1 if there is none",
    complexity="O(N) for N bytes in the range",
)
def bitpos(view: View, args: list[bytes]) -> Reply:
    wanted = parse_int64(args[2])
    if wanted not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    value = string_at(view, args[1])
    if value is None:
        return -wanted
    size = size_of(value)
    start = parse_int64(args[3]) if len(args) > 3 else 0
    _check_unit(args[5:])
    end = parse_int64(args[4]) if len(args) > 4 else -1
    first, after = _bits_of(size, start, end, args[5:])
    if first >= after:
        return -1
    for at, piece in _pieces(value, first // 8, -(-after // 8)):
        if piece == _ONLY[1 - wanted][: len(piece)]:
            continue
        piece_after = 8 * (at + len(piece))
        bits = int.from_bytes(piece)
        if not wanted:
            bits ^= (1 << 8 * len(piece)) - 1
        bits &= (1 << piece_after - max(first, 8 * at)) - 1
        behind = max(piece_after - after, 0)
        if bits >> behind:
            return piece_after - bits.bit_length()
    return 8 * size if not wanted and len(args) < 5 else -1  # Without an end, the value counts as padded with zeros.


@command(
    "BITOP <AND|OR|XOR|NOT> destkey:key key [key ...]",
    "write grows (OW update, RO access)",
    "Combine strings bitwise, store the result in destkey and return its length",
    complexity="O(N) for N bytes in the values",
)
def bitop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    """Shorter sources count as padded with zeros."""
    operation = args[1].upper()
    if operation not in _OPERATORS:
        raise syntax_error()
    if operation == b"NOT" and len(args) != 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    if len(args) > ARGUMENTS_PER_SLICE:
        raise CommandError(f"ERR too many keys (the limit is {ARGUMENTS_PER_SLICE - 3} source keys)")
    return run_write(store, args, _combine)


def _combine(store: Evaluation, args: list[bytes]) -> LongCommand:
    operation, values = args[1].upper(), [string_at(store, key) for key in args[3:]]
    size = max(map(size_of, values))
    pieces: list[bytes] = []
    done = 0
    for at in range(0, size, PIECE_BYTES):
        length = min(PIECE_BYTES, size - at)
        bits = (1 << 8 * length) - 1 if operation in (b"AND", b"NOT") else 0
        for value in values:
            # Little-endian order pads a short piece with zeros.
            bits = _OPERATORS[operation](bits, int.from_bytes(read(value, at, at + length), "little"))
            if (done := done + length) > SLICE_BYTES:
                done = 0
                yield
        pieces.append(bits.to_bytes(length, "little"))
        if operation != b"AND":
            values = [value for value in values if size_of(value) > at + length]
    if result := b"".join(pieces):
        store.limits.check(args[2], result)
        store.set(args[2], result)
        store.notify(events.STRING, b"set", args[2])
    elif store.lookup(args[2]) is not None:
        store.delete(args[2])
    return size


# BITFIELD and BITFIELD_RO, which access integers of up to 64 bits at any bit offset


class Operation(NamedTuple):
    """One GET, SET or INCRBY of a BITFIELD command."""

    name: bytes
    is_signed: bool
    width: int  # in bits
    offset: int  # in bits
    operand: int
    overflow: bytes  # WRAP, SAT or FAIL


@command(
    "BITFIELD key [<GET encoding offset:int|[OVERFLOW <WRAP|SAT|FAIL>] "
    "<SET encoding offset:int value:int|INCRBY encoding offset:int increment:int>> ...]",
    "write grows",
    "Read and modify integers at bit offsets; u8 is unsigned 8-bit, i16 is signed 16-bit",
    complexity="O(N) for N operations",
)
def bitfield(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    operations = _parse_operations(args)
    end = max([-(-(each.offset + each.width) // 8) for each in operations if each.name != b"GET"], default=0)
    if end:
        allow(store, key, end)
    effects = len(store.effects)
    replies: list[Reply] = [_apply(store, key, operation) for operation in operations]
    if end > size_of(string_at(store, key)):
        write(store, key, end - 1, b"\0")  # The string grows even if OVERFLOW FAIL skipped the write.
    if len(store.effects) > effects:
        store.notify(events.STRING, b"setbit", key)
    return replies


@command(
    "BITFIELD_RO key [GET encoding offset:int [GET encoding offset:int ...]]",
    "read fast",
    "Read integers at bit offsets, like BITFIELD with only GET",
    complexity="O(N) for N operations",
)
def bitfield_ro(view: View, args: list[bytes]) -> Reply:
    operations = _parse_operations(args)
    if any(operation.name != b"GET" for operation in operations):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    string_at(view, args[1])  # Check the type even if no operation reads the key.
    return [_get(view, args[1], operation)[0] for operation in operations]


def only_reads(args: list[bytes]) -> bool:
    """Whether a BITFIELD request has no operation other than GET and OVERFLOW. The operands are not checked."""
    at = 2
    while at < len(args) <= ARGUMENTS_PER_SLICE and (name := keyword(args[at])) in (b"GET", b"OVERFLOW"):
        at += 1 + _OPERANDS[name]
    return at == len(args)


def _parse_operations(args: list[bytes]) -> list[Operation]:
    if len(args) > ARGUMENTS_PER_SLICE:
        raise CommandError(f"ERR too many operations ({len(args)} arguments, the limit is {ARGUMENTS_PER_SLICE})")
    found = []
    overflow = b"WRAP"
    at = 2
    while at < len(args):
        name = args[at].upper()
        operands = args[at + 1 : at + 1 + _OPERANDS.get(name, 0)]
        if name not in _OPERANDS or len(operands) != _OPERANDS[name]:
            raise syntax_error()
        at += 1 + len(operands)
        if name == b"OVERFLOW":
            overflow = operands[0].upper()
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        is_signed, width = _parse_encoding(operands[0])
        offset = _parse_offset(operands[1], width)
        operand = parse_int64(operands[2]) if name != b"GET" else 0
        found.append(Operation(name, is_signed, width, offset, operand, overflow))
    return found


def _parse_encoding(data: bytes) -> tuple[bool, int]:
    """Parse a type such as i16 or u8 into (is_signed, width)."""
    is_signed = data[:1] == b"i"
    try:
        width = parse_int64(data[1:]) if is_signed or data[:1] == b"u" else 0
    except CommandError:
        width = 0
    if not 1 <= width <= (64 if is_signed else 63):
        text = "Use something like i16 u8. Note that u64 is not supported but i64 is."
        raise CommandError(f"ERR Invalid bitfield type. {text}")
    return is_signed, width


def _parse_offset(data: bytes, width: int) -> int:
    """Parse a bit offset. `#n` means n times the width."""
    offset = _offset_of(data[1:]) * width if data[:1] == b"#" else _offset_of(data)
    return _offset_of(b"%d" % offset) if offset > OFFSET_MAX else offset


def _get(view: View, key: bytes, operation: Operation) -> tuple[int, int]:
    """Return the field's value, and the bytes that contain the field as one integer."""
    _, is_signed, width, offset, _, _ = operation
    start, end = offset // 8, -(-(offset + width) // 8)
    span = int.from_bytes(read(string_at(view, key), start, end).ljust(end - start, b"\0"))
    found = span >> (8 * end - offset - width) & ((1 << width) - 1)
    return found - (1 << width) if is_signed and found >> (width - 1) else found, span


def _apply(store: Evaluation, key: bytes, operation: Operation) -> int | None:
    name, is_signed, width, offset, operand, overflow = operation
    old, span = _get(store, key, operation)
    if name == b"GET":
        return old
    lowest, highest = (-(1 << (width - 1)), (1 << (width - 1)) - 1) if is_signed else (0, (1 << width) - 1)
    new = operand if is_signed else operand % 2**64  # As in C, a negative value becomes a large unsigned one.
    if name == b"INCRBY":
        new = old + operand
    if not lowest <= new <= highest:
        if overflow == b"FAIL":
            return None
        new = min(max(new, lowest), highest) if overflow == b"SAT" else (new - lowest) % (1 << width) + lowest
    start, end = offset // 8, -(-(offset + width) // 8)
    shift = 8 * end - offset - width
    mask = (1 << width) - 1
    span = span & ~(mask << shift) | (new & mask) << shift
    write(store, key, start, span.to_bytes(end - start))
    return new if name == b"INCRBY" else old
