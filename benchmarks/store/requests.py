"""Generates requests from the declared syntax of the data commands.

A request has the required arguments, the first of any alternatives, and a chosen number of the repeated argument.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Final

from benchmarks.store.leader import NOW_MS, Leader, Request
from kvnode.node.commands.table import COMMANDS
from kvnode.store.commands.functions import PAYLOAD_TYPE
from kvnode.store.commands.keys.dumps import encode_payload
from kvnode.store.effects import Entry
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from kvnode.store.script_sources import sha_of
from kvnode.store.types.registry import TYPES, effects_of

DATA_COMMANDS: Final = [spec for each in COMMANDS for spec in each.subcommands or (each,) if spec.evaluate]
NEEDS_MISSING_KEY: Final = {"RESTORE", "MSETNX", "SETNX", "OBJECT|FREQ"}
NEEDS_NUMBER: Final = {"INCR", "INCRBY", "INCRBYFLOAT", "DECR", "DECRBY"}
TARGETS: Final = {"newkey", "destination", "destkey", "dst"}
"""The names of key arguments that the command creates."""

SCRIPT: Final = b"return #KEYS + #ARGV"
LIBRARY: Final = (
    b"#!lua name=%b\nredis.register_function{function_name='%b', flags={'no-writes'}, "
    b"callback=function(keys, args) return #keys + #args end}"
)
BY_NAME: Final = {
    "function": b"old0",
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
IN_COLLECTIONS: Final = {
    **dict.fromkeys(("index", "start", "stop", "min-idle-time", "member1", "member2", "longitude", "latitude"), b"0"),
    "group": b"group",
    "consumer": b"consumer",
    "last-id": b"1000000000",
}
"""The same for the commands of COLLECTIONS. Ranges select one element, so that any work on the others shows."""
BY_COMMAND: Final = {
    ("LTRIM", "start"): b"1",
    ("LTRIM", "stop"): b"-1",
    ("XADD", "*"): b"*",
    ("XREAD", "id"): b"0",
    ("XREADGROUP", "id"): b">",
}
COLLECTIONS: Final = {"list", "set", "zset", "stream"}
TYPE_OF_GROUP: Final = {"bitmap": "string", "pubsub": "string", "sorted-set": "zset", "geo": "zset"}
COUNTER: Final = "hyperloglog"
"""Counters are strings, but their commands need values of their own."""
SORTS: Final = {"SORT", "SORT_RO"}
USES_UP_ELEMENTS: Final = re.compile(r"POP|^[LSZ]REM|^B?[LS]MOVE|^(LTRIM|XDEL|XACK)$")


def types_for(spec: CommandSpec) -> list[str]:
    """Return the value types that a command is measured with: that of its group, or all types."""
    if spec.name in SORTS:
        return ["list", "set", "zset"]
    own = TYPE_OF_GROUP.get(spec.group, spec.group)
    return [own] if own in TYPES or own == COUNTER else list(TYPES)


def repeats_argument(spec: CommandSpec) -> bool:
    return any(arg.multiple for arg in spec.arguments)


def value_entries(type_: str, key: bytes, size: int, is_unread: bool = False) -> list[Entry]:
    """Return the entries that create a value of `size` elements. A string of size 1 is a number.

    Lists, sets and sorted sets hold the numbers from 0, and streams the IDs from 1. A stream has one consumer group,
    in which all entries are pending unless `is_unread` is set.
    """
    if type_ == "string":  # After APPEND, a long string is editable in place, and some reads of it must copy it.
        return [("SET", key, b"1"), ("APPEND", key, b"1" * (size - 1))]
    if type_ == "hash":
        return [("HSET", key, *(item for number in range(size) for item in (b"field:%d" % number, b"1")))]
    return [(entry[0], key, *entry[2:]) for entry in _collection_entries(type_, size, is_unread)]


@cache
def _collection_entries(type_: str, size: int, is_unread: bool) -> list[Entry]:
    leader = Leader()
    for number in range(size):
        element = b"%d" % number
        requests = {
            "list": (b"RPUSH", b"key", element),
            "set": (b"SADD", b"key", element),
            "zset": (b"ZADD", b"key", element, element),
            "lex": (b"ZADD", b"key", b"0", element),  # A range by name is only defined among equal scores.
            "geo": (b"GEOADD", b"key", b"%f" % (number % 1000 / 10), b"%f" % (number // 1000 / 10), element),
            COUNTER: (b"PFADD", b"key", element),
            "stream": (b"XADD", b"key", b"%d" % (number + 1), b"field", element),
        }
        leader.ask(*requests[type_])
        leader.commit()
    if type_ == "stream":
        leader.ask(b"XGROUP", b"CREATE", b"key", b"group", b"0")
        for _ in range(0, 0 if is_unread else size, 1000):
            leader.ask(*b"XREADGROUP GROUP group consumer COUNT 1000 STREAMS key >".split())
            leader.commit()
    return list(effects_of(b"key", leader.keyspace.lookup(b"key")))


@dataclass(frozen=True, slots=True)
class Shape:
    """The dimensions of a workload.

    `size` is the number of elements in each value, and `width` the number of times that an argument repeats.

    There are `repeats` requests. If `shares_keys` is set, they all use the same keys, but different fields."""

    size: int = 1
    width: int = 1
    repeats: int = 1
    shares_keys: bool = False


class Workload:
    """The requests for one command, with the data that they need.

    `requests` are valid in a store that has applied `entries`. `keys` lists the keys that those create."""

    def __init__(self, spec: CommandSpec, type_: str, shape: Shape) -> None:
        self._spec, self._type, self._shape = spec, type_, shape
        self._used: dict[bytes, None] = {}
        self._payload = b""
        self.requests: list[Request] = [
            [*spec.name.encode().split(b"|"), *self._generate(spec.arguments, repeat, 0)]
            for repeat in range(shape.repeats)
        ]
        self.keys = [] if spec.name in NEEDS_MISSING_KEY else list(self._used)
        size = shape.size
        if len(self.keys) == 1 and type_ != "string" and spec.name not in SORTS:
            size = max(size, shape.width)  # A command with a repeated field needs that many fields to work on.
        if shape.shares_keys and (USES_UP_ELEMENTS.search(spec.name) or spec.group == "geo"):
            size = max(size, shape.repeats)
        is_unread = spec.name == "XREADGROUP"
        values = "geo" if spec.group == "geo" else "lex" if type_ == "zset" and "LEX" in spec.name else type_
        self.entries = [entry for key in self.keys for entry in value_entries(values, key, size, is_unread)]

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
        elif arg.name == "numfields":
            yield b"%d" % self._shape.width
        elif arg.name == "offset":
            yield b"%d" % (8 * (position + (repeat if self._shape.shares_keys else 0)))
        elif arg.name == "library-name":
            yield b"old%d" % repeat
        elif self._spec.name in ("FUNCTION|LOAD", "FUNCTION|RESTORE"):
            source = LIBRARY % (b"new%d" % repeat, b"new%d" % repeat)
            yield source if arg.name == "function-code" else encode_payload(PAYLOAD_TYPE, [source])
        elif self._type == COUNTER:
            yield b"new:%d:%d" % (repeat, position)
        elif arg.name == "serialized-value":
            yield self._dump()
        elif arg.type != "pure-token":
            is_collection = TYPE_OF_GROUP.get(self._spec.group, self._spec.group) in COLLECTIONS
            number = position + (repeat if self._shape.shares_keys else 0)
            yield self._in_collection(arg.name, number) if is_collection else BY_NAME.get(arg.name, b"1")

    def _in_collection(self, name: str, number: int) -> bytes:
        """Return an argument of a command of COLLECTIONS. `number` selects the element."""
        command = self._spec.name
        if (command, name) in BY_COMMAND:
            return BY_COMMAND[command, name]
        if name in ("element", "pivot", "member", "score"):
            return b"%d" % (number if command != "LPOS" and name != "pivot" else 0)
        if name in ("min", "max"):
            return b"%b%d" % (b"[" if "LEX" in command else b"", number)
        if name == "id":
            return b"%d" % (number + 1)
        if self._type == "stream" and name in ("start", "end"):
            return b"1"
        if name == "numkeys":
            return b"%d" % self._shape.width
        if (command, name) in (("XGROUP|CREATE", "group"), ("XGROUP|CREATECONSUMER", "consumer")):
            return b"new:%d" % number
        return IN_COLLECTIONS.get(name) or BY_NAME.get(name, b"1")

    def _dump(self) -> bytes:
        if not self._payload:
            leader = Leader()
            leader.load(value_entries(self._type, b"key", self._shape.size))
            payload = leader.ask(b"DUMP", b"key")
            assert isinstance(payload, bytes)
            self._payload = payload
        return self._payload

    def prepare(self, leader: Leader) -> None:
        leader.store.host.scripts.load(SCRIPT)
        if self._spec.name.startswith(("FCALL", "FUNCTION")):
            count = self._shape.repeats if self._spec.name == "FUNCTION|DELETE" else 1
            names = [b"old%d" % number for number in range(count)]
            leader.load(("FUNCTIONLOAD", name, LIBRARY % (name, name), name, b"no-writes", b"") for name in names)
        leader.load(self.entries)
        leader.idle()

    def remove(self, leader: Leader) -> None:
        """Undo `prepare`. The requests must have been rolled back."""
        leader.load(("DEL", key) for key in self.keys)
        leader.load([("FUNCTIONDELETE", name) for name in leader.keyspace.libraries])
