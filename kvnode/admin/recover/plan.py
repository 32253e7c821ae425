"""Chooses the keys that a recovery will write, and saves them in the format of a backup.

A key that exists during the preview is left out for good. If a client deletes or consumes it later, it stays deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from kvclient.migration.reading.server_source import for_each
from kvclient.migration.servers.server import Server
from kvnode.admin.backup.build import State
from kvnode.admin.errors import Refusal
from kvnode.admin.recover.deletions import Name, Scope
from kvnode.admin.recover.history import Point
from kvnode.admin.recover.undo import undoing
from kvnode.admin.recover.values import StoredKey, batches_in, ends_ms
from kvnode.admin.reporter import Reporter
from kvnode.log.checkpoint import key_entries, write_state
from kvnode.log.files import REAL, replacing
from kvnode.store.effects import Entry, wrap

EXAMPLES = 5


@dataclass(slots=True)
class Tally:
    """A number of keys, with the first few as examples."""

    count: int = 0
    examples: list[Name] = field(default_factory=list)

    def add(self, db: int, keys: list[bytes]) -> None:
        self.count += len(keys)
        self.examples += [(db, key) for key in keys[: EXAMPLES - len(self.examples)]]


@dataclass(slots=True)
class Preview:
    """What a recovery would do, which the operator confirms.

    `time_ms` is the time of the point, and `databases` are those that get keys."""

    time_ms: int
    missing: Tally = field(default_factory=Tally)
    existing: Tally = field(default_factory=Tally)
    expired: Tally = field(default_factory=Tally)
    databases: set[int] = field(default_factory=set)


def write_plan(path: Path, point: Point, scope: Scope, server: Server, reporter: Reporter, *, replace: bool) -> Preview:
    """Temporary files are left next to `path`. Raises Refusal, and the errors of State and Server."""
    with undoing(point.source, point.undone) as undo:
        with reporter.progress("replaying", point.source.size) as progress:
            state = State(REAL, undo.source if point.undone else point.source, path, point.seq, progress.add)
            if point.undone and undo.is_empty:
                raise Refusal(f"{point.option}: no key was deleted there. To undo another change, use --until-seq")
            batches = batches_in(key_entries(state.entries()))
            keys = (undo.deleted_among(batch) if point.undone else batch for batch in batches)
            preview = Preview(state.time_ms)
            with replacing(REAL, path) as fd:
                chosen = _choose(keys, scope, server, preview, replace)
                write_state(
                    REAL, path, fd, point.source.cluster_id, state.end, state.time_ms, chain.from_iterable(chosen)
                )
        return preview


def _choose(
    batches: Iterable[list[StoredKey]], scope: Scope, server: Server, preview: Preview, replace: bool
) -> Iterator[list[Entry]]:
    for batch in filter(None, batches):
        db, now_ms = batch[0].db, server.now_ms()
        expired = {row.name for row in batch if 0 < ends_ms(row) <= now_ms}
        keys = scope.among(db, [row.name for row in batch if row.name not in expired])
        existing = _existing(server, db, keys) if keys else set()
        missing = [key for key in keys if key not in existing]
        preview.expired.add(db, scope.among(db, sorted(expired)))
        preview.existing.add(db, sorted(existing))
        preview.missing.add(db, missing)
        chosen, entries = set(keys if replace else missing), []
        for _, key, expires_ms, effects in batch:
            if key in chosen:
                entries += effects
                if expires_ms:
                    entries.append(("EXPIREAT", key, expires_ms))
        if entries:
            preview.databases.add(db)
            yield [wrap(db, effect) for effect in entries] if db else entries


def _existing(server: Server, db: int, keys: list[bytes]) -> set[bytes]:
    count = server.ask(db, b"EXISTS", *keys)
    server.check([count])
    if count in (0, len(keys)):
        return set(keys[:count])
    replies = server.each(db, for_each(keys, b"EXISTS"))
    server.check(replies)
    return {key for key, exists in zip(keys, replies, strict=True) if exists}
