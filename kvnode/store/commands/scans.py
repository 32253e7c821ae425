"""Reads of the whole key space. They run in slices: neither a turn nor a write waits for them.

KEYS and RANGE go through a snapshot, in the order of the keys. SCAN goes through the keys as they are at
each page, in an order of its own (scan_order.py); its cursor names a place in that.
"""

from __future__ import annotations

from typing import Any, Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.arguments import INT64_MAX, parse_int64, syntax_error
from kvnode.store.commands.spec import READ, CommandSpec, Reading, command
from kvnode.store.committed import Committed, take_snapshot
from kvnode.store.glob import Pattern
from kvnode.store.limits import Limits
from kvnode.store.scan_order import PLACES, place_of
from kvnode.store.snapshot import READ_SLICE
from kvnode.store.types.table import TYPES, type_name
from kvnode.store.values import string_of

SCAN_COUNT: Final = 10
SCAN_OPTIONS_MAX: Final = 16  # words: every option twice, and more
SCAN_SLICE: Final = 10_000  # keys; a quarter of a microsecond each
SCAN_SLICES_MAX: Final = 100
"""After these, a second or so, a SCAN answers with what it has found, and a cursor, whatever its COUNT. The first one
at a node with many keys may have found nothing yet."""
CURSOR_OF_PLACE_0: Final = 1 << 51
"""Cursors are below 2**52, since some clients read them as floating point numbers. Those of version 0.1.0 were random
numbers below this, and are refused."""


def read_wide(view: Committed, command: CommandSpec, args: list[bytes]) -> Reading:
    """A read of very many keys, all of one moment."""
    with (yield from take_snapshot(view)) as snapshot:
        return (yield from command.in_slices(snapshot, args))


@command("DBSIZE", READ, "Count all keys", whole=True, group="server", since="0.1.0")
def dbsize(view: Committed, args: list[bytes]) -> Reply:
    return len(view)


@command(
    "KEYS pattern",
    READ,
    "List the keys that match a glob pattern, in sorted order",
    whole=True,
    lists_keys=True,
    since="0.1.0",
    complexity="O(N) for N keys in the store",
)
def keys(view: Committed, args: list[bytes]) -> Reading:
    view.limits.check_pattern(args[1])
    return _keys(view, Pattern(args[1]))


def _keys(view: Committed, pattern: Pattern) -> Reading:
    found: list[Reply] = []
    size = 0
    with (yield from take_snapshot(view)) as snapshot:
        for part in snapshot.slices():
            matching = yield from pattern.select(snapshot.living(part))
            size += sum(map(len, matching))
            view.limits.check_reply_bytes(size)
            found += matching
            yield
    return found


@command(
    "RANGE start end [LIMIT limit:int]",
    READ,
    "Return the keys in [start, end) and their values, sorted; use - and + for no bound",
    whole=True,
    lists_keys=True,
    since="0.1.0",
    complexity="O(log(M)+N) for M keys in the store and N in the reply",
)
def range_(view: Committed, args: list[bytes]) -> Reading:
    limit = INT64_MAX
    if len(args) == 5 and args[3][:6].upper() == b"LIMIT":
        limit = parse_int64(args[4])
        if limit < 0:
            raise CommandError("ERR value is out of range, must be positive")
    elif len(args) > 3:
        raise syntax_error()
    start, end = args[1:3]
    if start == b"+" or end == b"-":
        limit = 0
    return _range(view, None if start == b"-" else start, None if end == b"+" else end, limit)


def _range(view: Committed, start: bytes | None, end: bytes | None, limit: int) -> Reading:
    pairs: list[Reply] = []
    size = 0
    with (yield from take_snapshot(view)) as snapshot:
        for part in snapshot.slices(start, end, count=min(limit, READ_SLICE)):
            for key in snapshot.living(part)[: limit - len(pairs) // 2]:
                value = snapshot.whole(key)
                value = string_of(value) if type_name(value) == "string" else None
                size += len(key) + len(value or b"")
                pairs += (key, value)
            view.limits.check_reply_bytes(size)
            if len(pairs) // 2 == limit:
                break
            yield
    return pairs


@command(
    "SCAN cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]",
    READ,
    "Return a batch of keys and the next cursor, valid on any node; a scan starts and ends at 0",
    whole=True,
    lists_keys=True,
    since="0.1.0",
    complexity="O(N) for N keys scanned (COUNT, default 10)",
)
def scan(view: Committed, args: list[bytes]) -> Reading:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]. https://redis.io/docs/latest/commands/scan/"""
    place = parse_cursor(args[1])
    pattern, count, type_ = parse_scan_options(view.limits, args[2:])
    return _scan(view, place, count, pattern, type_.decode("latin-1"))


def parse_scan_options(limits: Limits, options: list[bytes]) -> tuple[Pattern, int, bytes]:
    """What was asked for; b"" where it was no type."""
    pattern = b"*"
    count = SCAN_COUNT
    type_ = b""
    if len(options) > SCAN_OPTIONS_MAX:
        raise syntax_error()
    if len(options) % 2:
        options[-1:] = [b"", b""]  # no option; but what is wrong before it is told first, as by Redis
    for option, value in zip(options[::2], options[1::2], strict=True):
        match option[:6].upper():  # of a long one no more is copied than tells it apart
            case b"MATCH":
                limits.check_pattern(value)
                pattern = value
            case b"COUNT":
                count = parse_int64(value)
                if count < 1:
                    raise syntax_error()
            case b"TYPE":
                type_ = value[:16].lower() or b"none"
            case _:
                raise syntax_error()
    return Pattern(pattern), count, type_


def parse_cursor(data: bytes) -> int:
    """The place at which a scan goes on."""
    if len(data) > 20 or not data.isdigit() or int(data) >= 2**64:
        raise CommandError("ERR invalid cursor")
    cursor = int(data)
    if cursor == 0:
        return 0
    if not CURSOR_OF_PLACE_0 <= cursor < CURSOR_OF_PLACE_0 + PLACES:
        raise CommandError(f"ERR unknown cursor {cursor}; restart the scan with cursor 0")
    return cursor - CURSOR_OF_PLACE_0


def _scan(view: Committed, place: int, count: int, pattern: Pattern, type_: str) -> Reading:
    found: list[Reply] = []
    size = 0
    bytes_max = min(pattern.slice_bytes, view.limits.reply_bytes_max // 2)
    prepares: Any = True  # nothing has been read yet
    for _ in range(SCAN_SLICES_MAX):
        order = view.keyspace.scan_order()  # FLUSHALL may have put another one there
        if not order.update_some() and view.is_clear:
            prepares = None
            begin = place
            keys, place = order.page(place, min(count, SCAN_SLICE), bytes_max)
            count -= len(keys)
            came, gone = view.came_and_gone()
            if came or gone:
                keys = [key for key in keys if key not in came]
                keys += [key for key in gone if begin <= place_of(key) < place]
            if type_ or view.keyspace.deadlines.count:
                types = (type_,) if type_ else TYPES
                keys = [key for key in keys if type_name(view.lookup(key)) in types]
            matching = yield from pattern.select(keys)
            size += sum(map(len, matching))
            found += matching
            if count <= 0 or place == PLACES or size + bytes_max > view.limits.reply_bytes_max:
                break
        yield prepares
    return [cursor_of(place), found]


def cursor_of(place: int) -> bytes:
    return b"%d" % (0 if place == PLACES else CURSOR_OF_PLACE_0 + place)
