"""Follows the depth of one queue, and notices when jobs leave it.

Pushes and pops count nothing, so that they cost nothing. A job has left if the one that was next is gone.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final, NamedTuple

from kvclient.job_libraries import BULLMQ, HUEY, RQ
from kvnode.node.usage.libraries import BULLMQ_META, HUEY_QUEUE, OTHER, STREAM, Queue
from kvnode.store.commands.streams.reads import UndeliveredEntry
from kvnode.store.database import Database
from kvnode.store.sequence import ListValue
from kvnode.store.table import Map
from kvnode.store.types.registry import type_name
from kvnode.store.types.sorted_sets import SORTED_SET
from kvnode.store.types.stream_value import Stream

MEASURE_MS: Final = 1000.0
HISTORY_MAX: Final = 60
"""Growth is taken over at most this many measurements."""
OVERTAKING_MAX: Final = 1000
"""If more jobs than this are put at the front of a list between two measurements, it appears to be consumed."""
ACTIVE_JOBS_MAX: Final = 16
"""Limit on the active jobs of BullMQ whose locks are looked up."""


class Part(NamedTuple):
    """The jobs in one key. `front` is the next job, or the last id that a stream has delivered.

    `back` is the other end of a list, from which an unknown library may pop instead."""

    depth: int
    front: bytes
    back: bytes = b""


def depth_of(queue: Queue, db: Database | None) -> int:
    return sum(part.depth for part in _parts(queue, db).values())


def _parts(queue: Queue, db: Database | None) -> dict[bytes, Part]:
    parts = {}
    for key in queue.keys:
        value: Any = None if db is None else db.get(key)
        if queue.library == STREAM:
            if isinstance(value, Stream) and value.groups.get(queue.group) is not None:
                parts[key] = Part(UndeliveredEntry(key, queue.group).supply(value), value.group(queue.group)[0])
        elif isinstance(value, ListValue):
            parts[key] = Part(
                value.count, _next_jobs(queue, value, 1)[0], value.item(0) if queue.library == OTHER else b""
            )
        elif type(value) in SORTED_SET.classes:
            parts[key] = Part(value.count, value.names_between(0, 1)[0])
    return parts


def _next_jobs(queue: Queue, jobs: ListValue, count: int) -> list[bytes]:
    """Of the known libraries, only RQ pops from the left."""
    return jobs.read(0, count) if queue.library == RQ.name else jobs.read(jobs.count - count, jobs.count)


class Backlog:
    """The measurements of one queue. `number` stands for its name where that is hidden."""

    def __init__(self, queue: Queue, number: int, now_ms: float) -> None:
        self.queue = queue
        self.number = number
        self.type = "stream" if queue.library == STREAM else "list"  # of its main key, when that last existed
        self.found_by = ""  # as in the report
        self.depth = 0
        self.is_paused = self.has_running_job = False
        self.is_cache = False  # whether its jobs can be evicted
        self.used_ms = now_ms  # when it last had jobs or workers
        self.moved_ms = now_ms  # when it was found, was last empty or last lost a job
        self.consumed_ms: float | None = None  # when it last lost a job
        self.measured_ms = now_ms
        self.history: deque[tuple[float, int]] = deque(maxlen=HISTORY_MAX)  # times and depths
        self._parts: dict[bytes, Part] = {}

    def growth_per_s(self, window_ms: float) -> float:
        """Return the change of the depth since the last measurement before the window, or else since the first."""
        earlier = [each for each in self.history if each[0] <= self.measured_ms - window_ms]
        time_ms, depth = earlier[-1] if earlier else self.history[0]
        return 1000 * (self.depth - depth) / (self.measured_ms - time_ms)

    def measure(self, db: Database | None, now_ms: float, wall_ms: float) -> None:
        parts = _parts(self.queue, db)
        if db is not None and any(self._has_lost_job(db.get(key), key, parts.get(key)) for key in self._parts):
            self.moved_ms = self.consumed_ms = now_ms
        if db is not None and self.queue.name in parts:
            self.type = type_name(db.get(self.queue.name))
        self._parts, self.measured_ms = parts, now_ms
        self.depth = sum(part.depth for part in parts.values())
        if self.depth:
            self.used_ms = now_ms
        else:
            self.moved_ms = now_ms
        if not self.history or now_ms - self.history[-1][0] >= MEASURE_MS:
            self.history.append((now_ms, self.depth))
        self.is_paused = self.has_running_job = False
        if self.queue.library == BULLMQ.name and db is not None:
            self._examine_bullmq(db)
        elif self.queue.library == HUEY.name and db is not None:
            self._examine_huey(db, wall_ms)

    def _has_lost_job(self, value: Any, key: bytes, now: Part | None) -> bool:
        """A new job with a higher priority changes the front too, but the former one is then still there."""
        before = self._parts[key]
        if now is None:
            return True
        if self.queue.library == STREAM:
            return now.front != before.front
        if now.depth < before.depth:
            return True
        if isinstance(value, ListValue):
            count = min(now.depth - before.depth, OVERTAKING_MAX) + 1
            if self.queue.library == OTHER and before.back in value.read(0, count):
                return False
            return before.front not in _next_jobs(self.queue, value, count)
        return value.get(before.front) is None

    def _examine_bullmq(self, db: Database) -> None:
        """A worker that starts with a backlog never blocks. Only the lock that it keeps renewing shows it."""
        name, lock = self.queue.name, BULLMQ.part("lock")
        meta, active = db.get(name + BULLMQ_META), db.get(name + BULLMQ.part("active"))
        self.is_paused = isinstance(meta, Map) and meta.get(b"paused") is not None
        ids = active.read(0, min(active.count, ACTIVE_JOBS_MAX)) if isinstance(active, ListValue) else []
        self.has_running_job = any(db.get(b"%b:%.1024b%b" % (name, id, lock)) is not None for id in ids)

    def _examine_huey(self, db: Database, wall_ms: float) -> None:
        """With acknowledgments, only a lease shows such a worker. Its score is its end, in microseconds."""
        leases: Any = db.get(self.queue.name.replace(HUEY_QUEUE, HUEY.part("leases"), 1))
        if type(leases) in SORTED_SET.classes:
            self.has_running_job = leases.rank_of_score(1000 * wall_ms, True) < leases.count
