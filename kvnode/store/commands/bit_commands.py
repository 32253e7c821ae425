"""The rows of the commands on the bits of strings."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands import bitfield, bits
from kvnode.store.commands.rows import KEY, KEYS, READ, WRITE, row
from kvnode.store.commands.spec import Arg

OFFSET: Final = Arg("offset", "integer")
START: Final = Arg("start", "integer")
END: Final = Arg("end", "integer")
UNIT: Final = Arg.choice("unit", "BYTE", "BIT", optional=True)
ENCODING: Final = Arg("encoding")

BITS: Final = Arg("range", "block", optional=True, arguments=(START, END, UNIT))
BITS_FROM: Final = Arg(
    "range",
    "block",
    optional=True,
    arguments=(START, Arg("end-unit-block", "block", optional=True, arguments=(END, UNIT))),
)

GET_FIELD: Final = Arg("get-block", "block", "GET", arguments=(ENCODING, OFFSET))
SET_FIELD: Final = Arg("set-block", "block", "SET", arguments=(ENCODING, OFFSET, Arg("value", "integer")))
ADD_FIELD: Final = Arg("incrby-block", "block", "INCRBY", arguments=(ENCODING, OFFSET, Arg("increment", "integer")))
OVERFLOW: Final = Arg.choice("overflow-block", "WRAP", "SAT", "FAIL", optional=True, token="OVERFLOW")
WRITE_FIELD: Final = Arg(
    "write",
    "block",
    arguments=(OVERFLOW, Arg("write-operation", "oneof", arguments=(SET_FIELD, ADD_FIELD))),
)
FIELDS: Final = Arg("operation", "oneof", optional=True, multiple=True, arguments=(GET_FIELD, WRITE_FIELD))
FIELDS_RO: Final = Arg("operation", "block", optional=True, multiple=True, arguments=(GET_FIELD,))

# fmt: off
BIT_COMMANDS: Final = (
    row("GETBIT", 3, READ, bits.getbit, "bitmap", "Return one bit of a string, or 0 if the offset is past its end", KEY,
        OFFSET),
    row("SETBIT", 4, WRITE, bits.setbit, "bitmap",
        "Set one bit of a string, padding with zeros if needed, and return the previous bit", KEY, OFFSET,
        Arg("value", "integer"), complexity="O(N) for N bytes of padding"),
    row("BITCOUNT", -2, READ, bits.bitcount, "bitmap", "Count the 1 bits in a string or in a range of it", KEY, BITS,
        complexity="O(N) for N bytes in the range"),
    row("BITPOS", -3, READ, bits.bitpos, "bitmap",
        "Return the position of the first 0 or 1 bit in a string or range, or -1 if there is none", KEY,
        Arg("bit", "integer"), BITS_FROM, complexity="O(N) for N bytes in the range"),
    row("BITOP", -4, WRITE, bits.bitop, "bitmap",
        "Combine strings bitwise, store the result in destkey and return its length",
        Arg.choice("operation", "AND", "OR", "XOR", "NOT"), Arg("destkey", "key"), KEYS,
        complexity="O(N) for N bytes in the values"),
    row("BITFIELD", -2, WRITE, bitfield.bitfield, "bitmap",
        "Read and modify integers at bit offsets; u8 is unsigned 8-bit, i16 is signed 16-bit", KEY, FIELDS,
        complexity="O(N) for N operations"),
    row("BITFIELD_RO", -2, READ, bitfield.bitfield_ro, "bitmap",
        "Read integers at bit offsets, like BITFIELD with only GET", KEY, FIELDS_RO,
        complexity="O(N) for N operations"),
)
# fmt: on
