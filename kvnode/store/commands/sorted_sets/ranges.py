"""Commands on ranges of sorted sets. Each range is first converted to ranks, by binary search."""

from __future__ import annotations

from typing import Any, Final

from kvnode.reply import CommandError, Pairs, Reply
from kvnode.store.commands.sorted_sets.scores import (
    QUICK_MEMBERS_MAX,
    Listing,
    is_quick_removal,
    is_quick_write,
    list_in_slices,
    parse_score_bound,
    remove_ranks,
    sorted_set,
)
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import OPTIONS_MAX, keyword, parse_int64, syntax_error
from kvnode.store.execution.elements import store_result
from kvnode.store.execution.slicing import LongCommand, finish, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.sorted_sets import LISTPACK_MEMBERS_MAX, AnySortedSet, fields_of
from kvnode.store.view import View

BY_RANK: Final = b""
BY_SCORE: Final = b"BYSCORE"
BY_LEX: Final = b"BYLEX"

SEARCH: Final = "O(log(M)) for M members in the set"
LISTING: Final = "O(log(M)+N) for M members in the set and N in the reply"
CHANGE: Final = "O(N*log(M)) for M members in the set and N in the range"


class Range:
    """A range of the set at `key`. `first` and `last` are its ends as the request gives them."""

    def __init__(self, key: bytes, first: bytes, last: bytes, by: bytes, is_reversed: bool = False) -> None:
        self.key = key
        self.first = first
        self.last = last
        self.by = by
        self.is_reversed = is_reversed
        self.with_scores = False
        self.offset = 0
        self.limit = -1

    def parse_options(self, options: list[bytes], *, may_choose: bool, may_list_scores: bool = True) -> None:
        """If `may_choose` is set, options may set the kind of range and its direction."""
        if len(options) > OPTIONS_MAX:
            raise syntax_error()
        i = 0
        while i < len(options):
            option = keyword(options[i])
            if option == b"WITHSCORES" and may_list_scores:
                self.with_scores = True
            elif option == b"LIMIT" and i + 2 < len(options):
                self.offset, self.limit = parse_int64(options[i + 1]), parse_int64(options[i + 2])
                i += 2
            elif option == b"REV" and may_choose and not self.is_reversed:
                self.is_reversed = True
            elif option in (BY_SCORE, BY_LEX) and may_choose and self.by == BY_RANK:
                self.by = option
            else:
                raise syntax_error()
            i += 1
        if self.limit != -1 and self.by == BY_RANK:
            raise CommandError("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        if self.with_scores and self.by == BY_LEX:
            raise CommandError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")

    def find(self, view: View) -> tuple[AnySortedSet, int, int]:
        """Return the set and the ranks [start, stop). As in Redis, the ends are checked before the type."""
        if self.by == BY_RANK:
            return self._find_ranks(view)
        low, high = (self.last, self.first) if self.is_reversed else (self.first, self.last)
        if self.by == BY_SCORE:
            low_score, excludes_low = parse_score_bound(low)
            high_score, excludes_high = parse_score_bound(high)
            zset = sorted_set(view, self.key)
            start, stop = zset.rank_of_score(low_score, excludes_low), zset.rank_of_score(high_score, not excludes_high)
        else:
            if not (_is_name_bound(low) and _is_name_bound(high)):
                raise CommandError("ERR min or max not valid string range item")
            zset = sorted_set(view, self.key)
            if 1 < zset.count <= LISTPACK_MEMBERS_MAX and zset.score_at(0) != zset.score_at(zset.count - 1):
                start, stop = self._walk(zset, low, high)
            else:
                start, stop = _rank_of_bound(zset, low, b"("), _rank_of_bound(zset, high, b"[")
        count = stop - start - self.offset
        if count <= 0 or self.offset < 0:
            return zset, 0, 0
        if 0 <= self.limit < count:
            count = self.limit
        start = stop - self.offset - count if self.is_reversed else start + self.offset
        return zset, start, start + count

    def _walk(self, zset: AnySortedSet, low: bytes, high: bytes) -> tuple[int, int]:
        """Return the ranks of a range of names in a small set, whose scores may put the names in any order.

        As in Redis, the range starts at the first name that reaches its near end, and stops before the next name beyond
        its far end. The names that LIMIT skips are not compared."""
        names = zset.names_between(0, zset.count)
        near = [_is_above(name, low, b"[") for name in names]
        far = [not _is_above(name, high, b"(") for name in names]
        if self.is_reversed:
            near, far = far[::-1], near[::-1]
        if not (near[-1] and far[0] and far[near.index(True)]):
            return 0, 0
        start = near.index(True)
        stop = min(start + max(0, self.offset), zset.count)
        while stop < zset.count and far[stop]:
            stop += 1
        return (zset.count - stop, zset.count - start) if self.is_reversed else (start, stop)

    def _find_ranks(self, view: View) -> tuple[AnySortedSet, int, int]:
        first, last = parse_int64(self.first), parse_int64(self.last)
        zset = sorted_set(view, self.key)
        count = zset.count
        start = max(0, first + count) if first < 0 else first
        stop = min(count, (last + count if last < 0 else last) + 1)
        if start >= stop:
            return zset, 0, 0
        return (zset, count - stop, count - start) if self.is_reversed else (zset, start, stop)


def _is_name_bound(bound: bytes) -> bool:
    return bound in (b"-", b"+") or bound[:1] in (b"(", b"[")


def _is_above(name: bytes, bound: bytes, before: bytes) -> bool:
    """`before` is the bracket that puts this end of the range before the member that it names."""
    if bound in (b"-", b"+"):
        return bound == b"-"
    return name >= bound[1:] if bound.startswith(before) else name > bound[1:]


def _rank_of_bound(zset: AnySortedSet, bound: bytes, after: bytes) -> int:
    """`after` is the bracket that puts this end of the range after the member that it names."""
    if bound in (b"-", b"+"):
        return 0 if bound == b"-" else zset.count
    return zset.rank_of_name(bound[1:], bound.startswith(after))


def _list(view: View, args: list[bytes], by: bytes, is_reversed: bool, may_choose: bool = False) -> Reply | LongCommand:
    range_ = Range(args[1], args[2], args[3], by, is_reversed)
    range_.parse_options(args[4:], may_choose=may_choose)
    zset, start, stop = range_.find(view)
    if stop - start > QUICK_MEMBERS_MAX:
        return _list_in_slices(view, range_)
    if range_.with_scores:
        return Pairs(Listing(view, True).elements(zset.between(start, stop, range_.is_reversed)))
    names: list[Any] = zset.names_between(start, stop)
    if zset.size > view.limits.reply_bytes_max:
        view.limits.check_reply_bytes(sum(map(len, names)))
    if range_.is_reversed:
        names.reverse()
    return names


def _list_in_slices(view: View, range_: Range) -> LongCommand:
    zset, start, stop = range_.find(view)  # The set may have changed since the handler ran.
    return (yield from list_in_slices(view, zset.slices(start, stop, range_.is_reversed), range_.with_scores))


@command(
    "ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset:int count:int] [WITHSCORES]",
    "read",
    "List the members of a sorted set in a range of positions, scores or names",
    complexity=LISTING,
)
def zrange(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_RANK, False, True)


@command(
    "ZREVRANGE key start:int stop:int [WITHSCORES]",
    "read",
    "List the members in a range of positions, counted from the highest score",
    complexity=LISTING,
)
def zrevrange(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_RANK, True)


@command(
    "ZRANGEBYSCORE key min:float max:float [WITHSCORES] [LIMIT offset:int count:int]",
    "read",
    "List the members in a range of scores; ( excludes an end",
    complexity=LISTING,
)
def zrangebyscore(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_SCORE, False)


@command(
    "ZREVRANGEBYSCORE key max:float min:float [WITHSCORES] [LIMIT offset:int count:int]",
    "read",
    "List the members in a range of scores, highest first",
    complexity=LISTING,
)
def zrevrangebyscore(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_SCORE, True)


@command(
    "ZRANGEBYLEX key min max [LIMIT offset:int count:int]",
    "read",
    "List the members in a range of names, if all scores are equal; an end is [name, (name, - or +",
    complexity=LISTING,
)
def zrangebylex(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_LEX, False)


@command(
    "ZREVRANGEBYLEX key max min [LIMIT offset:int count:int]",
    "read",
    "List the members in a range of names in reverse, if all scores are equal",
    complexity=LISTING,
)
def zrevrangebylex(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _list(view, args, BY_LEX, True)


@command(
    "ZRANGESTORE dst:key src:key min max [BYSCORE|BYLEX] [REV] [LIMIT offset:int count:int]",
    "write grows (OW update, RO access)",
    "Store a range of a sorted set under another key, and return its size",
    complexity=CHANGE,
)
def zrangestore(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _store_range)


def _store_range(store: Evaluation, args: list[bytes]) -> LongCommand:
    range_ = Range(args[2], args[3], args[4], BY_RANK)
    range_.parse_options(args[5:], may_choose=True, may_list_scores=False)
    zset, start, stop = range_.find(store)
    slices = map(fields_of, zset.slices(start, stop))
    return store_result(store, b"zrangestore", "ZADD", args[1], slices, is_quick_write(zset, start, stop), group=2)


@command("ZCOUNT key min:float max:float", "read fast", "Count the members in a range of scores", complexity=SEARCH)
@command("ZLEXCOUNT key min max", "read fast", "Count the members in a range of names", complexity=SEARCH)
def zcount(view: View, args: list[bytes]) -> int:
    by = BY_SCORE if args[0].upper() == b"ZCOUNT" else BY_LEX
    _, start, stop = Range(args[1], args[2], args[3], by).find(view)
    return stop - start


@command(
    "ZREMRANGEBYRANK key start:int stop:int",
    "write frees (RW delete)",
    "Remove the members in a range of positions, and return their number",
    complexity=CHANGE,
)
@command(
    "ZREMRANGEBYSCORE key min:float max:float",
    "write frees (RW delete)",
    "Remove the members in a range of scores, and return their number",
    complexity=CHANGE,
)
@command(
    "ZREMRANGEBYLEX key min max",
    "write frees (RW delete)",
    "Remove the members in a range of names, and return their number",
    complexity=CHANGE,
)
def zremrange(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    by = {b"RANK": BY_RANK, b"SCORE": BY_SCORE, b"LEX": BY_LEX}[args[0].upper().removeprefix(b"ZREMRANGEBY")]
    zset, start, stop = Range(args[1], args[2], args[3], by).find(store)
    if start == stop:
        return 0
    writing = remove_ranks(store, args[0].lower(), args[1], start, stop)
    return finish(writing) if is_quick_removal(store, zset, start, stop) else writing
