"""BITFIELD and BITFIELD_RO: integers of any width, at any bit of a string."""

from __future__ import annotations

from typing import Final, NamedTuple

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.bits import OFFSET_MAX, offset_of
from kvnode.store.commands.ranges import allow, read, size_of, string_at, write
from kvnode.store.commands.spec import READ, WORDS_AT_ONCE, WRITE, View, command
from kvnode.store.evaluation import Evaluation

_OPERANDS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}


class Operation(NamedTuple):
    """`width` and `offset` in bits. `overflow`: WRAP, SAT or FAIL."""

    name: bytes
    is_signed: bool
    width: int
    offset: int
    operand: int
    overflow: bytes


@command(
    "BITFIELD key [<GET encoding offset:int|[OVERFLOW <WRAP|SAT|FAIL>] "
    "<SET encoding offset:int value:int|INCRBY encoding offset:int increment:int>> ...]",
    WRITE,
    "Read and modify integers at bit offsets; u8 is unsigned 8-bit, i16 is signed 16-bit",
    grows=True,
    complexity="O(N) for N operations",
)
def bitfield(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    operations = _operations(args)
    end = max([-(-(each.offset + each.width) // 8) for each in operations if each.name != b"GET"], default=0)
    if end:
        allow(store, key, end)
    replies: list[Reply] = [_carry_out(store, key, operation) for operation in operations]
    if end > size_of(string_at(store, key)):
        write(store, key, end - 1, b"\0")  # a value grows for what FAIL has kept from being written, too
    return replies


@command(
    "BITFIELD_RO key [GET encoding offset:int [GET encoding offset:int ...]]",
    READ,
    "Read integers at bit offsets, like BITFIELD with only GET",
    complexity="O(N) for N operations",
)
def bitfield_ro(view: View, args: list[bytes]) -> Reply:
    operations = _operations(args)
    if any(operation.name != b"GET" for operation in operations):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    string_at(view, args[1])  # OVERFLOW alone reads nothing, and is refused with another type all the same
    return [_get(view, args[1], operation)[0] for operation in operations]


def _operations(args: list[bytes]) -> list[Operation]:
    if len(args) > WORDS_AT_ONCE:
        raise CommandError(f"ERR too many operations ({len(args)} arguments, the limit is {WORDS_AT_ONCE})")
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
        is_signed, width = _encoding(operands[0])
        offset = _offset(operands[1], width)
        operand = parse_int64(operands[2]) if name != b"GET" else 0
        found.append(Operation(name, is_signed, width, offset, operand, overflow))
    return found


def _encoding(data: bytes) -> tuple[bool, int]:
    """i16: signed, 16 bits wide."""
    is_signed = data[:1] == b"i"
    try:
        width = parse_int64(data[1:]) if is_signed or data[:1] == b"u" else 0
    except CommandError:
        width = 0
    if not 1 <= width <= (64 if is_signed else 63):
        text = "Use something like i16 u8. Note that u64 is not supported but i64 is."
        raise CommandError(f"ERR Invalid bitfield type. {text}")
    return is_signed, width


def _offset(data: bytes, width: int) -> int:
    """#2: behind two others of the same width."""
    offset = offset_of(data[1:]) * width if data[:1] == b"#" else offset_of(data)
    return offset_of(b"%d" % offset) if offset > OFFSET_MAX else offset


def _get(view: View, key: bytes, operation: Operation) -> tuple[int, int]:
    """The integer that is there; and all bytes that have some of it, as one number."""
    _, is_signed, width, offset, _, _ = operation
    start, end = offset // 8, -(-(offset + width) // 8)
    around = int.from_bytes(read(string_at(view, key), start, end).ljust(end - start, b"\0"))
    found = around >> (8 * end - offset - width) & ((1 << width) - 1)
    return found - (1 << width) if is_signed and found >> (width - 1) else found, around


def _carry_out(store: Evaluation, key: bytes, operation: Operation) -> int | None:
    name, is_signed, width, offset, operand, overflow = operation
    old, around = _get(store, key, operation)
    if name == b"GET":
        return old
    lowest, highest = (-(1 << (width - 1)), (1 << (width - 1)) - 1) if is_signed else (0, (1 << width) - 1)
    new = operand if is_signed else operand % 2**64  # -1 is more than any unsigned integer, and no less than 0
    if name == b"INCRBY":
        new = old + operand
    if not lowest <= new <= highest:
        if overflow == b"FAIL":
            return None
        new = min(max(new, lowest), highest) if overflow == b"SAT" else (new - lowest) % (1 << width) + lowest
    start, end = offset // 8, -(-(offset + width) // 8)
    shift = 8 * end - offset - width
    mask = (1 << width) - 1
    around = around & ~(mask << shift) | (new & mask) << shift
    write(store, key, start, around.to_bytes(end - start))
    return new if name == b"INCRBY" else old
