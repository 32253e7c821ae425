"""Replays the effects on a list, and keeps the identity of each element.

The log removes a list's elements by position, and two elements may be equal. Each therefore gets a Rank, which orders
it among all elements that the key has ever had.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from kvnode.store.effects import Entry

LIST_VERBS = frozenset({"LPUSH", "RPUSH", "LPOP", "RPOP", "LSPLICE", "LREM"})

Rank = tuple[int, ...]


class Item(NamedTuple):
    """An element, and the seq at which a client pushed it. That is 0 for one from a checkpoint or a recovery."""

    rank: Rank
    value: bytes
    seq: int


class ListReplay:
    """One key's list. A position beyond its end is ignored, because a later RENAME brings unknown elements."""

    def __init__(self) -> None:
        self.items: deque[Item] = deque()
        self._added = 0

    def apply(self, effect: Entry, seq: int) -> list[Item]:
        """Return the elements that the effect removes."""
        verb, items = effect[0], self.items
        if verb in ("LPUSH", "RPUSH"):
            sign, extend = (-1, items.extendleft) if verb == "LPUSH" else (1, items.extend)
            extend(Item((sign * rank,), value, seq) for rank, value in enumerate(effect[2:], self._added + 1))
            self._added += len(effect) - 2
            return []
        if verb in ("LPOP", "RPOP"):
            pop = items.popleft if verb == "LPOP" else items.pop
            return [pop() for _ in range(min(effect[2], len(items)))]
        at = min(effect[2], len(items))
        previous = items[at - 1].rank if at else ()
        items.rotate(-at)
        taken = [items.popleft() for _ in range(min(effect[3], len(items) - at))]
        if verb == "LREM":
            items.extendleft(item for item in reversed(taken) if item.value != taken[0].value)
            taken = [item for item in taken if item.value == taken[0].value]
        for value in reversed(effect[4:]):
            self._added += 1
            # A longer rank sorts right after the one that it extends.
            items.appendleft(Item(taken.pop().rank if taken else (*previous, -self._added), value, seq))
        items.rotate(at)
        return taken

    def tail_count(self, ranks: list[Rank], seq: int, *, is_pushed_left: bool) -> int:
        """Return how many of the elements that were removed from `seq` on belong at the tail, and not at the head.

        An element returns to the end from which it was removed, or else to the end opposite to the pushes."""
        kept = [item.rank for item in self.items if item.seq <= seq]
        if not kept:
            return len(ranks) if is_pushed_left else 0
        return sum(rank > kept[0 if is_pushed_left else -1] for rank in ranks)

    def surrounds(self, ranks: Iterable[Rank]) -> bool:
        return bool(self.items) and any(self.items[0].rank < rank < self.items[-1].rank for rank in ranks)
