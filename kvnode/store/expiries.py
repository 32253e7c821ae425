"""The expiry times of keys, in milliseconds of cluster time.

Only a node that asks for expired keys (the leader, or a follower that lists keys) indexes them by time, and only those
of the next minute. Every 30 seconds it goes through all expiry times incrementally to extend that index.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Any, Final

from kvnode.reply import CommandAborted
from kvnode.store.table import Garbage, Table

AHEAD_MS: Final = 60_000
INDEX_SLICE: Final = 2_000  # keys
SAMPLE_MIN: Final = 1_000  # keys
EXPIRY_PENDING: Final = "CLUSTERDOWN timed out waiting for expired keys to be deleted; the command was not applied"


class Expiring(CommandAborted):
    """The command, with its transaction or script, is rolled back and waits for the leader to delete expired data."""


class Expiries(Table):
    """Maps keys to expiry times. When `_unindexed` is empty, `_due` has all keys that expire before `_horizon_ms`."""

    def __init__(self, garbage: Garbage) -> None:
        super().__init__(garbage)
        self._due: dict[int, set[bytes]] = {}
        self._times: list[int] = []  # a heap of the keys of `_due`
        self._horizon_ms = 0
        self._indexed_ms = 0  # the horizon of the last complete pass
        self._unindexed: list[dict[bytes, Any]] = []

    def time_of(self, key: bytes) -> int:
        """Return the key's expiry time, or 0 if it has none."""
        found: int | None = self.get(key) if self.count else None
        return found or 0

    def any_expired(self, keys: list[bytes], now_ms: int) -> bool:
        """Return whether one of `keys` has expired by `now_ms`."""
        return self.count > 0 and any(0 < self.time_of(key) <= now_ms for key in keys)

    def average_ttl_ms(self, now_ms: int) -> int:
        """Estimate the average time to live. The sample consists of whole dicts, because their order is by age."""
        total_ms = count = 0
        for dict_ in self.dicts:
            total_ms += sum(dict_.values())
            count += len(dict_)
            if count >= SAMPLE_MIN:
                break
        return max(0, total_ms // count - now_ms) if count else 0

    def put(self, name: bytes, value: Any) -> Any:
        old = super().put(name, value)
        if old is not None and old in self._due:
            self._unindex(name, old)
        if value is not None and value < self._horizon_ms:
            self._index(name, value)
        return old

    def _index(self, key: bytes, time_ms: int) -> None:
        keys = self._due.get(time_ms)
        if keys is None:
            keys = self._due[time_ms] = set()
            heappush(self._times, time_ms)
        keys.add(key)

    def _unindex(self, key: bytes, time_ms: int) -> None:
        """This releases the memory of the index too, because a follower may never call `expired` again."""
        keys = self._due[time_ms]
        keys.discard(key)
        if keys:
            return
        keys.clear()  # An empty set keeps its slots otherwise.
        if len(self._due) > 2 * self.count:
            self._due = {time: due for time, due in self._due.items() if due}
            self._times = sorted(self._due)

    def expired(self, now_ms: int, count: int) -> list[bytes]:
        """Return up to `count` of the keys that expired first. More may follow once those are deleted."""
        if self._unindexed or self._horizon_ms < now_ms + AHEAD_MS // 2:
            self._extend_index(now_ms)
        while self._times and self._times[0] <= now_ms:
            keys = self._due[self._times[0]]
            if keys:
                # `pop` resumes where it stopped. Iterating would rescan the slots of all deleted keys every time.
                found = [keys.pop() for _ in range(min(count, len(keys)))]
                keys.update(found)
                return sorted(found)  # The order of a set differs between processes.
            del self._due[heappop(self._times)]
        return []

    def is_indexed(self, now_ms: int) -> bool:
        """Return whether `expired` finds every key that has expired by `now_ms`. If not, each call indexes more."""
        return not self.count or now_ms < self._indexed_ms

    def is_quiet(self, now_ms: int) -> bool:
        """Return True if `expired` would neither find a key nor extend the index. This is much cheaper to ask."""
        if not self.count:
            return True
        is_extending = len(self._unindexed) > 0 or self._horizon_ms < now_ms + AHEAD_MS // 2
        return not is_extending and (not self._times or self._times[0] > now_ms)

    def may_have_expired(self, now_ms: int) -> bool:
        """Return False if it is certain that no key has expired by `now_ms`."""
        return self.count > 0 and (bool(self.expired(now_ms, 1)) or not self.is_indexed(now_ms))

    def _extend_index(self, now_ms: int) -> None:
        if not self._unindexed:
            self._unindexed = list(self.dicts)
            self._horizon_ms = now_ms + AHEAD_MS
        work = 0
        while self._unindexed and work < INDEX_SLICE:
            dict_ = self._unindexed.pop()
            work += len(dict_)
            for key, time_ms in dict_.items():
                if time_ms < self._horizon_ms and self.get(key) == time_ms:  # The table may have replaced this dict.
                    self._index(key, time_ms)
        if not self._unindexed:
            self._indexed_ms = self._horizon_ms
