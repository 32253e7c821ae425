"""The rules for BullMQ's queues. A queue is named by the common start of its keys, such as `bull:mail:`.

BullMQ numbers its jobs with the counter `id`. If a producer runs while that key is missing, the new jobs get the ids of
old ones. Writing the old keys would then lose some jobs and repeat others, so they go into a file for a branch instead.
"""

from __future__ import annotations

from collections.abc import Callable

import msgpack

from kvclient.job_libraries import BULLMQ
from kvclient.migration.pieces import HASH, LIST, STRING
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.removals import Effects
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.loss import effects_from, elements_of
from kvnode.admin.recover.values import StoredKey

_ID, _META, _WAIT, _PAUSED, _EVENTS = map(BULLMQ.part, ("counter", "meta", "wait", "paused", "events"))
FIRST_ID = _ID + msgpack.packb(b"1")
"""A record has these bytes if it sets a counter to 1."""
_META_FIELD = b"opts.maxLenEvents"


def _queue_of(db: int, key: bytes) -> Name:
    return db, key.rpartition(b":")[0] + b":"


def restarted_queues(effects: Effects) -> set[Name]:
    """Return the queues to which an entry adds a first job."""
    counters = {_queue_of(db, each[1]) for db, each in effects if each[::2] == ("SET", b"1") and each[1].endswith(_ID)}
    return counters & {
        _queue_of(db, each[1]) for db, each in effects if each[0] == "XADD" and each[1].endswith(_EVENTS)
    }


def queue_among(queues: set[Name], db: int, key: bytes) -> Name | None:
    end = 0
    while queues and (end := key.find(b":", end) + 1):
        if (db, key[:end]) in queues:
            return db, key[:end]
    return None


class Queues:
    """The queues among the lost keys. `resumed` were paused by `obliterate()`, and `colliding` have reused ids."""

    def __init__(self, was_deleted: Callable[[int], bool]) -> None:
        """`was_deleted` tells whether the keys of a database were lost to deletions, rather than to a flush."""
        self._was_deleted = was_deleted
        self._last_counter: StoredKey | None = None
        self.counters: dict[Name, StoredKey] = {}
        self.resumed: set[Name] = set()
        self.colliding: set[Name] = set()

    def examine(self, row: StoredKey) -> StoredKey:
        """Call this for the lost keys in order. Return the key as it was before `obliterate()` paused its queue."""
        if not row.name.endswith((_ID, _META, _PAUSED)):
            return row
        start = row.name.rpartition(b":")[0]
        queue, counter = (row.db, start + b":"), self._last_counter
        if row.name == start + _ID and row.type == STRING and row.effects[0][2].isdigit():
            self._last_counter = row
        elif row.name == start + _META and row.type == HASH and _META_FIELD in (fields := elements_of(row.effects)):
            if counter and counter[:2] == (row.db, start + _ID):
                self.counters[queue] = counter
            if self._was_deleted(row.db) and fields.pop(b"paused", None):
                self.resumed.add(queue)
                return row._replace(effects=effects_from(HASH, row.name, fields))
        elif row.name == start + _PAUSED and row.type == LIST and queue in self.resumed:
            wait = start + _WAIT
            return row._replace(name=wait, effects=[(each[0], wait, *each[2:]) for each in row.effects])
        return row

    def find_collisions(self, server: Server, restarted: set[Name], *, is_undo: bool) -> None:
        """Safety: A counter that was deleted and exists again has restarted, even if it has passed its old value."""
        self.colliding |= restarted
        for queue, row in self.counters.items():
            live = server.ask(row.db, b"GET", row.name)
            if isinstance(live, bytes) and (is_undo or (live.isdigit() and int(live) < int(row.effects[0][2]))):
                self.colliding.add(queue)

    def is_counter(self, row: StoredKey) -> bool:
        return row.name.endswith(_ID) and _queue_of(row.db, row.name) in self.counters

    def collision_of(self, row: StoredKey) -> Name | None:
        """Return the key's queue, if that is among `colliding`."""
        return queue_among(self.colliding, row.db, row.name)
