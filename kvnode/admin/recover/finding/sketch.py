"""The little that the list of deletions needs to know about each key. Keys are stored as their hashes.

An expiry is logged as a DEL or an HDEL, and a DEL does not say how much the key held.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvnode.admin.recover.finding.removals import BULK
from kvnode.admin.recover.finding.selection import Name
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry
from kvnode.store.verbs import DELETIONS, added_by, flushed_by, key_of, keys_of, removed_count, value_type

_SIZED = {"list": 1, "zset": 2, "set": 3, "stream": 3}
"""The table with the sizes of each type. The first table has the expiry times."""


class Sketch:
    """The expiry times up to `end_ms`, and the approximate sizes of the collections that can be queues."""

    def __init__(self, end_ms: int) -> None:
        self._end_ms = end_ms
        self._tables: list[tuple[dict[int, int], ...]] = [({}, {}, {}, {}) for _ in range(DATABASES)]

    def is_expiry(self, db: int, effect: Entry, time_ms: int) -> bool:
        times = self._tables[db][0]
        if effect[0] == "HDEL":
            return all(0 < times.get(hash((key_of(effect), field)), 0) <= time_ms for field in effect[2:])
        return bool(effect[0] == "DEL" and 0 < times.get(hash(key_of(effect)), 0) <= time_ms)

    def size(self, name: Name, type: str = "") -> int:
        """Estimate the elements of a collection of one type, or of any. A changed score counts as another element."""
        tables, key = self._tables[name[0]], hash(name[1])
        return tables[_SIZED[type]].get(key, 0) if type else sum(table.get(key, 0) for table in tables[1:])

    def apply(self, effects: Iterable[tuple[int, Entry]]) -> None:
        for db, effect in effects:
            verb, tables = effect[0], self._tables[db]
            times = tables[0]
            if verb == "SET" or verb in DELETIONS:
                key = hash(key_of(effect))
                for table in tables:
                    table.pop(key, None)
            elif verb == "EXPIREAT" and effect[2] <= self._end_ms:
                times[hash(key_of(effect))] = effect[2]
            elif verb in ("PERSIST", "EXPIREAT"):
                times.pop(hash(key_of(effect)), None)
            elif at := _SIZED.get(value_type(effect)):
                key = hash(key_of(effect))
                loaded = len(effect) // 2 if verb == "XLOAD" and len(effect) > 2 * BULK else 0
                if (size := tables[at].pop(key, 0) + loaded + len(added_by(effect)) - removed_count(effect)) > 0:
                    tables[at][key] = size
            elif verb in ("HDEL", "HPERSIST", "HEXPIREAT"):
                self._change_fields(times, effect)
            elif verb == "RENAME":
                source, target = map(hash, keys_of(effect))
                for table in tables:
                    table.pop(target, None)
                    if source in table:
                        table[target] = table.pop(source)
            elif verb != "HSET":
                for each in flushed_by(db, effect):
                    self._tables[each] = {}, {}, {}, {}

    def _change_fields(self, times: dict[int, int], effect: Entry) -> None:
        has_times = effect[0] == "HEXPIREAT"
        for at in range(2, len(effect), 1 + has_times):
            times.pop(field := hash((key_of(effect), effect[at])), None)
            if has_times and int(effect[at + 1]) <= self._end_ms:
                times[field] = int(effect[at + 1])
