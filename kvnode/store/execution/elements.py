"""What the commands of all collections share: counts, long replies, random samples and stored results."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from random import Random
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandError, Reply
from kvnode.store import events
from kvnode.store.effects import split
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, INT64_MIN, keyword, parse_int64, syntax_error
from kvnode.store.execution.slicing import WORK_SLICE, LongCommand
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from kvnode.store.table import SPREAD_MIN, Map
from kvnode.store.view import DETACHED, View

PICKS_MAX: Final = 1_000
"""Up to this many random elements of a large table are picked one by one. For more, the table is copied."""
REPEATED_MAX: Final = 1_000_000
"""The limit on a negative count of random elements, which the size of the collection does not bound."""
QUICK_BYTES_MAX: Final = 1024 * 1024
"""A command that stores or removes more bytes runs in slices."""
EVENT_CLASSES: Final = {"RPUSH": events.LIST, "SADD": events.SET, "ZADD": events.SORTED_SET}


def collect(view: View, slices: Iterable[list[bytes]], wanted: slice) -> Generator[Any, None, list[Reply]]:
    """Join the `wanted` part of each slice. `slices` must have copied its table when it yields the first one."""
    found: list[Reply] = []
    size = 0
    for items in slices:
        part = items[wanted]
        size += sum(map(len, part))
        view.limits.check_reply_bytes(size)
        found += part
        yield DETACHED
    return found


def parse_random_count(args: list[bytes], option: bytes = b"") -> int:
    """Return the count of a request of the form `HRANDFIELD key count [option]`."""
    count = parse_int64(args[2])
    if count == INT64_MIN:
        raise CommandError(f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}")
    if len(args) > 4 or (len(args) == 4 and keyword(args[3]) != option):
        raise syntax_error()
    if len(args) == 4 and abs(count) > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if count < -REPEATED_MAX:
        raise CommandError(f"ERR value is out of range, must be at least -{REPEATED_MAX}")
    return count


def random_slices(elements: Map, random: Random, count: int) -> Iterator[list[bytes]]:
    """Yield alternating names and values of `count` distinct random elements. A negative count allows repeats."""
    table = elements.unpacked()
    if table.count > max(SPREAD_MIN, 2 * count) and abs(count) <= PICKS_MAX:
        names = [table.pick(random) for _ in range(abs(count))]
        while count > 0 and len(names := list(dict.fromkeys(names))) < count:
            names += [table.pick(random) for _ in range(count - len(names))]
        yield table.items_of(names)
        return
    table = table.copy()
    names = table.names()
    total = min(count, len(names)) if count > 0 or not names else -count
    for begin in range(0, total, ARGUMENTS_PER_SLICE):
        end = min(begin + ARGUMENTS_PER_SLICE, total)
        if count < 0:
            yield table.items_of(random.choices(names, k=end - begin))
            continue
        for i in range(begin, end):  # a partial Fisher-Yates shuffle
            other = random.randrange(i, len(names))
            names[i], names[other] = names[other], names[i]
        yield table.items_of(names[begin:end])


def is_quick_result(count: int, size: int) -> bool:
    """Whether a list or set with `count` elements of `size` bytes can be stored in one slice."""
    return count <= WORK_SLICE and size <= QUICK_BYTES_MAX


def store_result(
    store: Evaluation,
    event: bytes,
    verb: str,
    key: bytes,
    slices: Iterable[list[bytes]],
    is_quick: bool,
    group: int = 1,
) -> LongCommand:
    """Replace whatever `key` holds with the elements in `slices`, and return their number.

    They are added by effects of type `verb`, in which each has `group` fields. `slices` may have been read from `key`.
    This never yields if `is_quick` is set."""
    if not is_quick:
        yield  # This ends the attempt of `run_write` before there is anything to roll back.
    count, existed = 0, store.lookup(key) is not None
    for fields in slices:
        if fields and not count:
            store.limits.check(key, b"")
            store.require_version(versions.COLLECTIONS)
            if existed:
                store.apply(("DEL", key))
        count += len(fields) // group
        for effect in split(verb, key, fields, group):
            store.apply(effect, is_replacement=existed)
            if not is_quick:
                yield
        if not is_quick:
            yield
    if count:
        store.notify(EVENT_CLASSES[verb], event, key)
    elif existed:
        store.delete(key)
    return count
