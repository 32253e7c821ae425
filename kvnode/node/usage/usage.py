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
from kvnode.node.usage.backlog import MEASURE_MS, Backlog, depth_of
from kvnode.node.usage.census import QUEUES_MAX, Census
from kvnode.node.usage.headcount import Headcount
from kvnode.node.usage.libraries import Queue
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
    """`census` is the last complete one, which ended at `census_ms`. `backlogs` has the deepest queues."""

    def __init__(self, node: NodeContext, headcount: Headcount) -> None:
        self.node = node
        self.headcount = headcount
        self.census: Census | None = None
        self.census_ms = -inf
        self.backlogs: dict[Queue, Backlog] = {}
        self.has_more_queues = False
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
                self._watch_end_ms, self.census, self.backlogs = None, None, {}
                self.census_ms = self._census_due_ms = -inf
        self.headcount.sweep()

    def _take_census(self) -> Generator[None, None, None]:
        census = Census(self.node.keyspace, self.node.cache.rules)
        yield from paced(census.run())
        self.census, self.census_ms, self._running = census, self._turn.now_ms, None
        reuse_ms = sum(
            REUSE_MS_PER_KEY * db.keys + REUSE_MS_PER_SAMPLED_KEY * db.sampled_keys for db in census.databases
        )
        self._census_due_ms = self.census_ms + max(REUSE_MS_MIN, reuse_ms)
        self.has_more_queues = False
        self._follow(census.queues)

    def _measure(self) -> None:
        now_ms = self._turn.now_ms
        self.headcount.add_up()
        for queue, backlog in list(self.backlogs.items()):
            self._measure_one(backlog)
            if queue in self.headcount.waiting:
                backlog.used_ms = now_ms
            elif now_ms - backlog.used_ms > UNUSED_MS:
                del self.backlogs[queue]
        if not self.has_more_queues:
            self._follow(list(self.headcount.waiting)[: QUEUES_MAX + 1])

    def _measure_one(self, backlog: Backlog) -> None:
        number, cache = backlog.queue.database, self.node.cache
        backlog.measure(self.node.keyspace.databases.get(number), self._turn.now_ms)
        backlog.is_cache = cache.rules.is_declared and any(cache.has(number, key) for key in backlog.queue.keys)

    def _follow(self, queues: Iterable[Queue]) -> None:
        """Add queues, and keep the deepest."""
        databases, now_ms = self.node.keyspace.databases, self._turn.now_ms
        depths = {queue: backlog.depth for queue, backlog in self.backlogs.items()}
        for queue in sorted(queues):
            if queue not in depths:
                depths[queue] = depth_of(queue, databases.get(queue.database))
            elif queue.separator:
                self.backlogs[queue].queue = queue
        self.has_more_queues |= len(depths) > QUEUES_MAX
        deepest = sorted(depths, key=depths.__getitem__, reverse=True)[:QUEUES_MAX]
        self.backlogs = {queue: self.backlogs[queue] for queue in deepest if queue in self.backlogs}
        taken = {backlog.number for backlog in self.backlogs.values()}
        numbers = (number for number in count(1) if number not in taken)
        for queue in deepest:
            if queue not in self.backlogs:
                self.backlogs[queue] = Backlog(queue, next(numbers), now_ms)
                self._measure_one(self.backlogs[queue])
