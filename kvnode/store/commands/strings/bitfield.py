"""BITFIELD and BITFIELD_RO, which access integers of up to 64 bits at any bit offset of a string."""

from __future__ import annotations

from typing import Final, NamedTuple

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.strings.bits import OFFSET_MAX, offset_of
from kvnode.store.commands.strings.ranges import allow, read, size_of, string_at, write
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import keyword, parse_int64, syntax_error
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, READ, WRITE, command
from kvnode.store.view import View

_OPERANDS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}


class Operation(NamedTuple):
    name: bytes
    is_signed: bool
    width: int  # in bits
    offset: int  # in bits
    operand: int
    overflow: bytes  # WRAP, SAT or FAIL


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
    operations = _parse_operations(args)
    end = max([-(-(each.offset + each.width) // 8) for each in operations if each.name != b"GET"], default=0)
    if end:
        allow(store, key, end)
    replies: list[Reply] = [_apply(store, key, operation) for operation in operations]
    if end > size_of(string_at(store, key)):
        write(store, key, end - 1, b"\0")  # The string grows even if OVERFLOW FAIL skipped the write.
    return replies


@command(
    "BITFIELD_RO key [GET encoding offset:int [GET encoding offset:int ...]]",
    READ,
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
    offset = offset_of(data[1:]) * width if data[:1] == b"#" else offset_of(data)
    return offset_of(b"%d" % offset) if offset > OFFSET_MAX else offset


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
