"""The little that the list of deletions needs to know about each key. Keys are stored as their hashes.

An expiry is logged as a DEL or an HDEL, and a DEL does not say how much the key held.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvnode.admin.recover.finding.removals import BULK, added_count, flushed_by, removed_count
from kvnode.admin.recover.finding.selection import Name
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry

_LIST_VERBS = frozenset({"LPUSH", "RPUSH", "LPOP", "RPOP", "LSPLICE"})
_OTHER_VERBS = frozenset({"SADD", "SREM", "ZADD", "ZREM", "ZREMRANGE", "XADD", "XDEL", "XTRIM"})


class Sketch:
    """The expiry times up to `end_ms`, and the approximate sizes of the collections that can be queues."""

    def __init__(self, end_ms: int) -> None:
        self._end_ms = end_ms
        self._tables: list[tuple[dict[int, int], ...]] = [({}, {}, {}) for _ in range(DATABASES)]
        """For each database: the expiry times, the lengths of lists, and the other sizes."""

    def is_expiry(self, db: int, effect: Entry, time_ms: int) -> bool:
        times = self._tables[db][0]
        if effect[0] == "HDEL":
            return all(0 < times.get(hash((effect[1], field)), 0) <= time_ms for field in effect[2:])
        return bool(effect[0] == "DEL" and 0 < times.get(hash(effect[1]), 0) <= time_ms)

    def list_length(self, name: Name) -> int:
        return self._tables[name[0]][1].get(hash(name[1]), 0)

    def size(self, name: Name) -> int:
        """Estimate the elements of a set, sorted set or stream. A changed score counts as another element."""
        return self._tables[name[0]][2].get(hash(name[1]), 0)

    def apply(self, effects: Iterable[tuple[int, Entry]]) -> None:
        for db, effect in effects:
            verb, tables = effect[0], self._tables[db]
            times, lengths, sizes = tables
            if verb in ("SET", "DEL", "EVICT"):
                for table in tables:
                    table.pop(hash(effect[1]), None)
            elif verb == "EXPIREAT" and effect[2] <= self._end_ms:
                times[hash(effect[1])] = effect[2]
            elif verb in ("PERSIST", "EXPIREAT"):
                times.pop(hash(effect[1]), None)
            elif verb in _LIST_VERBS or verb in _OTHER_VERBS:
                table = lengths if verb in _LIST_VERBS else sizes
                if (size := table.pop(hash(effect[1]), 0) + added_count(effect) - removed_count(effect)) > 0:
                    table[hash(effect[1])] = size
            elif verb == "XLOAD" and len(effect) > 2 * BULK:
                sizes[hash(effect[1])] = sizes.get(hash(effect[1]), 0) + len(effect) // 2
            elif verb in ("HDEL", "HPERSIST", "HEXPIREAT"):
                self._change_fields(times, effect)
            elif verb == "RENAME":
                for table in tables:
                    table.pop(hash(effect[2]), None)
                    if hash(effect[1]) in table:
                        table[hash(effect[2])] = table.pop(hash(effect[1]))
            else:
                for each in flushed_by(db, effect):
                    self._tables[each] = {}, {}, {}

    def _change_fields(self, times: dict[int, int], effect: Entry) -> None:
        has_times = effect[0] == "HEXPIREAT"
        for at in range(2, len(effect), 1 + has_times):
            times.pop(field := hash((effect[1], effect[at])), None)
            if has_times and int(effect[at + 1]) <= self._end_ms:
                times[field] = int(effect[at + 1])
