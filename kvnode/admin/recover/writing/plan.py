"""Chooses what a recovery will write, and saves it as a plan: batches of steps, each of which is a StoredKey.

A key that is left alone during the preview is left out of the plan. If a client deletes it later, it stays deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from kvclient.migration.pieces import LIST, STREAM, STRING
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.frames import writing_frames
from kvnode.admin.recover.lost.job_data import MissingData
from kvnode.admin.recover.lost.undo import Undo
from kvnode.admin.recover.values import StoredKey, batches_of, ends_ms
from kvnode.admin.recover.writing.conflicts import Conflicts
from kvnode.admin.recover.writing.differences import Change, change_of, differing, live_types, lowered_integers
from kvnode.admin.recover.writing.merging import steps_of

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
    deleted: Tally = field(default_factory=Tally)
    deleted_queues: list[Name] = field(default_factory=list)
    unqueued: dict[Name, Name] = field(default_factory=dict)
    paused: Tally = field(default_factory=Tally)
    for_branch: Tally = field(default_factory=Tally)
    in_other_branch: Tally = field(default_factory=Tally)
    conflicts: Conflicts = field(default_factory=Conflicts)
    stops: bool = False
    """The operator has yet to decide about some of those."""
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
    """The number of steps at the start of the plan that write counters, which clients must not have restarted."""
    steps: int = 0

    @property
    def keys(self) -> int:
        return self.missing.count + self.merged.count + self.replaced.count


class Planner:
    """Makes one plan, and completes its preview. Its methods raise the errors of Server."""

    def __init__(self, server: Server, undo: Undo, preview: Preview, *, merge: bool) -> None:
        self._server, self._undo, self.preview, self._merge = server, undo, preview, merge
        self._missing_data = MissingData()

    def write(self, path: Path, counters: Iterable[list[StoredKey]], others: Iterable[list[StoredKey]]) -> None:
        with writing_frames(path) as append:
            for batch in counters:
                for steps in self._steps(batch, is_counter=True):
                    append(steps)
            self.preview.counters = self.preview.steps
            for batch in others:
                for steps in self._steps(batch, is_counter=False):
                    append(steps)

    def _steps(self, batch: list[StoredKey], *, is_counter: bool) -> Iterator[list[StoredKey]]:
        preview = self.preview
        if not (chosen := self._choose(batch, is_counter=is_counter)):
            return
        preview.databases.add(chosen[0].db)
        preview.types.add(chosen[0].type)
        if chosen[0].type == LIST:
            preview.queued += sum(len(effect) - 2 for row in chosen for effect in row.effects)
        divided = (steps_of(row) if row.merges and row.type != STREAM else [row] for row in chosen)
        for steps in batches_of(chain.from_iterable(divided)) if any(row.merges for row in chosen) else [chosen]:
            preview.steps += len(steps)
            yield steps

    def _choose(self, batch: list[StoredKey], *, is_counter: bool) -> list[StoredKey]:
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
        # A queue with idle workers is missing most of the time, and may exist when it is written.
        if self._merge and not is_counter:
            missing = [
                row._replace(merges=row.merges or (row.type != STREAM and self._can_merge(row))) for row in missing
            ]
        existing = [row for row in batch if row.name in types]
        return [*missing, *self._choose_existing(existing, types)] if existing else missing

    def _can_merge(self, row: StoredKey) -> bool:
        """Return whether old elements can be added to the live key.

        Safety: A list as it was at some time also has the jobs that have run since, or are still in it."""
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
