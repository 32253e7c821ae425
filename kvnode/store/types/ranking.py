"""The order of a sorted set: distinct tuples of score and member, which are found by value or by rank."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

LIST_MAX = 2_000
"""The most tuples in a list. One with a quarter of that joins a neighbor. It is not Final, so tests can lower it."""

Scored = list[Any]
"""Tuples of score and member. A precise type would make mypyc copy each tuple that it handles."""

_search: Final[Any] = bisect_left


class Ranking:
    """The tuples of score and member of a sorted set, in order.

    `lists` holds the tuples in order, and `maxes` has the last tuple of each list. No list is empty.

    `_sums` is a Fenwick tree of the lists' lengths. It is built on demand, and dropped when lists come or go."""

    def __init__(self) -> None:
        self.lists: list[Scored] = []
        self.maxes: Scored = []
        self.count = 0
        self._sums: list[int] | None = None

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self.lists)

    def list_of(self, pair: Any) -> int:
        """Return the number of the list that a tuple belongs in."""
        if len(self.lists) <= 1:
            return 0
        number: int = _search(self.maxes, pair)
        return min(number, len(self.lists) - 1)

    # Changes

    def add(self, pair: Any) -> None:
        if not self.count:
            self.lists.append([pair])
            self.maxes.append(pair)
            self.count = 1
            return
        if pair > self.maxes[-1]:  # Scores are often times, which rise.
            number = len(self.lists) - 1
            self.lists[number].append(pair)
            self.maxes[number] = pair
        else:
            number = self.list_of(pair)
            at: int = _search(self.lists[number], pair)
            self.lists[number].insert(at, pair)
        self._grew(number, 1)
        if len(self.lists[number]) > LIST_MAX:
            self.replace(number, number + 1, self.lists[number])

    def remove(self, pair: Any) -> None:
        """The tuple must be present. Its list changes, and may be replaced together with a neighbor."""
        number = at = 0
        if pair[1] != self.lists[0][0][1]:  # Queues remove their first member.
            number = self.list_of(pair)
            at = _search(self.lists[number], pair)
        pairs = self.lists[number]
        del pairs[at]
        self._grew(number, -1)
        if not self.count:
            self.lists, self.maxes, self._sums = [], [], None
        elif len(self.lists) > 1 and len(pairs) <= LIST_MAX >> 2:
            first = max(0, number - 1)
            self.replace(first, first + 2, self.lists[first] + self.lists[first + 1])
        else:
            self.maxes[number] = pairs[-1]

    def replace(self, first: int, end: int, pairs: Scored) -> None:
        """Replace the lists with numbers in [first, end) by new ones of equal length that hold `pairs`."""
        size = len(pairs)
        pieces = (size + LIST_MAX - 1) // LIST_MAX
        lists = [pairs[size * i // pieces : size * (i + 1) // pieces] for i in range(pieces)]
        self.count += size - sum([len(each) for each in self.lists[first:end]])
        self.lists[first:end] = lists
        self.maxes[first:end] = [each[-1] for each in lists]
        self._sums = None

    def _grew(self, number: int, count: int) -> None:
        self.count += count
        sums = self._sums
        if sums is not None:
            while number < len(sums):
                sums[number] += count
                number |= number + 1

    # Ranks

    def _tree(self) -> list[int]:
        sums = self._sums
        if sums is None:
            sums = self._sums = [len(pairs) for pairs in self.lists]
            for number in range(len(sums)):
                parent = number | (number + 1)
                if parent < len(sums):
                    sums[parent] += sums[number]
        return sums

    def count_before(self, number: int) -> int:
        """Return the number of tuples in the lists before this one."""
        count = 0
        while number:
            count += self._tree()[number - 1]
            number &= number - 1
        return count

    def rank_of(self, pair: Any) -> int:
        """Return the number of lower tuples. `pair` need not be present."""
        if not self.count:
            return 0
        number = self.list_of(pair)
        at: int = _search(self.lists[number], pair)
        return self.count_before(number) + at

    def _locate(self, rank: int) -> tuple[int, int]:
        """Return the number of a rank's list, and its position there."""
        if rank < len(self.lists[0]):
            return 0, rank
        last_start = self.count - len(self.lists[-1])
        if rank >= last_start:
            return len(self.lists) - 1, rank - last_start
        sums, number = self._tree(), 0
        step = 1 << len(sums).bit_length()
        while step:
            if number + step <= len(sums) and sums[number + step - 1] <= rank:
                number += step
                rank -= sums[number - 1]
            step >>= 1
        return number, rank

    def at(self, rank: int) -> Any:
        """Return the tuple with this rank. A negative rank counts from the end."""
        number, at = self._locate(rank + self.count if rank < 0 else rank)
        return self.lists[number][at]

    def between(self, start: int, stop: int) -> Scored:
        """Return the tuples with ranks in [start, stop). `start` must not be negative."""
        count = min(stop, self.count) - start
        if count <= 0:
            return []
        number, at = self._locate(start)
        pairs = self.lists[number][at : at + count]
        while len(pairs) < count:
            number += 1
            pairs += self.lists[number][: count - len(pairs)]
        return pairs
