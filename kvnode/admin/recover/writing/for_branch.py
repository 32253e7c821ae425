"""Saves the keys that cannot return to the cluster as a backup, which a branch can serve to a worker."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from kvnode import versions
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.recover.finding.point import undone_by
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.lost.bullmq import queue_among
from kvnode.admin.recover.values import StoredKey
from kvnode.log.checkpoint import key_entries, place_of, write_state
from kvnode.log.files import REAL, replacing
from kvnode.log.mark import RecordEnd
from kvnode.store.effects import Entry, wrap
from kvnode.store.glob import matcher


class ForBranch:
    """Selects the keys that go to a branch: those that match `patterns`, and those of BullMQ's `queues`."""

    def __init__(self, patterns: Sequence[bytes], queues: set[Name]) -> None:
        self.patterns, self.queues = sorted(set(patterns)), queues
        self._matchers = [*map(matcher, self.patterns)]

    def __bool__(self) -> bool:
        return bool(self.patterns or self.queues)

    def has(self, db: int, key: bytes) -> bool:
        return any(matches(key) for matches in self._matchers) or bool(queue_among(self.queues, db, key))

    @property
    def names(self) -> list[object]:
        """What tells this branch from the others of the same mistake."""
        return [*sorted(self.queues), *self.patterns]


def keys_in_branches(files: Iterable[Path], option: str) -> set[int]:
    """Return the hashes of the names in those files that were saved for the mistake that `option` undoes."""
    found: set[int] = set()
    for source in (read_backup(REAL, file) for file in files):
        if source.state and source.end.seq == undone_by(option).first_seq:
            for block in source.state.blocks():
                found.update(hash(place_of(entry)) for entry in key_entries(block))
    return found


def save_for_branch(path: Path, job: Job, rows: Iterable[StoredKey]) -> None:
    """Write `rows`, which must be in order.

    Safety: With the whole past state, workers would repeat the jobs of other queues."""
    end = RecordEnd(undone_by(job.option).first_seq, 1)
    with replacing(REAL, path) as fd:
        write_state(REAL, path, fd, job.cluster_id, end, job.time_ms, _entries(rows))


def _entries(rows: Iterable[StoredKey]) -> Iterator[Entry]:
    yield "VERSION", versions.SUPPORTED
    for row in rows:
        yield from (wrap(row.db, effect) for effect in row.effects)
        if row.expires_ms:
            yield wrap(row.db, ("EXPIREAT", row.name, row.expires_ms))
