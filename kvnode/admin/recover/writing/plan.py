"""Chooses what a recovery will write, and saves it as a plan: batches of steps, each of which is a StoredKey.

A key that is left alone during the preview is left out of the plan. If a client deletes it later, it stays deleted.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from kvclient.migration.pieces import HASH, LIST, SET, STREAM, STRING, ZSET
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.frames import read_frames, writing_frames
from kvnode.admin.recover.lost.bullmq import Queues
from kvnode.admin.recover.lost.job_data import MissingData
from kvnode.admin.recover.lost.undo import Undo
from kvnode.admin.recover.values import StoredKey, batches_of, ends_ms, stored_key
from kvnode.admin.recover.writing.celery import without_finished_tasks
from kvnode.admin.recover.writing.differences import Change, change_of, differing, live_types, lowered_integers
from kvnode.admin.recover.writing.merging import steps_of
from kvnode.admin.recover.writing.rq import WaitingJobs
from kvnode.node.cache.rules import CacheRules

STAGES = {STRING: 0, HASH: 0, SET: 1, ZSET: 2, STREAM: 3, LIST: 4}
"""Safety: A job's data is written before the key that makes a worker run it. A worker drops a job that has no data."""
CHANGES_SHOWN = 10


@dataclass(slots=True)
class Preview:
    """What a recovery would do, which the operator confirms. `databases` are those that it writes."""

    missing: Tally = field(default_factory=Tally)
    merged: Tally = field(default_factory=Tally)
    replaced: Tally = field(default_factory=Tally)
    existing: Tally = field(default_factory=Tally)
    """The keys that are left alone."""
    mergeable: int = 0
    """How many of those `--merge` would take."""
    held_back: Tally = field(default_factory=Tally)
    """The queues whose jobs' data is in one of those."""
    unmerged_lists: Tally = field(default_factory=Tally)
    equal: int = 0
    expired: Tally = field(default_factory=Tally)
    cached: Tally = field(default_factory=Tally)
    recovered: Tally = field(default_factory=Tally)
    superseded: Tally = field(default_factory=Tally)
    reordered: Tally = field(default_factory=Tally)
    unqueued: Tally = field(default_factory=Tally)
    queued: int = 0
    """The number of elements that lists get."""
    changes: list[Change] = field(default_factory=list)
    lowered: int = 0
    integers: list[tuple[Name, int, int]] = field(default_factory=list)
    """The first few of the `lowered` integers, with their old and live values."""
    resumed: set[Name] = field(default_factory=set)
    colliding: set[Name] = field(default_factory=set)
    types: set[bytes] = field(default_factory=set)
    databases: set[int] = field(default_factory=set)
    counters: int = 0
    """The number of steps at the start of the plan that write BullMQ's counters."""
    steps: int = 0

    @property
    def keys(self) -> int:
        return self.missing.count + self.merged.count + self.replaced.count


def read_batches(path: Path) -> Iterator[list[StoredKey]]:
    return ([*map(stored_key, batch)] for batch in read_frames(path))


class Planner:
    """Makes one plan. Its methods raise the errors of Server and Undo, and leave temporary files in `work`."""

    def __init__(self, server: Server, undo: Undo, work: Path, skipped: CacheRules, *, merge: bool) -> None:
        self._skipped = skipped
        self._server, self._undo, self._merge = server, undo, merge
        self._stages = [work / f"stage-{number}" for number in sorted(set(STAGES.values()))]
        self._queues = Queues(self._was_deleted)
        self._missing_data = MissingData()
        self.preview = Preview(recovered=undo.recovered, superseded=undo.superseded, reordered=undo.reordered)

    def _was_deleted(self, db: int) -> bool:
        undone = self._undo.point.undone
        return undone is not None and not any(seq in undone for seq in self._undo.timeline.flushes[db])

    def write(self, path: Path, lost: Iterable[StoredKey]) -> None:
        preview, queues = self.preview, self._queues
        waiting = WaitingJobs()
        if self._skipped.is_declared:
            lost = self._without_cache(lost)
        if self._undo.point.undone and not self._undo.again:
            lost = without_finished_tasks(self._server, lost)
        self._sort(map(waiting.examine, map(queues.examine, lost)))
        if self._undo.point.undone:
            preview.unqueued = waiting.in_no_queue(self._server, self._undo.affected.scope)
        if not self._undo.replaces:
            queues.find_collisions(self._server, self._undo.timeline.restarted, is_undo=bool(self._undo.point.undone))
        preview.resumed = queues.resumed - queues.colliding
        with writing_frames(path) as append:
            # Safety: Once its counter is back, a queue's new jobs cannot take the ids of the old ones.
            for counter in queues.counters.values():
                for steps in self._steps([counter]):
                    append(steps)
            preview.counters = preview.steps
            for batch in chain.from_iterable(map(read_batches, self._stages)):
                rest = [row for row in batch if not queues.is_counter(row)] if queues.counters else batch
                for steps in self._steps(rest):
                    append(steps)

    def _without_cache(self, lost: Iterable[StoredKey]) -> Iterator[StoredKey]:
        """Safety: Deleting a missing key logs nothing, so the log does not show that a value was invalidated since."""
        for row in lost:
            if self._skipped.covers(row.db, row.name, row.expires_ms > 0):
                self.preview.cached.add(row.db, [row.name])
            else:
                yield row

    def colliding_keys(self) -> Iterator[StoredKey]:
        parts = [filter(self._queues.collision_of, chain.from_iterable(read_batches(path))) for path in self._stages]
        return iter(heapq.merge(*parts, key=lambda row: row[:2]))

    def _sort(self, lost: Iterable[StoredKey]) -> None:
        with ExitStack() as stack:
            files = [stack.enter_context(writing_frames(path)) for path in self._stages]
            for batch in batches_of(lost):
                parts: list[list[StoredKey]] = [[] for _ in files]
                for row in batch:
                    parts[STAGES[row.type]].append(row)
                for append, part in zip(files, parts, strict=True):
                    if part:
                        append(part)

    def _steps(self, batch: list[StoredKey]) -> Iterator[list[StoredKey]]:
        preview, queues = self.preview, self._queues
        if queues.colliding:
            collisions = [*map(queues.collision_of, batch)]
            preview.colliding.update(filter(None, collisions))
            batch = [row for row, collision in zip(batch, collisions, strict=True) if not collision]
        if not batch or not (chosen := self._choose(batch)):
            return
        preview.databases.add(chosen[0].db)
        preview.types.add(chosen[0].type)
        if chosen[0].type == LIST:
            preview.queued += sum(len(effect) - 2 for row in chosen for effect in row.effects)
        divided = (steps_of(row) if row.merges and row.type != STREAM else [row] for row in chosen)
        for steps in batches_of(chain.from_iterable(divided)) if any(row.merges for row in chosen) else [chosen]:
            preview.steps += len(steps)
            yield steps

    def _choose(self, batch: list[StoredKey]) -> list[StoredKey]:
        preview, db, now_ms = self.preview, batch[0].db, self._server.now_ms()
        types = live_types(self._server, db, [row.name for row in batch])
        # A key that has only lost elements may have a later expiry time by now.
        batch = [row._replace(expires_ms=0) if row.merges and row.name in types else row for row in batch]
        if expired := {row.name for row in batch if 0 < ends_ms(row) <= now_ms}:
            preview.expired.add(db, sorted(expired))
            batch = [row for row in batch if row.name not in expired]
        if preview.mergeable and (held := {row.name for row in batch if self._missing_data.is_needed_by(row)}):
            preview.held_back.add(db, sorted(held))
            batch = [row for row in batch if row.name not in held]
        missing = [row for row in batch if row.name not in types]
        preview.missing.add(db, [row.name for row in missing])
        if self._merge:  # A queue with idle workers is missing most of the time, and may exist when it is written.
            missing = [
                row._replace(merges=row.merges or (row.type != STREAM and self._can_merge(row))) for row in missing
            ]
        existing = [row for row in batch if row.name in types]
        return [*missing, *self._choose_existing(existing, types)] if existing else missing

    def _can_merge(self, row: StoredKey) -> bool:
        """Safety: A list as it was at some time also has the jobs that have run since, or are still in it."""
        return row.type != STRING and (row.type != LIST or self._undo.point.undone is not None)

    def _choose_existing(self, rows: list[StoredKey], types: dict[bytes, bytes]) -> Iterator[StoredKey]:
        preview, server, replaces = self.preview, self._server, self._undo.replaces
        for key, old, live in () if replaces else lowered_integers(server, rows):
            preview.lowered += 1
            preview.integers = [*preview.integers, ((rows[0].db, key), old, live)][:CHANGES_SHOWN]
        reasons = differing(server, rows) if replaces or self._merge else None
        for row in rows:
            is_mergeable = types[row.name] == row.type and self._can_merge(row)
            is_equal = reasons is not None and row.name not in reasons
            # The new elements of a list may equal the old ones.
            if is_mergeable and (row.merges or (self._merge and (row.type == LIST or not is_equal))):
                preview.merged.add(row.db, [row.name])
                yield row._replace(merges=True)
            elif is_equal:
                preview.equal += 1
            elif self._merge and types[row.name] == row.type == LIST:
                preview.unmerged_lists.add(row.db, [row.name])
            else:
                if reasons and len(preview.changes) < CHANGES_SHOWN:
                    preview.changes.append(change_of(server, row, reasons[row.name]))
                (preview.replaced if replaces else preview.existing).add(row.db, [row.name])
                if replaces:
                    yield row._replace(merges=False)
                elif is_mergeable:
                    preview.mergeable += 1
                    if self._undo.point.undone:
                        self._missing_data.add(row, is_refused=False)
