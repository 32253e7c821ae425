"""Sorted sets: members with scores, ordered by score and then by member."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf, nextafter
from typing import Any, Final

from sortedcontainers import SortedList

from kvnode import versions
from kvnode.reply import CommandError
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect, Entry, existing, split
from kvnode.store.table import SPREAD_MIN, Garbage, Table
from kvnode.store.types.interface import WRONG_TYPE, ValueType

SORTED_SET_BYTES: Final = 1_000
MEMBER_BYTES: Final = 195
"""The memory that a sorted set, and each of its members, takes in addition to the members' bytes."""
SCORE_BYTES: Final = 8  # in the size of a dump, which is an estimate
RANK_SLICE: Final = 2_000  # members
LISTPACK_MEMBERS_MAX: Final = 128
LISTPACK_BYTES_MAX: Final = 64

Scored = list[Any]
"""Tuples of score and member. A precise type would make mypyc copy each tuple that it handles."""


class SortedSet(Table):
    """Maps members to scores, which are floats other than NaN and -0. `order` holds the tuples (score, member).

    SortedList's own copy sorts all over again, and it is freed all at once. `copy` and `__del__` therefore work on its
    internal lists."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self.order: Any = SortedList()

    def __del__(self) -> None:
        if self.count > SPREAD_MIN // 4:
            self.garbage += self.order._lists
        super().__del__()

    def footprint(self) -> int:
        return SORTED_SET_BYTES + MEMBER_BYTES * self.count + self.size

    def put(self, name: bytes, value: Any) -> Any:
        """Safety: `order` changes only here, together with the table, so that undo restores both."""
        dict_ = self._dict_of(name)
        old = dict_.get(name)
        if old is not None:
            self.order.remove((old, name))
        if value is not None:
            self.order.add((value, name))
        if old is None or value is None:
            return super().put(name, value)
        del dict_[name]  # Otherwise the dict and the order would each keep their own copy of the member.
        dict_[name] = value
        return old

    def copy(self) -> Table:
        copy: Any = super().copy()
        order = copy.order
        # Safety: the copy shares no list, because lists change in place and are emptied when their owner is freed.
        order._lists = [part.copy() for part in self.order._lists]
        order._maxes = self.order._maxes.copy()
        order._len = self.count
        return copy  # type: ignore[no-any-return]

    def copy_scores(self) -> Table:
        """Return a copy without the order, which is cheaper. It may only be read as a Table."""
        return super().copy()

    def rank_of_score(self, score: float, is_after: bool) -> int:
        """Return the number of members with a lower score. If `is_after` is set, those with this score count too."""
        if is_after and score == inf:
            return self.count
        rank: int = self.order.bisect_left((nextafter(score, inf) if is_after else score,))
        return rank

    def rank_of_name(self, name: bytes, is_after: bool) -> int:
        """Like `rank_of_score` for a member's name, in a set whose scores are all equal."""
        if not self.count:
            return 0
        wanted = self.order[0][0], name
        rank: int = self.order.bisect_right(wanted) if is_after else self.order.bisect_left(wanted)
        return rank

    def between(self, start: int, stop: int, is_reversed: bool = False) -> Scored:
        """Return the members with ranks in [start, stop)."""
        scored: Scored = self.order[start:stop] if start < stop else []
        if is_reversed:
            scored.reverse()
        return scored

    def slices(self, start: int, stop: int, is_reversed: bool = False) -> Iterator[Scored]:
        """Yield `between` in slices. The first step copies the references, so the set may change afterwards."""
        parts = [self.between(at, min(at + RANK_SLICE, stop), is_reversed) for at in range(start, stop, RANK_SLICE)]
        if not is_reversed:
            parts.reverse()
        while parts:  # If the set is deleted meanwhile, this frees its members slice by slice.
            yield parts.pop()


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
    key: bytes = entry[1]
    value = contents.lookup(key)
    if value is None:
        value = SortedSet(contents.garbage)
        contents.put(key, value)
    elif type(value) is not SortedSet:
        raise TypeError("the value is not a sorted set")
    for i in range(2, len(entry), 2):
        contents.put_element(key, value, entry[i + 1], _parse_logged(entry[i]))


def _zrem(contents: Contents, entry: Entry) -> None:
    key: bytes = entry[1]
    value = existing(contents, entry)
    if type(value) is not SortedSet:
        raise TypeError("the value is not a sorted set")
    for i in range(2, len(entry)):
        contents.put_element(key, value, entry[i], None)
    if not value.count:
        contents.put(key, None)


def fields_of(scored: Scored) -> list[bytes]:
    """Return alternating scores and members, as ZADD entries and dumps hold them."""
    fields: list[bytes] = []
    for pair in scored:
        fields.append(logged_score(pair[0]))
        fields.append(pair[1])
    return fields


class SortedSetType(ValueType):
    def read(self, value: Any) -> SortedSet:
        """Return a value for reading, or an empty set for None. Raises CommandError for another type."""
        if type(value) is SortedSet:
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
        is_small = zset.count <= LISTPACK_MEMBERS_MAX and all(len(pair[1]) <= LISTPACK_BYTES_MAX for pair in zset.order)
        return "listpack" if is_small else "skiplist"


SORTED_SET: Final[SortedSetType] = SortedSetType(
    "zset",
    (SortedSet,),
    {
        "ZADD": Effect(_zadd, "key members", repeated=2, level=versions.COLLECTIONS),
        "ZREM": Effect(_zrem, "key members", repeated=1, level=versions.COLLECTIONS),
    },
)
