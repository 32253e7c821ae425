"""Sorted sets: members with scores, ordered by score and then by member."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from math import inf, nextafter
from operator import itemgetter
from random import Random
from struct import Struct
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import AFTER_KEY, Effect, Entry, existing, split
from kvnode.store.native import mypyc_attr
from kvnode.store.table import SPREAD_MIN, Garbage, Table
from kvnode.store.types.interface import WRONG_TYPE
from kvnode.store.types.packed import (
    SEPARATOR,
    STAYS_PACKED,
    escape,
    offset_of,
    pack,
    unpack,
)
from kvnode.store.types.ranking import Ranking
from kvnode.store.types.ranking import Scored as Scored
from kvnode.store.types.tables import PackedMap, TableType

SORTED_SET_BYTES: Final = 1_000
MEMBER_BYTES: Final = 195
"""The memory that a sorted set, and each of its members, takes in addition to the members' bytes."""
SCORE_BYTES: Final = 8  # in a packed set, and as an estimate in a dump
RANK_SLICE: Final = 2_000  # members
CUT_SINGLY_MAX: Final = 64
"""For more members, rebuilding the lists of the order is faster than removing each."""
LISTPACK_MEMBERS_MAX: Final = 128
LISTPACK_BYTES_MAX: Final = 64

_member_of: Final[Any] = itemgetter(1)
_view: Final[Any] = memoryview
_cast: Final[Any] = memoryview.cast
_pack_score: Final[Any] = Struct("d").pack
_unpack_scores: Final[list[Any]] = [Struct(f"{count}d").unpack_from for count in range(STAYS_PACKED.count + 1)]


class SortedSet(Table):
    """Maps members to scores, which are floats other than NaN. `order` holds the tuples (score, member).

    Copying a million references would stall the node, so copies share their parts: the table's dicts and the lists
    of the order. `_sharers` maps the id of each shared part to the number of its owners less one.

    Safety: an owner copies a shared part before it changes it."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.order = Ranking()
        self._sharers: dict[int, int] | None = None

    def __del__(self) -> None:
        lists = self.order.lists
        if self._sharers:
            lists = [part for part in lists if not self._release(part)]
            self.dicts = [dict_ for dict_ in self.dicts if not self._release(dict_)]
        if self.order.count > SPREAD_MIN // 4:
            self.garbage += lists
        super().__del__()

    def footprint(self) -> int:
        return SORTED_SET_BYTES + MEMBER_BYTES * self.count + self.size

    def put(self, name: bytes, value: Any) -> Any:
        """`order` changes only here and in `cut`, together with the table, so that undo restores both."""
        if self._sharers:
            self._own_dict(name)
        dict_ = self._dict_of(name)
        old = dict_.get(name)
        if old is not None:
            if self._sharers:
                self._own_lists(old, name)
            self.order.remove((old, name))
        if value is not None:
            if self._sharers:
                self._own_lists(value, name)
            self.order.add((value, name))
        if old is None or value is None:
            return super().put(name, value)
        del dict_[name]  # Otherwise the dict and the order would each keep their own copy of the member.
        dict_[name] = value
        return old

    def cut(self, start: Any, count: int) -> list[Any]:
        if start < 0 or count <= 0 or start + count > self.count:
            raise IndexError("the range is outside the sorted set")
        scored = self.between(start, start + count)
        if count <= CUT_SINGLY_MAX:
            for pair in scored:
                self.put(pair[1], None)
            return scored
        self._cut_order(scored)
        for pair in scored:
            if self._sharers:
                self._own_dict(pair[1])
            super().put(pair[1], None)
        return scored

    def _cut_order(self, scored: Scored) -> None:
        """Remove consecutive members from `order`. Their lists are replaced and not changed, so they may be shared."""
        order = self.order
        lists, maxes = order.lists, order.maxes
        # The neighbors are replaced too, so that no short list remains.
        first: int = max(0, bisect_left(maxes, scored[0]) - 1)
        end: int = bisect_left(maxes, scored[-1]) + 2
        kept: Scored = []
        for part in lists[first:end]:
            kept += part
            self._release(part)
        at: int = bisect_left(kept, scored[0])
        del kept[at : at + len(scored)]
        order.replace(first, end, kept)

    # Copies

    def copy(self) -> Table:
        copy = self.copy_order()
        copy.dicts = self._share(copy, self.dicts)
        copy.count, copy.size, copy._mask = self.count, self.size, self._mask
        return copy

    def copy_order(self) -> SortedSet:
        """Return a copy of which only `order` may be read."""
        copy = SortedSet(self.garbage)
        copy.order.lists = self._share(copy, self.order.lists)
        copy.order.maxes = self.order.maxes.copy()
        copy.order.count = self.order.count
        return copy

    def _share(self, copy: SortedSet, parts: list[Any]) -> list[Any]:
        if self.order.count <= SPREAD_MIN:
            return [part.copy() for part in parts]
        sharers = {} if self._sharers is None else self._sharers
        self._sharers = copy._sharers = sharers
        for part in parts:
            sharers[id(part)] = sharers.get(id(part), 0) + 1
        return parts.copy()

    def _release(self, part: Any) -> bool:
        """Give up a part if it is shared, and return whether it was."""
        sharers = self._sharers
        if sharers is None or id(part) not in sharers:
            return False
        others = sharers.pop(id(part))
        if others > 1:
            sharers[id(part)] = others - 1
        return True

    def _own_dict(self, name: bytes) -> None:
        shared = self._dict_of(name)
        if not self._release(shared):
            return
        own = shared.copy()
        self.dicts = [own if dict_ is shared else dict_ for dict_ in self.dicts]

    def _own_lists(self, score: Any, name: bytes) -> None:
        """Adding or removing a member changes its list, and may replace a neighbor without releasing it."""
        lists = self.order.lists
        at = self.order.list_of((score, name))
        for i in range(max(0, at - 1), min(len(lists), at + 2)):
            if self._release(lists[i]):
                lists[i] = lists[i].copy()

    # Ranges

    def at(self, rank: int) -> Any:
        """Return the score and the member with this rank."""
        return self.order.at(rank)

    def score_at(self, rank: int) -> float:
        return self.order.at(rank)[0]  # type: ignore[no-any-return]

    def rank_of(self, name: bytes) -> int:
        """Return the rank of a member, or -1 if it is missing."""
        score = self.get(name)
        return -1 if score is None else self.order.rank_of((score, name))

    def rank_of_score(self, score: float, is_after: bool) -> int:
        """Return the number of members with a lower score. If `is_after` is set, those with this score count too."""
        if is_after and score == inf:
            return self.count
        return self.order.rank_of((nextafter(score, inf) if is_after else score,))

    def rank_of_name(self, name: bytes, is_after: bool) -> int:
        """Like `rank_of_score` for a member's name. As in Redis, the members must be in the order of their names."""
        search: Any = bisect_right if is_after else bisect_left
        order = self.order
        number: int = search(order.maxes, name, key=_member_of)
        if number == len(order.maxes):
            return self.count
        at: int = search(order.lists[number], name, key=_member_of)
        return order.count_before(number) + at

    def between(self, start: int, stop: int, is_reversed: bool = False) -> Scored:
        """Return the members with ranks in [start, stop)."""
        scored = self.order.between(start, stop)
        if is_reversed:
            scored.reverse()
        return scored

    def names_between(self, start: int, stop: int) -> list[bytes]:
        """Like `between`, without the scores. The ranks must exist."""
        return [pair[1] for pair in self.order.between(start, stop)]

    def slices(self, start: int, stop: int, is_reversed: bool = False) -> Iterator[Scored]:
        """Yield `between` in slices. The first step makes a copy, so the set may change afterwards."""
        source = self.copy_order() if stop - start > RANK_SLICE else self
        starts = list(range(start, stop, RANK_SLICE))
        for at in starts[::-1] if is_reversed else starts:
            yield source.between(at, min(at + RANK_SLICE, stop), is_reversed)


@mypyc_attr(acyclic=True)
class PackedSortedSet(PackedMap):
    """A small sorted set in its packed form.

    `data` has the packed members in order, and then their scores as doubles. The methods are those of SortedSet."""

    __slots__ = ()

    def large_footprint(self) -> int:
        return SORTED_SET_BYTES + MEMBER_BYTES * self.count + self.size

    def _end(self) -> int:
        """Return the offset of the last separator. Safety: scores are not escaped, so a search must end here."""
        return len(self.data) - SCORE_BYTES * self.count - 1

    def _offset(self, rank: int) -> int:
        return offset_of(self.data, self._end(), self.count, rank)

    def _score_offset(self, rank: int) -> int:
        return len(self.data) - SCORE_BYTES * (self.count - rank)

    def score_at(self, rank: int) -> float:
        return self._scores(rank, rank + 1)[0]  # type: ignore[no-any-return]

    def _scores(self, start: int, stop: int) -> tuple[Any, ...]:
        return _unpack_scores[stop - start](self.data, self._score_offset(start))  # type: ignore[no-any-return]

    def names_between(self, start: int, stop: int) -> list[bytes]:
        return unpack(self.data, self._offset(start), stop - start, self._end() > self.size + self.count)

    def items(self) -> dict[bytes, Any]:
        return dict(zip(self.names_between(0, self.count), self._scores(0, self.count), strict=True))

    def get(self, name: bytes) -> Any:
        rank = self.rank_of(name)
        return None if rank < 0 else self.score_at(rank)

    def put(self, name: bytes, value: Any) -> Any:
        old: Any = None
        at = self.search(name, SEPARATOR, self._end() + 1)
        if at >= 0:
            rank = self.data.count(SEPARATOR, 0, at)
            old = self.score_at(rank)
            self._remove(rank, 1, at, at + 1 + len(escape(name)))
            self.size -= len(name)
        if value is not None:
            rank = self._rank_for(value, name)
            data, at, score_at = self.data, self._offset(rank), self._score_offset(rank)
            self.data = b"".join([data[: at + 1], escape(name), data[at:score_at], _pack_score(value), data[score_at:]])
            self.count += 1
            self.size += len(name)
        return old

    def cut(self, start: Any, count: int) -> list[Any]:
        if start < 0 or count <= 0 or start + count > self.count:
            raise IndexError("the range is outside the sorted set")
        scored = self.between(start, start + count)
        self._remove(start, count, self._offset(start), self._offset(start + count))
        for pair in scored:
            self.size -= len(pair[1])
        return scored

    def _remove(self, rank: int, count: int, at: int, end: int) -> None:
        """Remove `count` members from a rank on, whose names lie between the separators at two offsets."""
        data, score_at = self.data, self._score_offset(rank)
        self.data = b"".join([data[:at], data[end:score_at], data[score_at + SCORE_BYTES * count :]])
        self.count -= count

    def copy_order(self) -> PackedSortedSet:
        return PackedSortedSet(self.data, self.count, self.size)

    def at(self, rank: int) -> Any:
        return self.score_at(rank), self.names_between(rank, rank + 1)[0]

    def rank_of(self, name: bytes) -> int:
        at = self.search(name, SEPARATOR, self._end() + 1)
        return -1 if at < 0 else self.data.count(SEPARATOR, 0, at)

    def _all_scores(self) -> Any:
        """Return a view, so that a binary search unpacks only the scores that it compares."""
        return _cast(_view(self.data[self._score_offset(0) :]), "d")

    def _rank_for(self, score: float, name: bytes) -> int:
        scores = self._all_scores()
        start: int = bisect_left(scores, score)
        if start == self.count or scores[start] != score:
            return start
        return start + bisect_left(self.names_between(start, bisect_right(scores, score)), name)

    def rank_of_score(self, score: float, is_after: bool) -> int:
        scores = self._all_scores()
        return bisect_right(scores, score) if is_after else bisect_left(scores, score)

    def rank_of_name(self, name: bytes, is_after: bool) -> int:
        names = self.names_between(0, self.count)
        search: Any = bisect_right if is_after else bisect_left
        # If the scores put the names out of order, testing the last one first gives the result of the large form.
        return self.count if search(names[-1:], name) else search(names, name)

    def between(self, start: int, stop: int, is_reversed: bool = False) -> Scored:
        stop = min(stop, self.count)
        if start >= stop:
            return []
        scores, names = self._scores(start, stop), self.names_between(start, stop)
        scored: Scored = [(scores[i], names[i]) for i in range(stop - start)]
        if is_reversed:
            scored.reverse()
        return scored

    def slices(self, start: int, stop: int, is_reversed: bool = False) -> Iterator[Scored]:
        if start < stop:
            yield self.between(start, stop, is_reversed)


AnySortedSet = SortedSet | PackedSortedSet


def random_slices(zset: AnySortedSet, random: Random, count: int) -> Iterator[Scored]:
    """Like `slices`, for `count` distinct random members. A negative count allows repeats."""
    size = zset.count
    total = min(count, size) if count > 0 or not size else -count
    source = zset.copy_order() if total > RANK_SLICE else zset
    moved: dict[int, int] = {}  # A Fisher-Yates shuffle of the ranks, which stores only those that it has moved.
    for begin in range(0, total, RANK_SLICE):
        scored: Scored = []
        for i in range(begin, min(begin + RANK_SLICE, total)):
            at = random.randrange(i if count > 0 else 0, size)
            scored.append(source.at(moved.get(at, at)))
            if count > 0:
                moved[at] = moved.pop(i, i)
        yield scored


_EMPTY: Final = SortedSet([])


def logged_score(score: float) -> bytes:
    """Return the shortest text that parses to the same score."""
    return repr(score).removesuffix(".0").encode()


def _parse_logged(text: bytes) -> float:
    score = float(text)
    if score != score:  # Safety: NaN has no place in the order, so it could never be found again.
        raise ValueError("the score is not a number")
    return score if score else 0.0  # -0 and 0 are equal, so the dump would otherwise depend on which came first.


def _zadd(contents: Contents, entry: Entry) -> None:
    if len(entry) % 2 or len(entry) < 4:
        raise ValueError("a score has no member")
    if len(entry) == 4:  # the hot path
        SORTED_SET.write(contents, entry[1], (entry[3],), (_parse_logged(entry[2]),))
    else:
        SORTED_SET.write(contents, entry[1], entry[3::2], tuple([_parse_logged(text) for text in entry[2::2]]))


def _zrem(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    SORTED_SET.write(contents, entry[1], entry[2:], (None,) * (len(entry) - 2))


def _zremrange(contents: Contents, entry: Entry) -> None:
    _, key, start, count = entry
    value = SORTED_SET.checked(existing(contents, entry))
    contents.cut(key, value, start, count)
    SORTED_SET.shrink(contents, key, value)


def fields_of(scored: Scored) -> list[bytes]:
    """Return alternating scores and members, as ZADD entries and dumps hold them."""
    fields: list[bytes] = []
    for pair in scored:
        fields.append(logged_score(pair[0]))
        fields.append(pair[1])
    return fields


class SortedSetType(TableType):
    def pack(self, items: dict[bytes, Any], size: int) -> PackedMap:
        scored: Scored = [(score, name) for name, score in items.items()]
        scored.sort()
        scores = b"".join([_pack_score(pair[0]) for pair in scored])
        return PackedSortedSet(pack([pair[1] for pair in scored]) + scores, len(items), size)

    def read(self, value: Any) -> AnySortedSet:
        if type(value) is SortedSet or type(value) is PackedSortedSet:
            return value
        if value is not None:
            raise CommandError(WRONG_TYPE)
        return _EMPTY

    def dump(self, value: Any) -> Iterator[list[bytes]]:
        zset = self.read(value)
        for scored in zset.slices(0, zset.count):
            yield fields_of(scored)

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        for entry in split("ZADD", key, items, 2):
            for i in range(2, len(entry), 2):
                _parse_logged(entry[i])
            yield entry

    def extent(self, value: Any) -> tuple[int, int]:
        zset = self.read(value)
        return zset.count, zset.size + SCORE_BYTES * zset.count

    def encoding(self, value: Any) -> str:
        zset = self.read(value)
        is_small = zset.count <= LISTPACK_MEMBERS_MAX and all(len(name) <= LISTPACK_BYTES_MAX for name in zset.names())
        return "listpack" if is_small else "skiplist"


SORTED_SET: Final[SortedSetType] = SortedSetType(
    "zset",
    SortedSet,
    (PackedSortedSet,),
    {
        "ZADD": Effect(_zadd, "key members", repeated=2, version=versions.COLLECTIONS, adds=slice(3, None, 2)),
        "ZREM": Effect(_zrem, "key members", repeated=1, version=versions.COLLECTIONS, removes=AFTER_KEY),
        "ZREMRANGE": Effect(_zremrange, "key index:int count:int", version=versions.RANGE_REMOVALS, removes_count=True),
    },
)
