"""XGROUP and XACK, and the changes to groups and consumers that other commands share."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode import versions
from kvnode.reply import OK, CommandError, Reply
from kvnode.store import events
from kvnode.store.commands.streams.arguments import (
    check_name,
    parse_bound,
    parse_id,
    require_group,
    stream_of,
    subcommand_error,
)
from kvnode.store.commands.streams.replies import Meter
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, keyword, parse_int64
from kvnode.store.execution.slicing import LongCommand, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.stream_value import END, ID_BYTES, SEEN, UNKNOWN, ZERO_ID, Stream, format_id, scope

SEEN_STEP_MS: Final = 10_000
"""A consumer that receives nothing has its seen time logged at most this often, so that polling is nearly free."""
NO_KEY: Final = (
    "ERR The XGROUP subcommand requires the key to exist. "
    "Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically."
)


def put_group(store: Evaluation, key: bytes, group: bytes, last_id: bytes, read: int) -> None:
    store.apply(("XGROUP", key, group, format_id(last_id), b"%d" % read))


def see_consumer(store: Evaluation, stream: Stream, key: bytes, group: bytes, consumer: bytes, step_ms: int) -> None:
    """Create a consumer, or update its seen time if that is off by `step_ms` or more."""
    check_name("consumer", consumer)
    seen = stream.consumers.get(scope(group) + consumer)
    if seen is None or abs(store.now_ms - SEEN.unpack(seen)[0]) >= step_ms:
        store.apply(("XCONSUMER", key, group, consumer, store.now_ms))
    if seen is None:
        store.notify(events.STREAM, b"xgroup-createconsumer", key)


def _parse_options(args: list[bytes], may_create: bool) -> tuple[bool, int]:
    """Return whether MKSTREAM is given, and the value of ENTRIESREAD."""
    creates, read = False, UNKNOWN
    rest = iter(args[5:])
    for arg in rest:
        if may_create and keyword(arg) == b"MKSTREAM" and len(args) <= 16:
            creates = True
            continue
        number = next(rest, None)
        if number is None or keyword(arg) != b"ENTRIESREAD" or len(args) > 16:
            raise subcommand_error(args)
        read = parse_int64(number)
        if read < UNKNOWN:
            raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
    return creates, read


def _existing(store: Evaluation, args: list[bytes]) -> Stream:
    stream = stream_of(store.lookup(args[2]))
    if stream is None:
        raise CommandError(NO_KEY)
    return stream


def _with_group(store: Evaluation, args: list[bytes]) -> Stream:
    stream = _existing(store, args)
    require_group(stream, args[2], args[3])
    return stream


@command(
    "XGROUP|CREATE key group <id|$> [MKSTREAM] [ENTRIESREAD entries-read:int]",
    "write grows (RW insert)",
    "Create a consumer group that reads the entries after an id",
)
def create(store: Evaluation, args: list[bytes]) -> Reply:
    creates, read = _parse_options(args, True)
    key, group = args[2], args[3]
    stream = stream_of(store.lookup(key)) if creates else _existing(store, args)
    if len(args) > 8:
        raise subcommand_error(args)
    last_id = parse_id(args[4]) if args[4] != b"$" else ZERO_ID if stream is None else stream.last_id()
    if stream is not None and stream.groups.get(group) is not None:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    store.limits.check(key, b"")
    check_name("group", group)
    put_group(store, key, group, last_id, read)
    store.notify(events.STREAM, b"xgroup-create", key)
    return OK


@command(
    "XGROUP|SETID key group <id|$> [ENTRIESREAD entries-read:int]",
    "write (RW update)",
    "Set a consumer group's last delivered id",
)
def set_id(store: Evaluation, args: list[bytes]) -> Reply:
    _, read = _parse_options(args, False)
    stream = _with_group(store, args)
    if len(args) > 7:
        raise subcommand_error(args)
    last_id = stream.last_id() if args[4] == b"$" else parse_bound(args[4])
    if (last_id, read) != stream.group(args[3]):
        put_group(store, args[2], args[3], last_id, read)
    store.notify(events.STREAM, b"xgroup-setid", args[2])
    return OK


@command(
    "XGROUP|CREATECONSUMER key group consumer",
    "write grows (RW insert)",
    "Add a consumer to a group; return 1 if it is new, 0 otherwise",
)
def create_consumer(store: Evaluation, args: list[bytes]) -> Reply:
    stream = _with_group(store, args)
    if stream.consumers.get(scope(args[3]) + args[4]) is not None:
        return 0
    see_consumer(store, stream, args[2], args[3], args[4], 0)
    return 1


@command(
    "XGROUP|DELCONSUMER key group consumer",
    "write frees (RW delete)",
    "Delete a consumer and return how many pending entries it had",
    complexity="O(N) for N pending entries of the consumer",
)
def delete_consumer(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _delete_consumer)


def _delete_consumer(store: Evaluation, args: list[bytes]) -> LongCommand:
    stream = _with_group(store, args)
    if stream.consumers.get(scope(args[3]) + args[4]) is None:
        return 0
    count = yield from _remove(store, Meter(store), stream, args, args[4])
    store.notify(events.STREAM, b"xgroup-delconsumer", args[2])
    return count


def _remove(
    store: Evaluation, meter: Meter, stream: Stream, args: list[bytes], consumer: bytes
) -> Generator[Any, None, int]:
    """Safety: a consumer's pending entries go with it. Return their number."""
    key, group = args[2], args[3]
    prefix = scope(group) + scope(consumer)
    count = 0
    for page in stream.owned.pages(prefix, prefix + END, INT64_MAX):
        if store.keyspace.version >= versions.RANGE_REMOVALS:
            store.apply(("XACKFIRST", key, group, consumer, len(page) // 2))
        else:
            store.apply(("XACK", key, group, *[format_id(name[-ID_BYTES:]) for name in page[::2]]))
        count += len(page) // 2
        if meter.is_due(len(page) // 2):
            yield
    store.apply(("XDELCONSUMER", key, group, consumer))
    if meter.is_due(1):
        yield
    return count


@command(
    "XGROUP|DESTROY key group",
    "write frees (RW delete)",
    "Delete a consumer group; return 1 if it existed, 0 otherwise",
    complexity="O(N) for N consumers and pending entries of the group",
)
def destroy(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _destroy)


def _destroy(store: Evaluation, args: list[bytes]) -> LongCommand:
    stream = _existing(store, args)
    if stream.groups.get(args[3]) is None:
        return 0
    prefix, meter = scope(args[3]), Meter(store)
    for page in stream.consumers.pages(prefix, prefix + END, INT64_MAX):
        for name in page[::2]:
            yield from _remove(store, meter, stream, args, name[len(prefix) :])
    store.apply(("XDELGROUP", args[2], args[3]))
    store.notify(events.STREAM, b"xgroup-destroy", args[2])
    return 1


@command(
    "XACK key group id [id ...]",
    "write frees splits fast (RW update)",
    "Remove entries from a group's pending entries and return how many were pending",
)
def xack(store: Evaluation, args: list[bytes]) -> Reply:
    stream = stream_of(store.lookup(args[1]))
    if stream is None or stream.groups.get(args[2]) is None:
        return 0
    prefix, ids = scope(args[2]), dict.fromkeys([parse_id(text) for text in args[3:]])
    found = [format_id(id_) for id_ in ids if stream.pending.get(prefix + id_) is not None]
    if found:
        store.apply(("XACK", args[1], args[2], *found))
    return len(found)
