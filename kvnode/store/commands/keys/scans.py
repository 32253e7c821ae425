"""Reads of the whole key space. They run in slices, so they block neither the node nor writes.

KEYS and RANGE read a snapshot in key order. SCAN reads the live keys, in the order of scan_order.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import INT64_MAX, each_option, keyword, parse_int64, syntax_error
from kvnode.store.execution.spec import READ, LongCommand, command
from kvnode.store.glob import Pattern
from kvnode.store.limits import Limits
from kvnode.store.scan_order import PLACES
from kvnode.store.types.registry import TYPES, type_name
from kvnode.store.types.strings import string_of
from kvnode.store.view import DETACHED, READ_SLICE, View, indexed

DRAWS_MAX: Final = 100
SCAN_COUNT: Final = 10
SCAN_SLICE: Final = 10_000  # names
SCAN_SLICES_MAX: Final = 100
"""After this many slices, about a second, a scan returns what it has found, which may be nothing yet."""
CURSOR_OF_PLACE_0: Final = 1 << 51
"""Cursors stay below 2**52, because some clients parse them as floats. Lower ones are from 0.1.0 and are refused."""


@command("DBSIZE", READ, "Count the keys in the selected database", whole=True, group="server")
def dbsize(view: View, args: list[bytes]) -> Reply:
    return view.keyspace.db.count


@command(
    "KEYS pattern",
    READ,
    "List the keys that match a glob pattern, in sorted order",
    whole=True,
    lists_keys=True,
    complexity="O(N) for N keys in the store",
)
def keys(view: View, args: list[bytes]) -> LongCommand:
    view.limits.check_pattern(args[1])
    return _keys(view, Pattern(args[1]))


def _keys(view: View, pattern: Pattern) -> LongCommand:
    found: list[Reply] = []
    size = 0
    with (yield from indexed(view, copied=())) as snapshot:
        for part in snapshot.slices():
            yield DETACHED
            matching = yield from pattern.select(part)
            size += sum(map(len, matching))
            view.limits.check_reply_bytes(size)
            found += matching
    return found


@command(
    "RANGE start end [LIMIT limit:int]",
    READ,
    "Return the keys in [start, end) and their values, sorted; use - and + for no bound",
    whole=True,
    lists_keys=True,
    complexity="O(log(M)+N) for M keys in the store and N in the reply",
)
def range_(view: View, args: list[bytes]) -> LongCommand:
    limit = INT64_MAX
    if len(args) == 5 and keyword(args[3]) == b"LIMIT":
        limit = parse_int64(args[4])
        if limit < 0:
            raise CommandError("ERR value is out of range, must be positive")
    elif len(args) > 3:
        raise syntax_error()
    start, end = args[1:3]
    if start == b"+" or end == b"-":
        limit = 0
    return _range(view, None if start == b"-" else start, None if end == b"+" else end, limit)


def _range(view: View, start: bytes | None, end: bytes | None, limit: int) -> LongCommand:
    pairs: list[Reply] = []
    size = 0
    with (yield from indexed(view, copied=(bytearray,))) as snapshot:
        for part in snapshot.slices(start, end, count=min(limit, READ_SLICE)):
            for key in part[: limit - len(pairs) // 2]:
                value = snapshot.lookup(key)
                value = string_of(value) if type_name(value) == "string" else None
                size += len(key) + len(value or b"")
                view.limits.check_reply_bytes(size)
                pairs += (key, value)
            if len(pairs) // 2 == limit:
                break
            yield DETACHED
    return pairs


@command("RANDOMKEY", READ, "Return an arbitrary key, or null if there are no keys", whole=True, lists_keys=True)
def randomkey(view: View, args: list[bytes]) -> LongCommand:
    db = view.keyspace.db
    for _ in range(DRAWS_MAX if db.count else 0):  # A READONLY view hides expired keys.
        key = db.pick(view.keyspace.random)
        if view.lookup(key) is not None:
            return key
    first = yield from _range(view, None, None, 1 if db.count else 0)
    return first[0] if isinstance(first, list) and first else None


@command(
    "SCAN cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]",
    READ,
    "Return a batch of keys and the next cursor, valid on any node; a scan starts and ends at 0",
    whole=True,
    lists_keys=True,
    complexity="O(N) for N keys scanned (COUNT, default 10)",
)
def scan(view: View, args: list[bytes]) -> LongCommand:
    place = parse_cursor(args[1])
    pattern, count, type_ = parse_scan_options(view.limits, args[2:])
    types = [name for name in TYPES if type_ in (b"", name.encode())]

    def read_page(place: int, count: int, bytes_max: int) -> Page | None:
        page = view.keyspace.db.page(place, count, bytes_max)
        if page is None:
            return None
        keys = page[0]
        if type_ or view.hides_expired:
            keys = [key for key in keys if type_name(view.lookup(key)) in types]
        return Page(keys, None, len(page[0]), page[1])

    return scan_pages(view, read_page, place, count, pattern)


def parse_scan_options(limits: Limits, options: list[bytes]) -> tuple[Pattern, int, bytes]:
    """Return MATCH, COUNT and TYPE, which is b"" if it is not given."""
    pattern = b"*"
    count = SCAN_COUNT
    type_ = b""
    for option, value in each_option(options, [], [b"MATCH", b"COUNT", b"TYPE"]):
        if option == b"MATCH":
            limits.check_pattern(value)
            pattern = value
        elif option == b"TYPE":
            type_ = keyword(value).lower() or b"none"
        elif (count := parse_int64(value)) < 1:
            raise syntax_error()
    return Pattern(pattern), count, type_


def parse_cursor(data: bytes) -> int:
    """Return the place at which a scan continues."""
    if len(data) > 20 or not data.isdigit() or int(data) >= 2**64:
        raise CommandError("ERR invalid cursor")
    cursor = int(data)
    if cursor == 0:
        return 0
    if not CURSOR_OF_PLACE_0 <= cursor < CURSOR_OF_PLACE_0 + PLACES:
        raise CommandError(f"ERR unknown cursor {cursor}; restart the scan with cursor 0")
    return cursor - CURSOR_OF_PLACE_0


class Page(NamedTuple):
    """Part of a scan. `visited` also counts names that were filtered out, and the next page begins at `end`."""

    names: list[bytes]
    values: dict[bytes, bytes] | None
    visited: int
    end: int


def scan_pages(
    view: View, read_page: Callable[[int, int, int], Page | None], place: int, count: int, pattern: Pattern
) -> LongCommand:
    """Visit `count` names from `place` on. `read_page` is called like `Table.page`, and may also return None."""
    found: list[Reply] = []
    size = 0
    bytes_max = view.limits.reply_bytes_max // 4
    for _ in range(SCAN_SLICES_MAX):
        page = read_page(place, min(count, SCAN_SLICE), min(pattern.slice_bytes, bytes_max))
        if page is not None:
            place, count, values = page.end, count - page.visited, page.values
            matching = yield from pattern.select(page.names)
            if values is not None:
                matching = [part for name in matching for part in (name, values[name])]
            size += sum(map(len, matching))
            found += matching
            if count <= 0 or place == PLACES or size > bytes_max:
                break
        yield
    return [b"%d" % (0 if place == PLACES else CURSOR_OF_PLACE_0 + place), found]
