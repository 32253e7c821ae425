"""Schedules the censuses and the measurements of the queues. A node that nobody asks does neither.

After each request, the node *watches* for ten minutes: it measures the queues that it knows every second, which does
not depend on the number of keys. A census does, so the more keys there are, the longer the HTTP port reuses its result.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from itertools import count
from math import inf
from typing import Any, Final

from kvnode.node.context import NodeContext
from kvnode.node.queues.queues import Queues
from kvnode.node.usage.backlog import MEASURE_MS, Backlog, depth_of
from kvnode.node.usage.census import QUEUES_MAX, Census
from kvnode.node.usage.headcount import Headcount
from kvnode.node.usage.libraries import OTHER, STREAM, Queue, queues_in, queues_popped
from kvnode.store.execution.slicing import paced

WATCH_MS: Final = 600_000.0
REUSE_MS_MIN: Final = 5_000.0
REUSE_MS_PER_KEY: Final = 0.06
REUSE_MS_PER_SAMPLED_KEY: Final = 2.0
"""These are about a hundred times what a key costs a census, which therefore takes about 1% of a CPU."""
HURRY_MS_MAX: Final = 500.0
"""How long one command works on a census, which may take longer than a request's timeout."""
UNUSED_MS: Final = 600_000.0
"""A queue stays listed for this long without jobs or workers."""


class Usage:
    """`census` is the last complete one, which ended at `census_ms`. `backlogs` has the deepest queues, and
    `longest` the longest other lists and sorted sets."""

    def __init__(self, node: NodeContext, queues: Queues, headcount: Headcount) -> None:
        self.node = node
        self.headcount = headcount
        self.census: Census | None = None
        self.census_ms = -inf
        self.backlogs: dict[Queue, Backlog] = {}
        self.longest: dict[Queue, Backlog] = {}
        self.has_more_queues = False
        self._queues = queues
        self._popped: set[Queue] = set()  # the unprotected keys that had elements at the last census
        self._turn = node.turn
        self._running: Generator[None, None, Any] | None = None
        self._hurried_turn = 0  # While a command works on the census, the sweeps do not.
        self._watch_end_ms: float | None = None
        self._census_due_ms = self._measure_due_ms = -inf

    def watch(self) -> None:
        """Keep the results current in the background. This does no work itself, so it may be called between turns."""
        self._watch_end_ms = self._turn.now_ms + WATCH_MS
        if self._running is None and self._turn.now_ms >= self._census_due_ms:
            self._running = self._take_census()

    def hurry(self, age_ms_max: int) -> Generator[None, None, bool]:
        """Work at full speed, unless the last census is younger than this. Return whether the results are ready."""
        started_ms, last = self._turn.now_ms, self.census
        self._watch_end_ms = started_ms + WATCH_MS
        if started_ms - self.census_ms >= age_ms_max:
            while self.census is last:
                if self._turn.now_ms - started_ms > HURRY_MS_MAX:
                    return False
                self._running = self._running or self._take_census()
                next(self._running, None)
                self._hurried_turn = self._turn.number
                self._turn.budget = 0  # A slice can take most of a turn.
                yield
        self._measure()
        return True

    def sweep(self) -> None:
        if self._watch_end_ms is not None and not self.node.applier.is_halfway:
            if self._turn.now_ms >= self._measure_due_ms:
                self._measure_due_ms = self._turn.now_ms + MEASURE_MS
                self._measure()
                self.headcount.ask()
            elif self._running is not None:
                if self._turn.number > self._hurried_turn + 1:
                    next(self._running, None)
            elif self._turn.now_ms >= self._watch_end_ms:
                self._watch_end_ms, self.census, self.backlogs, self.longest = None, None, {}, {}
                self.census_ms = self._census_due_ms = -inf
        self.headcount.sweep()

    def _take_census(self) -> Generator[None, None, None]:
        census = Census(self.node.keyspace, self.node.cache.rules, self._queues.declared())
        yield from paced(census.run())
        self.census, self.census_ms, self._running = census, self._turn.now_ms, None
        reuse_ms = sum(
            REUSE_MS_PER_KEY * db.keys + REUSE_MS_PER_SAMPLED_KEY * db.sampled_keys for db in census.databases
        )
        self._census_due_ms = self.census_ms + max(REUSE_MS_MIN, reuse_ms)
        self.has_more_queues = False
        self._popped = set()
        for number, key, _ in self._queues.listed():
            db = self.node.keyspace.databases.get(number)
            self._popped.update(queue for queue in queues_popped(number, db, key) if depth_of(queue, db))
        self._follow([*census.queues, *self._popped.difference(census.queues)])
        longest = [queue for each in census.longest.values() for _, queue in each]
        self.longest = {queue: self.longest.get(queue) or self._start(queue, 0) for queue in longest}

    def _measure(self) -> None:
        now_ms = self._turn.now_ms
        self.headcount.add_up()
        found = sorted(self.headcount.waiting, key=lambda queue: queue.library == OTHER)[: QUEUES_MAX + 1]
        recognized: list[Queue] = []
        for queue, backlog in list(self.backlogs.items()):
            self._measure_one(backlog)
            if queue in self.headcount.waiting:
                backlog.used_ms = now_ms
            known = self._known_at(queue) if backlog.queue.library == OTHER else []
            recognized += known
            if known or not backlog.found_by or now_ms - backlog.used_ms > UNUSED_MS:
                del self.backlogs[queue]
        for backlog in self.longest.values():
            self._measure_one(backlog)
        self._follow(recognized if self.has_more_queues else recognized + found)

    def _known_at(self, queue: Queue) -> list[Queue]:
        """A key that was empty shows its library once it has jobs."""
        db = self.node.keyspace.databases.get(queue.database)
        return [] if db is None else queues_in(queue.database, db, queue.name, db.get(queue.name))

    def _start(self, queue: Queue, number: int) -> Backlog:
        backlog = Backlog(queue, number, self._turn.now_ms)
        self._measure_one(backlog)
        return backlog

    def _measure_one(self, backlog: Backlog) -> None:
        number, cache = backlog.queue.database, self.node.cache
        backlog.measure(self.node.keyspace.databases.get(number), self._turn.now_ms, self._turn.wall_ms)
        backlog.is_cache = cache.rules.is_declared and any(cache.has(number, key) for key in backlog.queue.keys)
        backlog.found_by = self._reason_for(backlog)

    def _reason_for(self, backlog: Backlog) -> str:
        """Return what shows that this is a queue, or "". A key that was only popped is one until it is left empty."""
        queue = backlog.queue
        if queue.library != OTHER:
            return "group" if queue.library == STREAM else "library"
        if self._queues.holds_no_jobs(queue.name):
            return ""
        if self._queues.is_declared(queue.name):
            return "declaration"
        was_popped = backlog.found_by == "pops" or queue in self._popped
        return "pops" if queue in self.headcount.waiting or (was_popped and backlog.depth) else ""

    def _follow(self, queues: Iterable[Queue]) -> None:
        """Add queues, and keep the deepest."""
        databases = self.node.keyspace.databases
        depths = {queue: backlog.depth for queue, backlog in self.backlogs.items()}
        for queue in sorted(queues):
            if queue not in depths:
                if queue.library != OTHER or not self._queues.holds_no_jobs(queue.name):
                    depths[queue] = depth_of(queue, databases.get(queue.database))
            elif queue.separator and queue in self.backlogs:
                self.backlogs[queue].queue = queue
        self.has_more_queues |= len(depths) > QUEUES_MAX
        deepest = sorted(depths, key=lambda queue: (-depths[queue], queue.library == OTHER))[:QUEUES_MAX]
        self.backlogs = {queue: self.backlogs[queue] for queue in deepest if queue in self.backlogs}
        taken = {backlog.number for backlog in self.backlogs.values()}
        numbers = (number for number in count(1) if number not in taken)
        for queue in deepest:
            if queue not in self.backlogs:
                self.backlogs[queue] = self._start(queue, next(numbers))
