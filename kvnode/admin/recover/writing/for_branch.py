"""Saves the keys that cannot return to the cluster as a backup, which a branch can serve to a worker."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

from kvnode import versions
from kvnode.admin.recover.finding.point import undone_by
from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.values import StoredKey
from kvnode.log.checkpoint import write_state
from kvnode.log.files import REAL, replacing
from kvnode.log.mark import RecordEnd
from kvnode.store.effects import Entry, wrap


def save_for_branch(path: Path, job: Job, rows: Iterable[StoredKey]) -> None:
    """`rows` must be in order. Safety: With the whole past state, workers would repeat the jobs of other queues."""
    end = RecordEnd(undone_by(job.option).first_seq, 1)
    with replacing(REAL, path) as fd:
        write_state(REAL, path, fd, job.cluster_id, end, job.time_ms, _entries(rows))


def _entries(rows: Iterable[StoredKey]) -> Iterator[Entry]:
    yield "VERSION", versions.SUPPORTED
    for row in rows:
        yield from (wrap(row.db, effect) for effect in row.effects)
        if row.expires_ms:
            yield wrap(row.db, ("EXPIREAT", row.name, row.expires_ms))
