"""Generates requests from the declared syntax of the data commands.

A request has the required arguments, the first of any alternatives, and a chosen number of the repeated argument.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from benchmarks.store.leader import NOW_MS, Leader, Request
from kvnode.node.commands.table import COMMANDS
from kvnode.store.commands.spec import CommandSpec
from kvnode.store.commands.syntax import Arg
from kvnode.store.effects import Entry
from kvnode.store.script_sources import sha_of
from kvnode.store.types.registry import TYPES

DATA_COMMANDS: Final = [spec for each in COMMANDS for spec in each.subcommands or (each,) if spec.evaluate]
ALWAYS_FAIL: Final = {"MOVE"}
"""kvnode has only one database."""
NEEDS_MISSING_KEY: Final = {"RESTORE", "MSETNX", "SETNX", "OBJECT|FREQ"}
NEEDS_NUMBER: Final = {"INCR", "INCRBY", "INCRBYFLOAT", "DECR", "DECRBY"}
TARGETS: Final = {"newkey", "destination", "destkey"}
"""The names of key arguments that the command creates."""

SCRIPT: Final = b"return #KEYS + #ARGV"
BY_NAME: Final = {
    "script": SCRIPT,
    "sha1": sha_of(SCRIPT),
    "cursor": b"0",
    "encoding": b"u8",
    "pattern": b"*",
    "seconds": b"1000",
    "milliseconds": b"1000000",
    "unix-time-seconds": b"%d" % (NOW_MS // 1000 + 1000),
    "unix-time-milliseconds": b"%d" % (NOW_MS + 1_000_000),
}
"""The arguments for which "1" is invalid or would skip the command's work."""
TYPE_OF_GROUP: Final = {"bitmap": "string"}


def types_for(spec: CommandSpec) -> list[str]:
    """Return the value types that a command is measured with: that of its group, or all types."""
    own = TYPE_OF_GROUP.get(spec.group, spec.group)
    return [own] if own in TYPES else list(TYPES)


def repeats_argument(spec: CommandSpec) -> bool:
    return any(arg.multiple for arg in spec.arguments)


def value_entries(type_: str, key: bytes, size: int) -> list[Entry]:
    """Return the entries that create a value of `size` elements. A string of size 1 is a number."""
    if type_ == "string":  # After APPEND, a long string is editable in place, and some reads of it must copy it.
        return [("SET", key, b"1"), ("APPEND", key, b"1" * (size - 1))]
    if type_ == "hash":
        return [("HSET", key, *(item for number in range(size) for item in (b"field:%d" % number, b"1")))]
    raise LookupError(f"add a value of type {type_} to value_entries")


@dataclass(frozen=True, slots=True)
class Shape:
    """`size` is the number of elements in each value, and `width` the number of times that an argument repeats.

    There are `repeats` requests. If `shares_keys` is set, they all use the same keys, but different fields."""

    size: int = 1
    width: int = 1
    repeats: int = 1
    shares_keys: bool = False


class Workload:
    """`requests` are valid in a store that has applied `entries`. `keys` lists the keys that those create."""

    def __init__(self, spec: CommandSpec, type_: str, shape: Shape) -> None:
        self._spec, self._type, self._shape = spec, type_, shape
        self._used: dict[bytes, None] = {}
        self._payload = b""
        self.requests: list[Request] = [
            [*spec.name.encode().split(b"|"), *self._generate(spec.arguments, repeat, 0)]
            for repeat in range(shape.repeats)
        ]
        self.keys = [] if spec.name in NEEDS_MISSING_KEY else list(self._used)
        # A command with a repeated field needs that many fields to work on.
        size = max(shape.size, shape.width) if len(self.keys) == 1 and type_ != "string" else shape.size
        self.entries = [entry for key in self.keys for entry in value_entries(type_, key, size)]

    def _generate(self, arguments: tuple[Arg, ...], repeat: int, position: int) -> Iterator[bytes]:
        for arg in arguments:
            if arg.multiple:
                for each in range(self._shape.width):
                    yield from self._one(arg, repeat, each)
            elif not arg.optional:
                yield from self._one(arg, repeat, position)

    def _one(self, arg: Arg, repeat: int, position: int) -> Iterator[bytes]:
        yield from (arg.token or "").encode().split()
        if arg.type == "oneof":
            choice = arg.arguments[-1 if self._spec.name == "BITFIELD" else 0]  # Its first alternative only reads.
            yield from self._one(choice, repeat, position)
        elif arg.type == "block":
            yield from self._generate(arg.arguments, repeat, position)
        elif arg.type == "key":
            key = b"%b:%d:%d" % (arg.name.encode(), 0 if self._shape.shares_keys else repeat, position)
            if arg.name not in TARGETS:
                self._used[key] = None
            yield key
        elif arg.name == "field":
            yield b"field:%d" % (position + (repeat if self._shape.shares_keys else 0))
        elif arg.name == "offset":
            yield b"%d" % (8 * (position + (repeat if self._shape.shares_keys else 0)))
        elif arg.name == "serialized-value":
            yield self._dump()
        elif arg.type != "pure-token":
            yield BY_NAME.get(arg.name, b"1")

    def _dump(self) -> bytes:
        if not self._payload:
            leader = Leader()
            leader.load(value_entries(self._type, b"key", self._shape.size))
            payload = leader.ask(b"DUMP", b"key")
            assert isinstance(payload, bytes)
            self._payload = payload
        return self._payload

    def prepare(self, leader: Leader) -> None:
        leader.store.scripts.load(SCRIPT)
        leader.load(self.entries)
        leader.idle()

    def remove(self, leader: Leader) -> None:
        """Undo `prepare`. The requests must have been rolled back."""
        leader.load(("DEL", key) for key in self.keys)
