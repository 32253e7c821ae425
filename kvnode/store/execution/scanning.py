"""The cursors, options and pages that SCAN, HSCAN, SSCAN and ZSCAN share. store/scan_order.py defines the order."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import each_option, keyword, parse_int64, syntax_error
from kvnode.store.execution.slicing import LIVE, LongCommand, run_read
from kvnode.store.glob import Pattern
from kvnode.store.limits import Limits
from kvnode.store.scan_order import GROUPED_END, GROUPED_START, PLACES
from kvnode.store.table import SPREAD_MIN, Map
from kvnode.store.view import View

ONE_PAGE_BYTES_MAX: Final = 1024 * 1024
SCAN_COUNT: Final = 10
SCAN_SLICE: Final = 10_000  # names
SCAN_SLICES_MAX: Final = 100
"""After this many slices, about a second, a scan returns what it has found, which may be nothing yet."""
CURSOR_OF_PLACE_0: Final = 1 << 51
"""Cursors stay below 2**52, because some clients parse them as floats. Lower ones are from 0.1.0 and are refused."""


def parse_scan_options(limits: Limits, name: bytes, options: list[bytes]) -> tuple[Pattern, int, bytes, bool]:
    """Return MATCH, COUNT, TYPE (b"" if it is not given) and NOVALUES for the command with this name."""
    pattern = b"*"
    count = SCAN_COUNT
    type_, no_values = b"", False
    for option, value in each_option(options, [b"NOVALUES"], [b"MATCH", b"COUNT", b"TYPE"]):
        if option == b"MATCH":
            limits.check_pattern(value)
            pattern = value
        elif option == b"TYPE":
            type_ = keyword(value).lower() or b"none"
        elif option == b"NOVALUES":
            if keyword(name) != b"HSCAN":
                raise CommandError("ERR NOVALUES option can only be used in HSCAN")
            no_values = True
        elif (count := parse_int64(value)) < 1:
            raise syntax_error()
    return Pattern(pattern), count, type_, no_values


def parse_cursor(data: bytes, *, of_keys: bool = False) -> int:
    """Return the place at which a scan continues. Only a scan of keys can be in the grouped order."""
    if len(data) > 20 or not data.isdigit() or int(data) >= 2**64:
        raise CommandError("ERR invalid cursor")
    cursor = int(data)
    if cursor == 0:
        return 0
    place = cursor - CURSOR_OF_PLACE_0
    if not (0 <= place < PLACES or (of_keys and GROUPED_START <= place < GROUPED_END)):
        raise CommandError(f"ERR unknown cursor {cursor}; restart the scan with cursor 0")
    return place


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


def empty_page(cursor: bytes) -> LongCommand:
    """Safety: A scan that cannot read yet keeps its place. Returning the cursor 0 would end it."""
    yield
    return [b"%d" % (CURSOR_OF_PLACE_0 + parse_cursor(cursor, of_keys=True)), []]


def scan_elements(
    view: View,
    args: list[bytes],
    table_of: Callable[[Any], Map],
    page_of: Callable[[View, Any, int, int, int], Page | None],
) -> Reply | LongCommand:
    """Run a request of the form `HSCAN key cursor [options]`.

    `table_of` returns the elements of the key's value, and `page_of` reads a page of them, like `page_of_names`."""
    place = parse_cursor(args[2])
    if not table_of(view.lookup(args[1])).count:
        return [b"0", []]
    pattern, count, wanted_type, no_values = parse_scan_options(view.limits, args[0], args[3:])
    if wanted_type:
        raise syntax_error()

    def read_page(place: int, count: int, bytes_max: int) -> Page | None:
        page = page_of(view, table_of(view.lookup(args[1])), place, count, bytes_max)
        return page._replace(values=None) if page and no_values else page

    return run_read(view, args, lambda view, _: scan_pages(view, read_page, place, count, pattern), LIVE)


def is_one_page(table: Map) -> bool:
    """As in Redis, a small value is returned in one page, whatever COUNT says."""
    return table.count <= SPREAD_MIN and table.size <= ONE_PAGE_BYTES_MAX


def page_of_names(view: View, table: Map, place: int, count: int, bytes_max: int) -> Page | None:
    page = (sorted(table.names()), PLACES) if is_one_page(table) else table.unpacked().page(place, count, bytes_max)
    return None if page is None else Page(page[0], None, len(page[0]), page[1])


def page_of_items(view: View, table: Map, place: int, count: int, bytes_max: int) -> Page | None:
    """Like `page_of_names`, with the values. The page has fewer names if their values are large."""
    if is_one_page(table):
        items = table.sorted_items()
        return Page(items[::2], dict(zip(items[::2], items[1::2], strict=True)), table.count, PLACES)
    while page := table.unpacked().page(place, count, bytes_max):
        values = {name: table.get(name) for name in page[0]}
        if count == 1 or sum(map(len, values.values())) <= view.limits.reply_bytes_max // 4:
            return Page(page[0], values, len(values), page[1])
        count = max(1, count // 4)
    return None
