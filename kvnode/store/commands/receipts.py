"""Blocking pops that leave a receipt, and the command that returns a receipt's elements to their key.

A receipt is a field of the hash RECEIPTS, in the database of the pop. Its value is a msgpack array:

    [verb, key, destination, items]

`verb` is the effect that undoes the pop: LPUSH, RPUSH or ZADD. `items` are the elements in the order in which they were
popped, or alternating scores and members. `destination` is the list to which the element was moved, or nil.
A large element that was moved is in the log already, so `items` then holds only its length and CRC-32.
node/queues/receipts.py decides when a receipt is deleted or returned.
"""

from __future__ import annotations

import zlib
from collections.abc import Generator
from dataclasses import replace
from functools import partial
from operator import indexOf
from typing import Any, Final

from kvnode import versions
from kvnode.packing import pack_fields, unpack_fields
from kvnode.reply import CommandError, NullArray, Reply
from kvnode.store import events
from kvnode.store.commands import lists
from kvnode.store.commands.sorted_sets import pops
from kvnode.store.commands.sorted_sets.scores import parse_score
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import keyword, printable
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import CommandSpec, command, declared_in
from kvnode.store.sequence import ListValue
from kvnode.store.types.hashes import HASH
from kvnode.store.types.lists import list_of
from kvnode.store.types.sorted_sets import SORTED_SET, logged_score

RECEIPTS: Final = events.RECEIPTS
RETURN: Final = b"\0RETURN"
FIRST_OWN_ARGUMENT: Final = 3
"""A protected pop is `\\0NAME id previous argument...`, where `previous` is a receipt to delete, or empty."""
MOVED_BYTES_MAX = 1024 * 1024
"""A larger element that was moved is described by its checksum."""
COPIED_BYTES_MAX: Final = 32 * 1024 * 1024
"""Below cluster version 5, a larger one gets no receipt, because two copies may not fit in a record."""
MALFORMED: Final = "ERR the receipt is malformed"


def protected(pop: list[bytes], receipt_id: bytes, previous: bytes) -> list[bytes]:
    """Return the internal form of a blocking pop, which leaves a receipt."""
    return [b"\0" + pop[0].upper(), receipt_id, previous, *pop[1:]]


def protected_pops() -> list[CommandSpec]:
    """Return the internal forms. Each keeps its command's name and flags, so statistics and limits treat it alike."""
    specs = [*declared_in("list", lists), *declared_in("sorted-set", pops)]
    added = FIRST_OWN_ARGUMENT - 1
    return [
        replace(
            spec,
            internal_name=b"\0" + spec.name.encode(),
            arity=spec.arity + added if spec.arity > 0 else spec.arity - added,
            keys=(0, 0, 0),
            more_keys=partial(_keys, spec),
            evaluate=partial(_pop, spec),
            splits=partial(_pop_in_slices, spec),
        )
        for spec in specs
        if spec.blocks is not None
    ]


def _unwrapped(args: list[bytes]) -> list[bytes]:
    return [args[0][1:], *args[FIRST_OWN_ARGUMENT:]]


def _keys(spec: CommandSpec, args: list[bytes]) -> list[bytes]:
    return [*spec.keys_of(_unwrapped(args)), RECEIPTS]


# Popping


def _pop(spec: CommandSpec, store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    store.require_version(versions.RECEIPTS)
    reply = spec.evaluate(store, _unwrapped(args))  # type: ignore[misc]
    return _after(reply, store, args) if isinstance(reply, Generator) else _leave_receipt(store, args, reply)


def _pop_in_slices(spec: CommandSpec, store: Evaluation, args: list[bytes]) -> LongCommand:
    pop = _unwrapped(args)
    if spec.is_wide(pop):
        store.require_version(versions.RECEIPTS)
        return (yield from _after(spec.in_slices(store, pop), store, args))
    reply = _pop(spec, store, args)
    return (yield from reply) if isinstance(reply, Generator) else reply


def _after(popping: LongCommand, store: Evaluation, args: list[bytes]) -> LongCommand:
    return _leave_receipt(store, args, (yield from popping))


def _leave_receipt(store: Evaluation, args: list[bytes], reply: Reply) -> Reply:
    """Safety: The receipt is an effect of the pop, so both share an entry."""
    if reply is None or isinstance(reply, NullArray):
        return reply
    try:
        has_previous = HASH.read(store.lookup(RECEIPTS)).get(args[2]) is not None
    except CommandError:
        return reply  # Somebody has overwritten the hash. The queue keeps working, and the leader logs a warning.
    receipt = _receipt(_unwrapped(args), reply)
    if isinstance(reply, bytes) and len(reply) > MOVED_BYTES_MAX:
        if store.keyspace.version >= versions.RECEIPT_CHECKSUMS:
            receipt[-1] = [len(reply), zlib.crc32(reply)]
        elif len(reply) > COPIED_BYTES_MAX:
            receipt = []
    if receipt:
        store.apply(("HSET", RECEIPTS, args[1], pack_fields(receipt)))
    if has_previous:
        store.apply(("HDEL", RECEIPTS, args[2]))
    return reply


def _receipt(pop: list[bytes], reply: Any) -> list[Any]:
    name = pop[0]
    if name in (b"BLPOP", b"BRPOP"):
        return ["LPUSH" if name == b"BLPOP" else "RPUSH", reply[0], None, reply[1:]]
    if name == b"BLMPOP":
        return [lists.PUSH_AT[keyword(pop[3 + int(pop[2])])], reply[0], None, reply[1]]
    if name in (b"BLMOVE", b"BRPOPLPUSH"):
        return [lists.PUSH_AT[keyword(pop[3])] if name == b"BLMOVE" else "RPUSH", pop[1], pop[2], [reply]]
    pairs = reply[1] if name == b"BZMPOP" else [reply[1:]]
    return ["ZADD", reply[0], None, [item for member, score in pairs for item in (score.fallback, member)]]


# Returning


@command("RECEIPT|RETURN id", "write frees", "Undo the pop of a receipt", internal_name=RETURN, group="list")
def return_elements(store: Evaluation, args: list[bytes]) -> Reply:
    """Return the number of elements that went back. A receipt that cannot be returned is kept, with an error.

    Safety: Elements return only if their receipt exists, and the same entry deletes it, so they return once."""
    store.require_version(versions.RECEIPTS)
    stored = HASH.read(store.lookup(RECEIPTS)).get(args[1])
    if stored is None or store.keyspace.is_expired(RECEIPTS):
        return 0
    store.pulse()  # One receipt may hold a whole backlog.
    verb, key, destination, items = _parse(store, stored)
    store.pulse()
    if verb == "ZADD":
        count = _return_members(store, key, items)
    else:
        count = _return_to_list(store, verb, key, destination, items)
    store.apply(("HDEL", RECEIPTS, args[1]))
    return count


def _parse(store: Evaluation, stored: bytes) -> tuple[str, bytes, bytes | None, list[bytes]]:
    """Safety: A client can write any bytes into the hash. They must become neither a command nor an invalid effect."""
    try:
        verb, key, destination, items = unpack_fields(stored)
    except (ValueError, TypeError):
        raise CommandError(MALFORMED) from None
    if type(destination) is bytes and type(items) is list and list(map(type, items)) == [int, int]:
        items = _with_checksum(store, destination, items[0], items[1])
        has_items = True
    else:
        has_items = type(items) is list and len(items) > 0 and all(type(item) is bytes for item in items)
    if verb not in ("LPUSH", "RPUSH", "ZADD") or type(key) is not bytes or not has_items:
        raise CommandError(MALFORMED)
    if destination is not None and (type(destination) is not bytes or verb == "ZADD" or len(items) > 1):
        raise CommandError(MALFORMED)
    if verb == "ZADD" and len(items) % 2:
        raise CommandError(MALFORMED)
    store.limits.check(key, b"")
    return verb, key, destination, items


def _with_checksum(store: Evaluation, key: bytes, length: int, checksum: int) -> list[bytes]:
    """Return a list of the key's first element with this length and CRC-32, or an empty one."""
    value = _live_value(store, key)
    if isinstance(value, ListValue):
        for element in value.iterate():
            if len(element) == length:
                store.pulse()
                if zlib.crc32(element) == checksum:
                    return [element]
    return []


def _live_value(store: Evaluation, key: bytes) -> Any:
    return None if store.keyspace.is_expired(key) else store.lookup(key)


def _return_members(store: Evaluation, key: bytes, items: list[bytes]) -> int:
    """A member that has been added again keeps its new score."""
    try:
        present = SORTED_SET.read(_live_value(store, key))
    except CommandError:
        raise _other_type(key) from None
    fields: list[bytes] = []
    for score, member in zip(items[::2], items[1::2], strict=True):
        if present.get(member) is None:
            fields += logged_score(parse_score(score, MALFORMED)), member
    store.expire([key])
    store.apply_split("ZADD", key, fields, 2)
    if fields:
        store.notify(events.SORTED_SET, b"zadd", key)
    return len(fields) // 2


def _return_to_list(store: Evaluation, verb: str, key: bytes, destination: bytes | None, items: list[bytes]) -> int:
    """Safety: A moved element returns only if it is still in the destination. Otherwise a worker has taken it over."""
    position = -1 if destination is None or not items else _position(store, destination, items[0])
    if destination is not None and position < 0:
        return 0
    try:
        list_of(_live_value(store, key))
    except CommandError:
        raise _other_type(key) from None
    store.expire([key])
    if destination is not None:
        store.apply(("LSPLICE", destination, position, 1))
        store.notify(events.LIST, b"lrem", destination)
    store.apply_split(verb, key, items[::-1])
    lists.notify(store, verb, key)
    return len(items)


def _position(store: Evaluation, key: bytes, element: bytes) -> int:
    """Return the index of an element in a list, or -1."""
    try:
        list_ = list_of(_live_value(store, key))
        return -1 if list_ is None else indexOf(list_.iterate(), element)
    except (CommandError, ValueError):
        return -1


def _other_type(key: bytes) -> CommandError:
    return CommandError(f"WRONGTYPE the key '{printable(key)}' now has another type")
