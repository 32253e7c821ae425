"""When keys go: by key, and for those that go soon also by time.

Times are log times in milliseconds. Nothing here looks at a clock: a key goes when the leader says so. Only a node
that asks which keys are past (the leader, or a follower that lists keys) indexes those of the next minute by their
time. Every half a minute it goes through all others, a dict at a time, for those that have come so near.

    always:   when nothing is `_unseen`, a key is in `_soon` if it goes before `_near_ms`, and only then
"""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import islice
from typing import Any, Final

from kvnode.store.partitions import Partitions

AHEAD_MS: Final = 60_000
LOOK_SLICE: Final = 2_000  # keys


class Deadlines:
    """`count`: how many keys have one."""

    def __init__(self) -> None:
        self.count = 0
        self._of = Partitions()
        self._soon: dict[int, set[bytes]] = {}
        self._order: list[int] = []  # a heap: the times of these
        self._near_ms = 0
        self._indexed_ms = 0  # `_near_ms` as of the last complete pass
        self._unseen: list[dict[Any, Any]] = []

    def get(self, key: bytes) -> int:
        """0 where the key stays for good."""
        if not self.count:
            return 0
        found: int = self._of.of(key).get(key, 0)
        return found

    def put(self, key: bytes, deadline_ms: int) -> None:
        """0: the key has none."""
        dict_ = self._of.of(key)
        before_ms: int = dict_.get(key, 0)
        if before_ms == deadline_ms:
            return
        if before_ms in self._soon:
            self._soon[before_ms].discard(key)
        if deadline_ms:
            dict_[key] = deadline_ms
            if not before_ms:
                self.count += 1
            if deadline_ms < self._near_ms:
                self._note(key, deadline_ms)
        else:
            del dict_[key]
            self.count -= 1

    def _note(self, key: bytes, deadline_ms: int) -> None:
        keys = self._soon.get(deadline_ms)
        if keys is None:
            keys = self._soon[deadline_ms] = set()
            heappush(self._order, deadline_ms)
        keys.add(key)

    def past(self, now_ms: int, count: int) -> list[bytes]:
        """Up to `count` of the keys whose time is up, the oldest first; there may be more when these have gone."""
        if self._unseen or self._near_ms < now_ms + AHEAD_MS // 2:
            self._look_ahead(now_ms)
        while self._order and self._order[0] <= now_ms:
            keys = self._soon[self._order[0]]
            if keys:
                return sorted(islice(keys, count))  # else each process would have an order of its own
            del self._soon[heappop(self._order)]
        return []

    def is_indexed(self, now_ms: int) -> bool:
        """Return whether `past` finds every key that has expired by `now_ms`. If not, each call of it indexes more."""
        return not self.count or now_ms < self._indexed_ms

    def may_have_past(self, now_ms: int) -> bool:
        """Return False if it is certain that no key has expired by `now_ms`."""
        return self.count > 0 and (bool(self.past(now_ms, 1)) or not self.is_indexed(now_ms))

    def _look_ahead(self, now_ms: int) -> None:
        if not self._unseen:
            self._unseen = self._of.dicts()
            self._near_ms = now_ms + AHEAD_MS
        looked = 0
        while self._unseen and looked < LOOK_SLICE:
            dict_ = self._unseen.pop()
            looked += len(dict_)
            for key, deadline_ms in dict_.items():
                if deadline_ms < self._near_ms:
                    self._note(key, deadline_ms)
        if not self._unseen:
            self._indexed_ms = self._near_ms

    def pop(self) -> Any:
        """Where nobody needs it any more it is freed bit by bit. Raises IndexError when nothing is left."""
        while self._soon:
            deadline_ms, keys = self._soon.popitem()
            if keys:
                self._soon[deadline_ms] = keys
                return keys.pop()
        return self._of.pop()
