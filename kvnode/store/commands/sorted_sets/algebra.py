"""Unions, intersections and differences of sorted sets. An input may also be a set, whose members have the score 1."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.sorted_sets.scores import QUICK_MEMBERS_MAX, list_in_slices, parse_score
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import OPTIONS_MAX, check_key_count, keyword, parse_int64, syntax_error
from kvnode.store.execution.elements import QUICK_BYTES_MAX, store_result
from kvnode.store.execution.slicing import COPIES, LongCommand, run_read, run_write
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.table import Garbage, Map, Table
from kvnode.store.types.sets import SET
from kvnode.store.types.sorted_sets import SORTED_SET, Scored, SortedSet, fields_of
from kvnode.store.view import View

UNION: Final = b"ZUNION"
INTER: Final = b"ZINTER"
DIFF: Final = b"ZDIFF"
INVALID_LIMIT: Final = "ERR LIMIT can't be negative"

KEYS: Final = "numkeys:int key [key ...]"
SCORING: Final = "[WEIGHTS weight:float [weight:float ...]] [AGGREGATE <SUM|MIN|MAX>]"
UNION_COST: Final = "O(N+R*log(R)) for N members in all inputs and R in the result"
INTER_COST: Final = "O(N*K+R*log(R)) for K inputs, N members in the smallest and R in the result"
DIFF_COST: Final = "O(N*K+R*log(R)) for K inputs, N members in the first and R in the result"


def _or_zero(score: float) -> float:
    """Replace the NaN that results from `inf * 0` or `inf - inf`."""
    return score if score == score else 0.0


AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": lambda total, score: _or_zero(total + score),
    b"MIN": min,  # Like max, this keeps its first argument if the second is NaN.
    b"MAX": max,
}


def _score_of(value: Any) -> float:
    return value if type(value) is float else 1.0


def _parts(table: Map, size: int) -> Iterator[list[tuple[bytes, Any]]]:
    for dict_ in table.unpacked().dicts:
        items = iter(dict_.items())
        while part := list(islice(items, size)):
            yield part


def _tables(view: View, keys: list[bytes]) -> list[Map]:
    values = [view.lookup(key) for key in keys]
    return [value if type(value) in SORTED_SET.classes else SET.read(value) for value in values]


class Operation:
    """A parsed request for a union, an intersection or a difference.

    `at` is the position of `numkeys`, and `extra` is WITHSCORES or LIMIT if the command has it."""

    def __init__(self, view: View, args: list[bytes], at: int, extra: bytes = b"") -> None:
        count = parse_int64(args[at])
        if count < 1:
            raise CommandError(f"ERR at least 1 input key is needed for '{args[0].lower().decode()}' command")
        if count >= len(args) - at:
            raise syntax_error()
        check_key_count(count)
        self.kind = keyword(args[0]).removesuffix(b"STORE").removesuffix(b"CARD")
        self.keys = args[at + 1 : at + 1 + count]
        self.tables = _tables(view, self.keys)  # As in Redis, the types are checked before the options.
        self.weights = [1.0] * count
        self.aggregate = AGGREGATES[b"SUM"]
        self.with_scores = False
        self.limit = 0
        self._parse_options(args[at + 1 + count :], extra)

    def _parse_options(self, options: list[bytes], extra: bytes) -> None:
        count = len(self.keys)
        if len(options) > 2 * count + OPTIONS_MAX:
            raise syntax_error()
        has_scoring = self.kind != DIFF and extra != b"LIMIT"
        i = 0
        while i < len(options):
            option, left = keyword(options[i]), len(options) - i - 1
            i += 1
            if option == b"WEIGHTS" and has_scoring and left >= count:
                self.weights = [parse_score(each, "ERR weight value is not a float") for each in options[i : i + count]]
                i += count
            elif option == b"AGGREGATE" and has_scoring and left and keyword(options[i]) in AGGREGATES:
                self.aggregate = AGGREGATES[keyword(options[i])]
                i += 1
            elif option == extra == b"WITHSCORES":
                self.with_scores = True
            elif option == extra == b"LIMIT" and left:
                self.limit = parse_int64(options[i], INVALID_LIMIT)
                if self.limit < 0:
                    raise CommandError(INVALID_LIMIT)
                i += 1
            else:
                raise syntax_error()

    def _inputs(self) -> list[tuple[Map, float]]:
        """Return the tables with their weights. Redis adds from the smallest input on, which decides the rounding."""
        inputs = list(zip(self.tables, self.weights, strict=True))
        return inputs if self.kind == DIFF else sorted(inputs, key=lambda each: each[0].count)

    def is_quick(self) -> bool:
        if self.kind == UNION:
            work, size = sum(table.count for table in self.tables), sum(table.size for table in self.tables)
        else:
            first = self._inputs()[0][0]
            work, size = first.count * len(self.tables), first.size
        return work <= 2 * QUICK_MEMBERS_MAX and size <= QUICK_BYTES_MAX

    def switch_to(self, view: View) -> None:
        """Safety: a long read must use the copies in its view, because writes run between its slices."""
        self.tables = _tables(view, self.keys)

    def slices(self, garbage: Garbage) -> Iterator[Scored]:
        """Yield the result, unordered, in slices that may be empty."""
        if self.kind == UNION:
            return self._union(garbage)
        return self._intersection() if self.kind == INTER else self._difference()

    def _union(self, garbage: Garbage) -> Iterator[Scored]:
        totals = Table(garbage)
        for table, weight in self._inputs():
            for part in _parts(table, ARGUMENTS_PER_SLICE):
                for member, value in part:
                    score, total = _or_zero(weight * _score_of(value)), totals.get(member)
                    totals.put(member, score if total is None else self.aggregate(total, score))
                yield []
        for part in _parts(totals, QUICK_MEMBERS_MAX):
            yield [(score, member) for member, score in part]

    def _intersection(self) -> Iterator[Scored]:
        (first, first_weight), *others = self._inputs()
        for part in _parts(first, 1 + ARGUMENTS_PER_SLICE // len(self.tables)):
            scored = [(_or_zero(first_weight * _score_of(value)), member) for member, value in part]
            for other, weight in others:
                table = other.for_lookups(len(scored))
                scored = [
                    (self.aggregate(total, weight * _score_of(value)), member)
                    for total, member in scored
                    if (value := table.get(member)) is not None
                ]
            yield scored

    def _difference(self) -> Iterator[Scored]:
        first, *others = self.tables
        for part in _parts(first, 1 + ARGUMENTS_PER_SLICE // len(self.tables)):
            scored = [(_score_of(value), member) for member, value in part]
            for other in others:
                table = other.for_lookups(len(scored))
                scored = [pair for pair in scored if table.get(pair[1]) is None]
            yield scored


def _sort_and_list(view: View, operation: Operation) -> LongCommand:
    operation.switch_to(view)
    yield  # Copying large sets takes a slice.
    result = SortedSet(view.keyspace.garbage)
    for scored in operation.slices(view.keyspace.garbage):
        for score, member in scored:
            result.put(member, score)
        view.limits.check_reply_bytes(result.size)
        yield
    return (yield from list_in_slices(view, result.slices(0, result.count), operation.with_scores))


def _store_at(event: bytes, key: bytes, store: Evaluation, operation: Operation) -> LongCommand:
    slices = map(fields_of, operation.slices(store.keyspace.garbage))
    return store_result(store, event, "ZADD", key, slices, operation.is_quick(), group=2)


@command(f"ZUNION {KEYS} {SCORING} [WITHSCORES]", "read", "List the union of sorted sets", complexity=UNION_COST)
@command(f"ZINTER {KEYS} {SCORING} [WITHSCORES]", "read", "List the intersection of sorted sets", complexity=INTER_COST)
@command(
    f"ZDIFF {KEYS} [WITHSCORES]",
    "read",
    "List the members of the first sorted set that are in none of the others",
    complexity=DIFF_COST,
)
def combine(view: View, args: list[bytes]) -> Reply | LongCommand:
    operation = Operation(view, args, 1, b"WITHSCORES")
    return run_read(view, operation, _sort_and_list, COPIES, operation.keys, is_short=operation.is_quick())


@command(
    f"ZUNIONSTORE destination:key {KEYS} {SCORING}",
    "write grows (OW update, RO access)",
    "Store the union of sorted sets, and return its size",
    complexity=UNION_COST,
)
@command(
    f"ZINTERSTORE destination:key {KEYS} {SCORING}",
    "write grows (OW update, RO access)",
    "Store the intersection of sorted sets, and return its size",
    complexity=INTER_COST,
)
@command(
    f"ZDIFFSTORE destination:key {KEYS}",
    "write grows (OW update, RO access)",
    "Store the members of the first sorted set that are in none of the others, and return their number",
    complexity=DIFF_COST,
)
def combine_and_store(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, Operation(store, args, 2), partial(_store_at, args[0].lower(), args[1]))


@command(
    f"ZINTERCARD {KEYS} [LIMIT limit:int]",
    "read",
    "Count the members in the intersection of sorted sets, up to a limit",
    complexity="O(N*K) for K inputs and N members in the smallest",
)
def zintercard(view: View, args: list[bytes]) -> Reply | LongCommand:
    operation = Operation(view, args, 1, b"LIMIT")
    return run_read(view, operation, _count, COPIES, operation.keys, is_short=operation.is_quick())


def _count(view: View, operation: Operation) -> LongCommand:
    operation.switch_to(view)
    yield
    count = 0
    for scored in operation.slices(view.keyspace.garbage):
        count += len(scored)
        if 0 < operation.limit <= count:
            return operation.limit
        yield
    return count
