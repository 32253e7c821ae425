"""Reads of the whole keyspace. They run in slices, so they block neither the node nor writes.

KEYS and RANGE read a snapshot in key order. SCAN reads the live keys, in the order of store/scan_order.py.

They all leave out the receipts. An application that reads or deletes each key that it finds would be denied that one.
"""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.reply import CommandError, Reply
from kvnode.store.events import RECEIPTS
from kvnode.store.execution.arguments import INT64_MAX, keyword, parse_int64, syntax_error
from kvnode.store.execution.scanning import Page, parse_cursor, parse_scan_options, scan_pages
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import command
from kvnode.store.glob import Pattern
from kvnode.store.key_index import end_of
from kvnode.store.scan_order import GROUPED_START
from kvnode.store.types.registry import TYPES, type_name
from kvnode.store.types.strings import string_of
from kvnode.store.view import DETACHED, READ_SLICE, Snapshot, View, indexed

DRAWS_MAX: Final = 100
GROUPED_KEYS_MIN: Final = 100_000


def _listed(keys: list[bytes]) -> list[bytes]:
    return [key for key in keys if key != RECEIPTS] if RECEIPTS in keys else keys


@command("DBSIZE", "read whole fast @keyspace", "Count the keys in the selected database", group="server")
def dbsize(view: View, args: list[bytes]) -> Reply:
    db = view.keyspace.db
    return db.count - (db.get(RECEIPTS) is not None)


@command(
    "KEYS pattern",
    "read whole lists_keys @keyspace @dangerous",
    "List the keys that match a glob pattern, in sorted order",
    complexity="O(N) for N keys in the store",
)
def keys(view: View, args: list[bytes]) -> LongCommand:
    view.limits.check_pattern(args[1])
    return _keys(view, Pattern(args[1]))


def _keys(view: View, pattern: Pattern) -> LongCommand:
    found: list[Reply] = []
    size = 0
    is_indexed = not view.keyspace.db.merge_some()
    with Snapshot(view, copied=()) as snapshot:
        if not is_indexed:
            yield DETACHED
            yield from snapshot.include_unmerged(pattern)
        for part in snapshot.candidates(pattern.prefix, end_of(pattern.prefix)):
            yield DETACHED
            matching = snapshot.existing(_listed(list((yield from pattern.select(part)))))
            size += sum(map(len, matching))
            view.limits.check_reply_bytes(size)
            found += matching
    return found


@command(
    "RANGE start end [LIMIT limit:int]",
    "read whole lists_keys",
    "Return the keys in [start, end) and their values, sorted; use - and + for no bound",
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
            for key in _listed(part)[: limit - len(pairs) // 2]:
                value = snapshot.lookup(key)
                value = string_of(value) if type_name(value) == "string" else None
                size += len(key) + len(value or b"")
                view.limits.check_reply_bytes(size)
                pairs += (key, value)
            if len(pairs) // 2 == limit:
                break
            yield DETACHED
    return pairs


@command("RANDOMKEY", "read whole lists_keys", "Return an arbitrary key, or null if there are no keys")
def randomkey(view: View, args: list[bytes]) -> LongCommand:
    db = view.keyspace.db
    for _ in range(DRAWS_MAX if db.count else 0):  # A READONLY view hides expired keys.
        key = db.pick(view.keyspace.random)
        if key != RECEIPTS and view.lookup(key) is not None:
            return key
    first = yield from _range(view, None, None, 1 if db.count else 0)
    return first[0] if isinstance(first, list) and first else None


@command(
    "SCAN cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]",
    "read whole lists_keys",
    "Return a batch of keys and the next cursor, valid on any node; a scan starts and ends at 0",
    complexity="O(N) for N keys scanned (COUNT, default 10)",
)
def scan(view: View, args: list[bytes]) -> LongCommand:
    place = parse_cursor(args[1], of_keys=True) or _first_place(view)
    pattern, count, type_, _ = parse_scan_options(view.limits, args[0], args[2:])
    types = [name for name in TYPES if type_ in (b"", name.encode())]

    def read_page(place: int, count: int, bytes_max: int) -> Page | None:
        page = view.keyspace.db.page(place, count, bytes_max)
        if page is None:
            return None
        keys = _listed(page[0])
        if type_ or view.hides_expired:
            keys = [key for key in keys if type_name(view.lookup(key)) in types]
        return Page(keys, None, len(page[0]), page[1])

    return scan_pages(view, read_page, place, count, pattern)


def _first_place(view: View) -> int:
    """Choose the order of a scan that has returned no key yet.

    Safety: the client may continue at any member, so all of them must know the order."""
    is_large = view.keyspace.db.count >= GROUPED_KEYS_MIN
    return GROUPED_START if is_large and view.keyspace.version >= versions.GROUPED_SCANS else 0
