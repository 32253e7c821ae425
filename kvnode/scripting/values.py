"""Converts command replies to Lua values, and a script's result to a reply.

A command's reply reaches redis.lua as one Lua value, or as `(None, kind, detail)` for STATUS, ERROR and ABORTED.
A short flat array is `(None, LIST, *items)`.

A script's result is one string, number or None, or a tuple of a kind and its details. Python never reads a script's
tables, because indexing could run metamethods and shared tables can expand exponentially. Lua unpacks a small array,
and encodes anything else under the script's limits. In that MessagePack, an extension's type is the kind of its reply,
and a set is a map whose only key is a SET extension.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, cast

import msgpack

from kvnode.invariant import InvariantError
from kvnode.reply import CommandError, Members, NullArray, Pairs, Reply, Resp3Value, Rows, Status, Verbatim
from kvnode.scripting.memory import STRING_OVERHEAD_BYTES, LuaMemory

STATUS: Final = 1
ERROR: Final = 2
LIST: Final = 3  # In a script's result, the array's length and its items follow.
PACKED: Final = 4  # The reply follows as MessagePack, except for the pieces that Python has already received.
ABORTED: Final = 5  # One of the reasons below follows.
FAILED: Final = 6  # The script raised an error. Its message, line and chunk name follow.
DOUBLE: Final = 7
BOOLEAN: Final = 8
BIG_NUMBER: Final = 9
VERBATIM: Final = 10
SET: Final = 11

# The reasons to abort a script.
TIME: Final = 1
MEMORY: Final = 2
EXCEPTION: Final = 3  # A Python callback raised an exception that is not meant for the script.

BAD_ARGUMENT: Final = b"ERR Lua redis lib command arguments must be strings or integers"
NO_ARGUMENTS: Final = b"ERR Please specify at least one argument for this redis lib call"

KINDS: Final = {
    b"STATUS": STATUS, b"ERROR": ERROR, b"LIST": LIST, b"PACKED": PACKED, b"ABORTED": ABORTED, b"FAILED": FAILED,
    b"DOUBLE": DOUBLE, b"BOOLEAN": BOOLEAN, b"BIG_NUMBER": BIG_NUMBER, b"VERBATIM": VERBATIM, b"SET": SET,
    b"TIME": TIME, b"MEMORY": MEMORY, b"BAD_ARGUMENT": BAD_ARGUMENT, b"NO_ARGUMENTS": NO_ARGUMENTS,
}  # fmt: skip
"""The constants that the Lua side uses."""

ESCAPED_BYTES_MAX: Final = 256  # Escaping invalid UTF-8 is too slow for longer messages.
INT64_MIN: Final = -(2**63)
PLAIN_INTEGER_MAX: Final = 10**17 - 1  # Redis formats a larger argument with an exponent.
UNPACKED_BYTES_AT_ONCE: Final = 1024 * 1024
CHECK_BYTES: Final = 16 * 1024  # Bytes of a reply that are converted between two checks of the limits.
ARRAY_SLOT_BYTES: Final = 32  # Lua doubles a full array, so an item can take two slots.
HASH_SLOT_BYTES: Final = 120  # Lua keeps a hash table's old slots while it fills twice as many new ones.
TABLE_BYTES: Final = 200

_SET_MARKER: Final = Members([])


class TableBuilder:
    """Converts one reply to Lua tables.

    `check(size)` must raise if the script is out of time or Lua cannot allocate `size` more bytes. It is called every
    few items, because creating a string can take as long as comparing it with all existing ones.
    """

    def __init__(
        self, table_from: Callable[[Any], Any], memory: LuaMemory, check: Callable[[int], None], is_resp3: bool
    ) -> None:
        self._table_from = table_from
        self._memory = memory
        self._check = check
        self._is_resp3 = is_resp3
        self._unchecked = 0  # Bytes that may still be allocated before the next check.
        self._slots = 0  # Bytes by which the unfinished tables may grow.

    def convert(self, reply: Reply) -> Any:
        if isinstance(reply, bytes):
            self._reserve(len(reply) + STRING_OVERHEAD_BYTES)
            return self._memory.prepare(reply)
        if isinstance(reply, int):
            return float(reply)
        if isinstance(reply, list):
            return self._array(reply, len(reply))
        if reply is None or isinstance(reply, NullArray):
            return None if self._is_resp3 else False
        if isinstance(reply, Status):
            return self._table([(b"ok", reply.text)])
        if isinstance(reply, CommandError):
            return self._table([(b"err", reply.text)])
        if isinstance(reply, str):
            return self.convert(to_bytes(reply))
        if isinstance(reply, Rows):
            return self._array(reply.elements(), len(reply.flat) // 2)
        return self._convert_resp3(reply) if self._is_resp3 else self.convert(_as_resp2(reply))

    def _convert_resp3(self, reply: Any) -> Any:
        if isinstance(reply, Resp3Value):
            return self._convert_scalar(reply)
        if isinstance(reply, Verbatim):
            return self._verbatim(b"txt", reply.text)
        if isinstance(reply, Members):
            return self._wrap(b"set", self._table([(member, True) for member in reply.items]))
        if isinstance(reply, dict):
            return self._wrap(b"map", self._table(list(reply.items())))
        pairs = list(zip(reply.flat[::2], reply.flat[1::2], strict=True))
        return self._wrap(b"map", self._table(pairs)) if reply.is_map else self._array(map(list, pairs), len(pairs))

    def _convert_scalar(self, reply: Resp3Value) -> Any:
        marker = reply.data[:1]
        if marker == b"#":
            return bool(reply.fallback)
        if marker == b",":
            return self._wrap(b"double", float(reply.fallback))
        if marker == b"(":
            return self._table([(b"big_number", reply.fallback)])
        return self._verbatim(reply.data.partition(b"\n")[2][:3], reply.fallback)

    def _verbatim(self, text_format: bytes, text: Reply) -> Any:
        return self._wrap(b"verbatim_string", self._table([(b"format", text_format), (b"string", text)]))

    def _array(self, items: Iterable[Reply], count: int) -> Any:
        slots = self._reserve_slots(ARRAY_SLOT_BYTES * count)
        table = self._table_from(self._each(items))
        self._slots -= slots
        return table

    def _each(self, items: Iterable[Reply]) -> Iterator[Any]:
        """Yield the items one by one, so that each is in Lua's memory before space for the next is checked."""
        for item in items:
            yield self.convert(item)

    def _table(self, pairs: list[tuple[Any, Any]]) -> Any:
        slots = self._reserve_slots(HASH_SLOT_BYTES * len(pairs))
        table = self._table_from(())
        for key, value in pairs:
            lua_key = self.convert(key)
            pending = self._reserve_slots(len(lua_key)) if isinstance(lua_key, bytes) else 0
            table[lua_key] = True if value is True else self.convert(value)
            self._slots -= pending
        self._slots -= slots
        return table

    def _wrap(self, name: bytes, value: Any) -> Any:
        self._reserve(TABLE_BYTES)
        return self._table_from({name: value})

    def _reserve_slots(self, size: int) -> int:
        self._reserve(size + TABLE_BYTES)
        self._slots += size
        return size

    def _reserve(self, size: int) -> None:
        self._unchecked -= size
        if self._unchecked < 0:
            self._check(size + self._slots + CHECK_BYTES)
            self._unchecked = CHECK_BYTES


def _as_resp2(reply: Any) -> Reply:
    if isinstance(reply, Resp3Value):
        return reply.fallback
    if isinstance(reply, Verbatim):
        return reply.text
    if isinstance(reply, Members):
        return reply.items
    if isinstance(reply, dict):
        return [part for pair in reply.items() for part in pair]
    flat: list[Reply] = reply.flat
    return [flat[i : i + 2] for i in range(0, len(flat), 2)] if reply.is_nested else flat


def to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def short_array(reply: Reply) -> list[Reply] | None:
    """Return a reply's RESP2 items if they are strings and nulls that take at most CHECK_BYTES in Lua."""
    if isinstance(reply, list):
        items = reply
    elif isinstance(reply, Members):
        items = reply.items
    elif isinstance(reply, Pairs) and not reply.is_nested and not isinstance(reply, Rows):
        items = reply.flat
    else:
        return None
    size = TABLE_BYTES + (STRING_OVERHEAD_BYTES + ARRAY_SLOT_BYTES) * len(items)
    if size > CHECK_BYTES:
        return None
    for item in items:
        if isinstance(item, bytes):
            size += len(item)
        elif item is not None:
            return None
    return items if size <= CHECK_BYTES else None


def to_command(arguments: tuple[object, ...]) -> list[bytes] | None:
    """Format the numbers among a command's arguments as Redis does. Return None if one has another type."""
    command: list[Any] = list(arguments)
    for index in range(len(command)):
        argument = command[index]
        if isinstance(argument, bytes):
            continue
        if isinstance(argument, bool) or not isinstance(argument, (int, float)):
            return None
        if isinstance(argument, int) and -PLAIN_INTEGER_MAX <= argument <= PLAIN_INTEGER_MAX:
            command[index] = b"%d" % argument
        else:
            command[index] = b"%.17g" % argument
    return command


def list_to_reply(result: tuple[Any, ...], items_of: Callable[[Any], tuple[Any, ...]]) -> list[Reply]:
    """Convert a result of the kind LIST. `items_of` returns such a result for a nested array."""
    replies: list[Reply] = []
    for index in range(2, len(result)):
        item = result[index]
        if isinstance(item, bool):
            replies.append(1 if item else None)
        elif isinstance(item, (bytes, int)):
            replies.append(item)
        elif isinstance(item, float):
            replies.append(scalar_to_reply(item))
        else:
            replies.append(list_to_reply(items_of(item), items_of))
    return replies


def scalar_to_reply(result: Any) -> Reply:
    """Truncate a float that a script returned, and keep any other value. lupa passes whole 64-bit numbers as int."""
    if isinstance(result, float):
        return int(result) if abs(result) < 2.0**63 else INT64_MIN  # As in C on x86-64, also for NaN.
    reply: Reply = result
    return reply


def unpack_reply(data: bytes) -> Reply:
    reply: Reply = msgpack.unpackb(data, raw=True, strict_map_key=False, ext_hook=_extension, object_pairs_hook=_map)
    return reply


def unpack_long_reply(pieces: list[bytes], pulse: Callable[[], object]) -> Reply:
    """msgpack holds the GIL, so it gets the reply a slice at a time, with a call of `pulse` before each."""
    unpacker = msgpack.Unpacker(
        raw=True, strict_map_key=False, ext_hook=_extension, object_pairs_hook=_map, max_buffer_size=0
    )
    for piece in pieces:
        for start in range(0, len(piece), UNPACKED_BYTES_AT_ONCE):
            pulse()
            unpacker.feed(piece[start : start + UNPACKED_BYTES_AT_ONCE])
            for reply in unpacker:
                return cast("Reply", reply)
    raise InvariantError("the reply of a script is incomplete")


def _map(pairs: Iterable[tuple[Any, Any]]) -> Reply:
    """A dict would not do: keys may be arrays, and different Lua keys may convert to the same reply."""
    flat = [part for pair in pairs for part in pair]
    return Members(flat[1]) if flat and flat[0] is _SET_MARKER else Pairs(flat, is_map=True)


def _extension(kind: int, payload: bytes) -> Reply:
    if kind == STATUS:
        return Status(to_line(payload))
    if kind == ERROR:
        return CommandError(to_line(payload))
    if kind == DOUBLE:
        return Resp3Value(b",%b\r\n" % payload, payload)
    if kind == BOOLEAN:
        return Resp3Value(b"#%b\r\n" % payload, int(payload == b"t"))
    if kind == BIG_NUMBER:
        digits = payload.replace(b"\r", b" ").replace(b"\n", b" ")
        return Resp3Value(b"(%b\r\n" % digits, digits)
    if kind == VERBATIM:
        return Resp3Value(b"=%d\r\n%b\r\n" % (len(payload), payload), payload[len(b"txt:") :])
    return _SET_MARKER


def to_line(text: bytes) -> str:
    """Convert a status or error message to one line of text. Invalid UTF-8 stays visible."""
    errors = "backslashreplace" if len(text) <= ESCAPED_BYTES_MAX else "replace"
    return text.decode("utf-8", errors).replace("\r", " ").replace("\n", " ")
