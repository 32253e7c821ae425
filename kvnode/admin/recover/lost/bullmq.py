"""Recognizes the queues of BullMQ and Bull. A queue is named by the common start of its keys, such as `bull:mail:`.

BullMQ numbers its jobs with the counter `id`. If a producer runs while that key is missing, the new jobs get the ids of
old ones. Writing the old keys would then lose some jobs and repeat others, so they go into a file for a branch instead.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgpack

from kvclient.job_libraries import BULLMQ
from kvclient.migration.pieces import HASH, STRING
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.removals import Effects
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.loss import elements_of
from kvnode.admin.recover.values import StoredKey
from kvnode.store.verbs import added_by, key_of

_ID, _META, _EVENTS = map(BULLMQ.part, ("counter", "meta", "events"))
_JOB_LISTS = tuple(map(BULLMQ.part, ("wait", "paused", "delayed")))
_ENDINGS = _ID, _META, *_JOB_LISTS
FIRST_ID = _ID + msgpack.packb(b"1")
"""A record has these bytes if it sets a counter to 1."""
_META_FIELD, _PARENT_FIELD = b"opts.maxLenEvents", b"parentKey"


def queue_of(db: int, key: bytes) -> Name:
    return db, key.rpartition(b":")[0] + b":"


def is_meta(row: StoredKey) -> bool:
    return row.name.endswith(_META) and row.type == HASH and _META_FIELD in elements_of(row.effects)


def restarted_queues(effects: Effects) -> set[Name]:
    """Return the queues to which an entry adds a first job."""
    ones = [(db, key_of(each)) for db, each in effects if each[::2] == ("SET", b"1")]
    streams = [(db, key_of(each)) for db, each in effects if each[0] == "XADD"]
    counters = {queue_of(db, key) for db, key in ones if key.endswith(_ID)}
    return counters & {queue_of(db, key) for db, key in streams if key.endswith(_EVENTS)}


def queue_among(queues: set[Name], db: int, key: bytes) -> Name | None:
    end = 0
    while queues and (end := key.find(b":", end) + 1):
        if (db, key[:end]) in queues:
            return db, key[:end]
    return None


class Queues:
    """The queues among the lost keys. `counters` has the counter of each."""

    def __init__(self) -> None:
        self.counters: dict[Name, StoredKey] = {}
        self._last_counter: StoredKey | None = None
        self._last_queue: Name | None = None
        self._flows: set[tuple[Name, Name]] = set()
        """The pairs of queues in which a job of the first is a child of one of the second."""

    def examine(self, row: StoredKey) -> StoredKey:
        """Add the next lost key, in order, and return it."""
        if row.name.endswith(_ENDINGS):
            if row.name.endswith(_ID) and row.type == STRING and (row.plain_string or b"").isdigit():
                self._last_counter = row
            elif is_meta(row) or (row.name.endswith(_JOB_LISTS) and row.type not in (STRING, HASH)):
                self._last_queue = queue_of(row.db, row.name)
            if (counter := self._last_counter) and self._last_queue == queue_of(counter.db, counter.name):
                self.counters[self._last_queue] = counter
        elif row.effects[0][0] == "HSET" and any(_PARENT_FIELD in added_by(effect) for effect in row.effects):
            parent, _ = elements_of(row.effects)[_PARENT_FIELD]
            self._flows.add((queue_of(row.db, row.name), queue_of(row.db, parent)))
        return row

    def colliding(
        self, server: Server, logged: set[Name], restarted: Iterable[Name], kept_out: Iterable[Name], *, is_undo: bool
    ) -> set[Name]:
        """Return the queues that cannot return. `logged` are queues with a new first job, and `restarted` counters.

        `kept_out` are the keys that later writes have superseded. New jobs may have done so to every id of a list.

        Safety: A counter that was deleted and exists again has restarted, even if it has passed its old value."""
        known = self.counters.keys() | {queue_of(*name) for name in kept_out if name[1].endswith(_JOB_LISTS)}
        found = logged | (known & {queue_of(*name) for name in restarted if name[1].endswith(_ID)})
        for queue, row in self.counters.items():
            live = server.ask(row.db, b"GET", row.name)
            if isinstance(live, bytes) and (is_undo or (live.isdigit() and int(live) < int(row.plain_string or 0))):
                found.add(queue)
        # Safety: A parent runs only once its children have finished on the same server.
        while linked := {queue for pair in self._flows if not found.isdisjoint(pair) for queue in pair} - found:
            found |= linked
        return found

    def is_counter(self, row: StoredKey) -> bool:
        return row.name.endswith(_ID) and queue_of(row.db, row.name) in self.counters
