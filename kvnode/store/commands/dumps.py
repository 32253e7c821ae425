"""DUMP and RESTORE: a value as bytes, to be kept elsewhere or given to another cluster.

    "KVN" | version (1 byte) | msgpack: [type, bytes, …] | CRC-32C of all before (4 bytes, big-endian)

After its type stands a string, or each field of a hash and its value, in the order of the fields.
"""

from __future__ import annotations

from typing import Final

import google_crc32c
import msgpack

from kvnode.reply import OK, CommandError, Reply
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.expiry import deadline_ms
from kvnode.store.commands.spec import READ, WRITE, View, command
from kvnode.store.commands.whole_values import FIELDS_MAX, check_size, replace
from kvnode.store.effects import Entry
from kvnode.store.evaluation import Evaluation
from kvnode.store.limits import Limits
from kvnode.store.types.table import TYPES, type_of

HEAD: Final = b"KVN\x01"
CRC_BYTES: Final = 4
OPTIONS: Final = frozenset((b"REPLACE", b"ABSTTL", b"IDLETIME", b"FREQ"))
RESTORE_WORDS_MAX: Final = 16  # every option twice, and more


@command(
    "DUMP key",
    READ,
    "Serialize a value for RESTORE, or return null if the key is missing",
    complexity="O(N) for N bytes in the value",
)
def dump(view: View, args: list[bytes]) -> Reply:
    value = view.lookup(args[1])
    if value is None:
        return None
    check_size(view.limits, value)
    type_ = type_of(value)
    data: bytes = HEAD + msgpack.packb([type_.name, *type_.dump(value)])
    return data + _crc(data)


def _crc(data: bytes) -> bytes:
    crc: int = google_crc32c.value(data)
    return crc.to_bytes(CRC_BYTES, "big")


@command(
    "RESTORE key ttl:int serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds:int] [FREQ frequency:int]",
    WRITE,
    "Create a key from the output of DUMP, with a TTL in milliseconds or 0 for none",
    grows=True,
    complexity="O(N) for N bytes in the value",
)
def restore(store: Evaluation, args: list[bytes]) -> Reply:
    """RESTORE key ttl value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]. Nothing here goes by the last two.

    https://redis.io/docs/latest/commands/restore/"""
    _, key, ttl, data, *options = args
    is_replaced, is_absolute = _parse(options)
    is_there = store.lookup(key) is not None
    if is_there and not is_replaced:
        raise CommandError("BUSYKEY Target key name already exists.")
    left_ms = parse_int64(ttl)
    if left_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    deadline = deadline_ms(store.now_ms, b"PXAT" if is_absolute else b"PX", ttl, "restore") if left_ms else 0
    effects = _load(store.limits, key, data)
    store.limits.check(key, b"")
    if 0 < deadline <= store.now_ms:
        if is_there:
            store.do("DEL", key)
    else:
        replace(store, key, effects, deadline)
    return OK


def _parse(options: list[bytes]) -> tuple[bool, bool]:
    """REPLACE, ABSTTL."""
    if len(options) > RESTORE_WORDS_MAX:
        raise syntax_error()
    found = set()
    words = iter(options)
    for word in words:
        option = word[:9].upper()  # of a long one no more is copied than tells it apart
        number = next(words, None) if option in (b"IDLETIME", b"FREQ") else b"0"
        found.add(option)
        if not found <= OPTIONS or found >= {b"IDLETIME", b"FREQ"} or number is None:
            raise syntax_error()
        amount = parse_int64(number)
        if option == b"IDLETIME" and amount < 0:
            raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
        if option == b"FREQ" and not 0 <= amount <= 255:
            raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
    return b"REPLACE" in found, b"ABSTTL" in found


def _load(limits: Limits, key: bytes, data: bytes) -> list[Entry]:
    """The effects that make the value. A checksum is no proof of who made it: `data` may say anything."""
    try:
        if data[: len(HEAD)] != HEAD or data[-CRC_BYTES:] != _crc(data[:-CRC_BYTES]):
            raise ValueError
        # Nothing within the outer array may be one: `unpackb` would build it before anybody could refuse it.
        unpacker = msgpack.Unpacker(max_buffer_size=len(data), max_array_len=0, max_map_len=0, max_ext_len=0)
        unpacker.feed(data[len(HEAD) : -CRC_BYTES])
        count: int = unpacker.read_array_header()
        if not 2 <= count <= 1 + 2 * FIELDS_MAX:
            raise ValueError
        type_, *items = [unpacker.unpack() for _ in range(count)]
        is_whole = unpacker.tell() == len(data) - len(HEAD) - CRC_BYTES
        if is_whole and set(map(type, items)) == {bytes} and type(type_) is str and type_ in TYPES:
            limits.check_value_bytes(sum(map(len, items)))
            return list(TYPES[type_].load(key, items))
    except (ValueError, msgpack.exceptions.UnpackException):
        pass
    raise CommandError("ERR DUMP payload version or checksum are wrong")
