"""Unions, intersections and differences of sets.

The computations need a view that does not change: a snapshot, or the keyspace during a write. They look a set up again
after each yield, because a snapshot switches to a copy when the set changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.sets.sets import dicts_of, list_members, members_of
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, each_option, parse_at_least
from kvnode.store.execution.elements import is_quick_result, store_result
from kvnode.store.execution.slicing import SNAPSHOT, LongCommand, Work, paced, run_read, run_write
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.table import Table
from kvnode.store.view import View

LOOKUP_WORK: Final = 2
FOR_ALL: Final = "O(N) for N members in all sets"
FOR_SMALLEST: Final = "O(N*K) for N members in the smallest of K sets"


def _slices(dicts: Iterable[dict[bytes, Any]]) -> Iterator[list[bytes]]:
    for dict_ in dicts:
        members = list(dict_)
        for start in range(0, len(members), ARGUMENTS_PER_SLICE):
            yield members[start : start + ARGUMENTS_PER_SLICE]


def _smallest(view: View, keys: list[bytes]) -> Work:
    """Return the key of the smallest set. Raises CommandError if any key has another type."""
    smallest, least = keys[0], INT64_MAX
    for key in keys:
        count = members_of(view, key).count
        if count < least:
            smallest, least = key, count
        yield LOOKUP_WORK
    return smallest


def _union(view: View, keys: list[bytes]) -> Work:
    result = Table(view.keyspace.garbage)
    for key in keys:
        for members in _slices(dicts_of(view, key)):
            for member in members:
                result.put(member, b"")
            yield len(members)
        yield LOOKUP_WORK
    return result


def _intersection(view: View, keys: list[bytes], limit: int = INT64_MAX) -> Work:
    """The computation ends early once the result has at least `limit` members."""
    smallest = yield from _smallest(view, keys)
    result = Table(view.keyspace.garbage)
    for members in _slices(dicts_of(view, smallest)):
        common = members
        for key in keys:
            work = LOOKUP_WORK + len(common)
            if key != smallest:
                other = members_of(view, key).for_lookups(len(common))
                common = [member for member in common if other.get(member) is not None]
            yield work
            if not common:
                break
        for member in common:
            result.put(member, b"")
        if result.count >= limit:
            break
    return result


def _difference(view: View, keys: list[bytes]) -> Work:
    result: Table = yield from _union(view, keys[:1])
    for key in keys[1:]:
        if members_of(view, key).count <= result.count:
            for members in _slices(dicts_of(view, key)):
                for member in members:
                    result.put(member, None)
                yield len(members)
        else:
            for members in _slices(result.dicts):  # A table that shrinks leaves its old list of dicts intact.
                other = members_of(view, key).for_lookups(len(members))
                for member in members:
                    if other.get(member) is not None:
                        result.put(member, None)
                yield len(members)
        yield LOOKUP_WORK
    return result


_OPERATIONS: Final[dict[bytes, Callable[[View, list[bytes]], Work]]] = {
    b"SUNION": _union,
    b"SINTER": _intersection,
    b"SDIFF": _difference,
}
"""Each combines the sets at some keys, and returns a new table."""


def _read(view: View, args: list[bytes]) -> LongCommand:
    result = yield from paced(_OPERATIONS[args[0].upper()](view, args[1:]))
    return (yield from list_members(view, result, result.dicts))


def _write(store: Evaluation, args: list[bytes]) -> LongCommand:
    result: Table = yield from paced(_OPERATIONS[args[0].upper().removesuffix(b"STORE")](store, args[2:]))
    slices, is_quick = _slices(result.dicts), is_quick_result(result.count, result.size)
    return (yield from store_result(store, args[0].lower(), "SADD", args[1], slices, is_quick))


def _count(view: View, args: list[bytes]) -> LongCommand:
    end = 2 + parse_at_least(args[1], 1, "ERR numkeys should be greater than 0")
    if end > len(args):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = INT64_MAX
    for _, value in each_option(args[end:], [], [b"LIMIT"]):
        limit = parse_at_least(value, 0, "ERR LIMIT can't be negative") or INT64_MAX
    result: Table = yield from paced(_intersection(view, args[2:end], limit))
    return min(result.count, limit)


@command(
    "SUNION key [key ...]", "read", "List the members that are in any of the sets", splits=_read, complexity=FOR_ALL
)
@command(
    "SINTER key [key ...]",
    "read",
    "List the members that are in all of the sets",
    splits=_read,
    complexity=FOR_SMALLEST,
)
@command(
    "SDIFF key [key ...]",
    "read",
    "List the members of the first set that are in none of the others",
    splits=_read,
    complexity=FOR_ALL,
)
def combine(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _read, SNAPSHOT, args[1:])


@command(
    "SINTERCARD numkeys:int key [key ...] [LIMIT limit:int]",
    "read",
    "Count the members that are in all of the sets, up to a limit unless that is 0",
    splits=_count,
    complexity=FOR_SMALLEST,
)
def sintercard(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _count, SNAPSHOT, args[1:])


@command(
    "SUNIONSTORE destination:key key [key ...]",
    "write grows (OW update, RO access)",
    "Store the union of sets and return its size",
    splits=_write,
    complexity=FOR_ALL,
)
@command(
    "SINTERSTORE destination:key key [key ...]",
    "write grows (OW update, RO access)",
    "Store the intersection of sets and return its size",
    splits=_write,
    complexity=FOR_SMALLEST,
)
@command(
    "SDIFFSTORE destination:key key [key ...]",
    "write grows (OW update, RO access)",
    "Store the difference between the first set and the others, and return its size",
    splits=_write,
    complexity=FOR_ALL,
)
def combine_and_store(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _write)
