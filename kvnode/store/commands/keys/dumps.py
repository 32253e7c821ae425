"""DUMP and RESTORE. A payload holds the type's name and its dump:

"KVN" | version (1 byte) | msgpack array [type, item, ...] | CRC-32C of the preceding bytes (4 bytes, big-endian)
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import reduce
from itertools import chain
from typing import Any, Final

import google_crc32c
import msgpack

from kvnode import versions
from kvnode.packing import copy_in_slices, pack_in_slices
from kvnode.reply import OK, CommandError, Reply
from kvnode.store import events
from kvnode.store.commands.keys.expiry import parse_expiry
from kvnode.store.effects import Entry
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import each_option, parse_int64, syntax_error
from kvnode.store.execution.spec import command
from kvnode.store.field_expiry import expire_slice
from kvnode.store.keyspace import EFFECTS
from kvnode.store.limits import Limits
from kvnode.store.types.registry import TYPES, type_of
from kvnode.store.view import View

HEAD: Final = b"KVN\x01"
CRC_BYTES: Final = 4
BAD_PAYLOAD: Final = "ERR DUMP payload version or checksum are wrong"
ELEMENTS_MAX: Final = 100_000
"""The limit for commands that copy a whole value. They block the node for 1 to 5 microseconds per element."""


def check_size(limits: Limits, value: Any) -> None:
    """Raise CommandError if the value is too large to copy in one command."""
    count, size = type_of(value).extent(value)
    if count > ELEMENTS_MAX:
        raise CommandError(f"ERR value has too many elements ({count}, the limit for this command is {ELEMENTS_MAX})")
    limits.check_value_bytes(size)


def replace(store: Evaluation, key: bytes, effects: list[Entry], expires_ms: int) -> None:
    """Replace whatever `key` holds with the value that `effects` create."""
    is_string = effects[0][0] == "SET"
    if expires_ms or not is_string:
        store.require_version(max(versions.HASHES_AND_EXPIRY, *[EFFECTS[effect[0]].version for effect in effects]))
    if not is_string and store.lookup(key) is not None:
        store.apply(("DEL", key))
    store.notify(events.NEW, b"new", key)  # Redis reports this even if the key existed.
    for effect in effects:
        store.apply(effect, is_replacement=True)
        store.pulse()
    if expires_ms:
        store.apply(("EXPIREAT", key, expires_ms))


@command(
    "DUMP key",
    "read",
    "Serialize a value for RESTORE, or return null if the key is missing",
    complexity="O(N) for N bytes in the value",
)
def dump(view: View, args: list[bytes]) -> Reply:
    value = view.lookup(args[1])
    if value is None:
        return None
    check_size(view.limits, value)
    type_ = type_of(value)
    return encode_payload(type_.name, chain.from_iterable(type_.dump(value)))


def encode_payload(type_: str, items: Iterable[bytes]) -> bytes:
    slices = [HEAD, *pack_in_slices([type_, *items])]
    return b"".join([*slices, _crc(*slices)])


def _crc(*slices: bytes) -> bytes:
    crc: int = reduce(google_crc32c.extend, slices, 0)
    return crc.to_bytes(CRC_BYTES, "big")


@command(
    "RESTORE key ttl:int serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds:int] [FREQ frequency:int]",
    "write grows @keyspace @dangerous (OW update)",
    "Create a key from the output of DUMP, with a TTL in milliseconds or 0 for none",
    complexity="O(N) for N bytes in the value",
)
def restore(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, ttl, data, *options = args
    is_replaced, is_absolute = _parse(options)
    exists = store.lookup(key) is not None
    if exists and not is_replaced:
        raise CommandError("BUSYKEY Target key name already exists.")
    left_ms = parse_int64(ttl)
    if left_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    expires_ms = parse_expiry(store.now_ms, b"PXAT" if is_absolute else b"PX", ttl, "restore") if left_ms else 0
    effects = _load(store.limits, key, data)
    store.limits.check(key, b"")
    if 0 < expires_ms <= store.now_ms:
        if exists:
            store.delete(key)
    else:
        replace(store, key, effects, expires_ms)
        store.notify(events.GENERIC, b"restore", key)
        while store.keyspace.has_expired_fields(key):  # The rest of a transaction could not wait for their deletion.
            expire_slice(store, [key])
            store.pulse()
    return OK


def _parse(options: list[bytes]) -> tuple[bool, bool]:
    """Return whether REPLACE and ABSTTL are given. IDLETIME and FREQ are checked and ignored."""
    found = set()
    for option, number in each_option(options, [b"REPLACE", b"ABSTTL"], [b"IDLETIME", b"FREQ"]):
        found.add(option)
        if found >= {b"IDLETIME", b"FREQ"}:
            raise syntax_error()
        if option == b"IDLETIME" and parse_int64(number) < 0:
            raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
        if option == b"FREQ" and not 0 <= parse_int64(number) <= 255:
            raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
    return b"REPLACE" in found, b"ABSTTL" in found


def _load(limits: Limits, key: bytes, data: bytes) -> list[Entry]:
    """Return the effects that create the value."""
    type_, items = decode_payload(data, 4 * ELEMENTS_MAX + 1)
    has_field_ttls = type_ == "hash" and len(items) % 2
    if items and type_ in TYPES and (has_field_ttls or len(items) <= 2 * ELEMENTS_MAX):
        limits.check_value_bytes(sum(map(len, items)))
        with suppress(ValueError, msgpack.exceptions.UnpackException):
            return list(TYPES[type_].load(key, items))
    raise CommandError(BAD_PAYLOAD)


def decode_payload(data: bytes, items_max: int) -> tuple[str, list[bytes]]:
    """Return the type and the items, or raise CommandError. A valid checksum does not make `data` trustworthy."""
    packed = copy_in_slices(data, len(HEAD), len(data) - CRC_BYTES)
    try:
        if data[: len(HEAD)] != HEAD or data[-CRC_BYTES:] != _crc(HEAD, packed):
            raise ValueError
        # Nested containers are refused, because `unpackb` would allocate them before they could be checked.
        unpacker = msgpack.Unpacker(max_buffer_size=len(data), max_array_len=0, max_map_len=0, max_ext_len=0)
        unpacker.feed(packed)
        count: int = unpacker.read_array_header()
        if not 1 <= count <= 1 + items_max:
            raise ValueError
        type_, *items = [unpacker.unpack() for _ in range(count)]
        is_whole = unpacker.tell() == len(packed)
        if is_whole and set(map(type, items)) <= {bytes} and type(type_) is str:
            return type_, items
    except (ValueError, msgpack.exceptions.UnpackException):
        pass
    raise CommandError(BAD_PAYLOAD)
