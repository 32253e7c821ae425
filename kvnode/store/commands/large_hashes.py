"""Reads of all fields of a large hash, in slices: neither a turn nor a write waits for them.

HGETALL, HKEYS and HVALS answer with one moment of it, HSCAN with the fields as they are at each page. It goes through
them as SCAN does through the keys (scans.py, scan_order.py), with the same cursors.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from itertools import chain
from typing import Any, Final

from kvnode.reply import Pairs, Reply
from kvnode.store.commands.arguments import syntax_error
from kvnode.store.commands.scans import SCAN_SLICE, SCAN_SLICES_MAX, cursor_of, parse_cursor, parse_scan_options
from kvnode.store.commands.spec import READ, Reading, command
from kvnode.store.committed import Committed, take_snapshot
from kvnode.store.glob import Pattern
from kvnode.store.scan_order import PLACES
from kvnode.store.types.hashes import Hash, hash_of

FIELDS_SLICE: Final = 5_000  # a few tenths of a microsecond each
SCANNED_WHOLE_BYTES_MAX: Final = 1024 * 1024
"""Of a hash that is not large HSCAN returns all fields at once, unless these and their values have more."""

Pair = tuple[bytes, bytes]


def visit(view: Any, key: bytes, take: Callable[[list[Pair]], None]) -> Generator[None, None, None]:
    """Give `take` all fields and values of one moment, some at a time. Where `view` is not what is committed, as within
    a transaction, whoever goes on with this sees to it that nothing changes meanwhile."""
    if isinstance(view, Committed):
        with (yield from take_snapshot(view)) as snapshot:
            if hash_of(snapshot.lookup(key)) is not None:
                yield from _visit(snapshot.elements_of(key), take)
    elif (fields := hash_of(view.lookup(key))) is not None:
        yield from _visit((list(dict_.items()) for dict_ in fields.dicts()), take)


def _visit(parts: Iterable[list[Pair]], take: Callable[[list[Pair]], None]) -> Generator[None, None, None]:
    for pairs in parts:
        for begin in range(0, len(pairs), FIELDS_SLICE):
            take(pairs[begin : begin + FIELDS_SLICE])
            yield


def read_map(view: Any, key: bytes) -> Reading:
    return Pairs((yield from _read(view, key, lambda pairs: list(chain.from_iterable(pairs)))), is_map=True)


def read_fields(view: Any, key: bytes) -> Reading:
    return (yield from _read(view, key, lambda pairs: [field for field, _ in pairs]))


def read_values(view: Any, key: bytes) -> Reading:
    return (yield from _read(view, key, lambda pairs: [value for _, value in pairs]))


def _read(view: Any, key: bytes, wanted: Callable[[list[Pair]], list[bytes]]) -> Generator[None, None, list[Reply]]:
    found: list[Reply] = []
    size = 0

    def take(pairs: list[Pair]) -> None:
        nonlocal size
        part = wanted(pairs)
        size += sum(map(len, part))
        view.limits.check_reply_bytes(size)
        found.extend(part)

    yield from visit(view, key, take)
    return found


@command(
    "HSCAN key cursor:int [MATCH pattern] [COUNT count:int]",
    READ,
    "Return a batch of hash fields and values, and the next cursor; a scan starts and ends at 0",
    complexity="O(N) for N fields scanned (COUNT, default 10)",
)
def hscan(view: Any, args: list[bytes]) -> Reply | Reading:
    """HSCAN key cursor [MATCH pattern] [COUNT count]. https://redis.io/docs/latest/commands/hscan/"""
    place = parse_cursor(args[2])
    if hash_of(view.lookup(args[1])) is None:
        return [b"0", []]
    pattern, count, type_ = parse_scan_options(view.limits, args[3:])
    if type_:
        raise syntax_error()
    reading = _scan(view, args[1], place, count, pattern)
    try:
        next(reading)
    except StopIteration as stop:  # nearly always
        reply: Reply = stop.value
        return reply
    return reading


def _scan(view: Any, key: bytes, place: int, count: int, pattern: Pattern) -> Reading:
    found: list[Reply] = []
    size = 0
    waits: Any = True
    bytes_max = view.limits.reply_bytes_max // 4
    for _ in range(SCAN_SLICES_MAX):
        fields = hash_of(view.lookup(key))
        if fields is None:
            place = PLACES
            break
        pairs = {} if fields.is_large else fields.all()
        if pairs and sum(map(len, chain.from_iterable(pairs.items()))) <= SCANNED_WHOLE_BYTES_MAX:
            place = PLACES
        elif fields.update_order() or (isinstance(view, Committed) and not view.is_clear):
            yield waits
            continue
        else:
            pairs, place = _page(fields, place, min(count, SCAN_SLICE), min(pattern.slice_bytes, bytes_max), bytes_max)
            count -= len(pairs)
        for field in (yield from pattern.select(list(pairs))):
            found += (field, pairs[field])
            size += len(field) + len(pairs[field])
        if count <= 0 or place == PLACES or size > bytes_max:
            break
        yield
    return [cursor_of(place), found]


def _page(
    fields: Hash, place: int, count: int, field_bytes_max: int, value_bytes_max: int
) -> tuple[dict[bytes, bytes], int]:
    """Fewer than `count` where the values are long."""
    while True:
        names, end = fields.page(place, count, field_bytes_max)
        pairs = {field: fields.get(field) for field in names}
        if count == 1 or sum(map(len, pairs.values())) <= value_bytes_max:
            return pairs, end
        count = max(1, count // 4)
