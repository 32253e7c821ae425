"""Finds the keys that the elements of lost queues name, which usually hold the data of jobs.

An element names a key if it is that key's name, a part of it after or between separators, or one of its fields. Ids are
often small numbers, so that alone proves little. The keys count only if most elements of the queue name one of the
same shape, such as `job:ID`. Several queues may use the same numbers, so among such shapes only those count whose
start is most like the queue's name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import NamedTuple

from kvnode.admin.recover.finding.point import RecoveryPoint, undone_by
from kvnode.admin.recover.finding.removals import removed_by
from kvnode.admin.recover.finding.selection import SEPARATOR
from kvnode.admin.recover.lost.scanning import entries_until, mistake_times
from kvnode.admin.recover.values import StoredKey
from kvnode.store.effects import Entry
from kvnode.store.verbs import added_by, deletes_key, flushed_by, key_of, keys_of, removed_names

ID_BYTES_MAX = 200
QUEUE_IDS_MAX, IDS_MAX = 20_000, 200_000
"""The limits on the elements that are looked up, for one queue and for all."""


class Named(NamedTuple):
    """A key that an element names, or one of its fields."""

    key: bytes
    field: bytes | None


def endings_of(key: bytes) -> list[bytes]:
    """Return the ids with which a key's name may end, including all of it."""
    key = key[-ID_BYTES_MAX:]
    return [key, *[key[found.end() :] for found in SEPARATOR.finditer(key)]]


def elements_in(row: StoredKey) -> Iterator[bytes]:
    return chain.from_iterable(map(added_by, row.effects))


def _ids_in(row: StoredKey) -> set[bytes]:
    return {each for each in islice(elements_in(row), QUEUE_IDS_MAX) if 0 < len(each) <= ID_BYTES_MAX}


def _shared_parts(first: bytes, second: bytes) -> int:
    """Return how many parts, each with its separator, two names have in common at their start."""
    return sum(second.startswith(first[: found.end()]) for found in SEPARATOR.finditer(first))


class NamedKeys:
    """The strings and hashes that some queues name, and which existed at the time of the mistake or just before it.

    `is_complete` is false if the queues have too many elements to look up all of them."""

    def __init__(self, point: RecoveryPoint, queues: Iterable[StoredKey]) -> None:
        self.is_complete = True
        self._ids: defaultdict[int, set[bytes]] = defaultdict(set)
        for row in queues:
            if sum(map(len, self._ids.values())) >= IDS_MAX:
                self.is_complete = False
                break
            self.is_complete &= not [*islice(elements_in(row), QUEUE_IDS_MAX, QUEUE_IDS_MAX + 1)]
            self._ids[row.db] |= _ids_in(row)
        self._found: defaultdict[int, dict[bytes, set[Named]]] = defaultdict(dict)
        """By database and id."""
        self.expires_ms: dict[tuple[int, bytes], int] = {}
        self.removals: dict[tuple[int, bytes], list[int]] = {}
        """By key, the entries near the mistake that have deleted it or some fields, and are not undone."""
        if any(self._ids.values()):
            self._scan(point)

    def _scan(self, point: RecoveryPoint) -> None:
        times, undone = mistake_times(point), undone_by(point.option)
        for seq, time_ms, effects in entries_until(point, point.source.end.seq):
            if seq > point.last_seq and not point.undone:
                break
            # A worker deletes the lock or the data of a finished job, which must not be taken for missing data.
            is_intended = seq not in undone and (time_ms not in times or removed_by(effects).is_routine)
            for db, effect in effects:
                if seq <= point.last_seq or effect[0] in ("DEL", "HDEL"):
                    self._apply(db, effect, is_intended=is_intended)
                if effect[0] in ("DEL", "HDEL") and not (is_intended or seq in undone):
                    self.removals.setdefault((db, key_of(effect)), []).append(seq)

    def _apply(self, db: int, effect: Entry, *, is_intended: bool) -> None:
        for each in flushed_by(db, effect) if is_intended else ():
            self._found.pop(each, None)
        if not (self._ids.get(db) and keys_of(effect)):
            return
        verb, key, found = effect[0], key_of(effect), self._found[db]
        if verb in ("SET", "HSET"):
            for id, named in self._names(db, key, added_by(effect)):
                found.setdefault(id, set()).add(named)
        if verb in ("SET", "PERSIST"):
            self.expires_ms.pop((db, key), None)
        elif verb == "EXPIREAT" and any(self._names(db, key, ())):
            self.expires_ms[db, key] = effect[2]
        elif is_intended and (verb == "HDEL" or deletes_key(effect)):
            for id, named in self._names(db, key, removed_names(effect)):
                if verb != "HDEL" or named.field:
                    found.get(id, set()).discard(named)

    def _names(self, db: int, key: bytes, fields: Iterable[bytes]) -> Iterator[tuple[bytes, Named]]:
        """Yield the ids that name a key or these fields of it."""
        ids = self._ids[db]
        # A word amid a name, such as `job`, is no id.
        for id in ids.intersection(endings_of(key) + [part for part in key.split(b":") if not part.isalpha()]):
            yield id, Named(key, None)
        for id in ids.intersection(fields):
            yield id, Named(key, id)

    def of(self, queue: StoredKey, now_ms: int) -> list[Named]:
        """Return what a queue's elements name, apart from the keys that have expired."""
        ids, found = _ids_in(queue), self._found[queue.db]
        by_shape: defaultdict[tuple[bytes, ...], list[Named]] = defaultdict(list)
        for id in ids:
            for named in found.get(id, ()):
                by_shape[(named.key,) if named.field else named.key.rpartition(id)[::2]].append(named)
        nearness = {
            shape: _shared_parts(queue.name, shape[0]) for shape, same in by_shape.items() if 2 * len(same) > len(ids)
        }
        nearest = max(nearness.values(), default=0)
        usual = (each for shape in nearness if nearness[shape] == nearest for each in by_shape[shape])
        alive = (each for each in usual if self.expires_ms.get((queue.db, each.key), now_ms) >= now_ms)
        return sorted(alive, key=lambda each: each.key)
