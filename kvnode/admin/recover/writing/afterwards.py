"""Finds what clients did between the preview of an undo and its writes, which the plan could not take into account."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from kvnode.admin.recover.finding.point import Later, RecoveryPoint
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.folder import Job, Left
from kvnode.admin.recover.lost.counters import logged_restarts
from kvnode.admin.recover.lost.dropped import in_no_queue
from kvnode.admin.recover.lost.scanning import entries_after
from kvnode.admin.recover.lost.undo import QUEUES
from kvnode.admin.recover.markers import is_marker, run_of
from kvnode.admin.recover.values import StoredKey
from kvnode.admin.recover.writing.choice import Choice
from kvnode.admin.recover.writing.stages import read_batches
from kvnode.store.verbs import added_by, key_of, keys_of, removed_names


def check_afterwards(job: Job, plan: Path, point: RecoveryPoint, choice: Choice, later: Later, work: Path) -> None:
    """Note in `job` what needs the operator. `later` must reach beyond its last write."""

    def planned(*types: bytes) -> Iterator[StoredKey]:
        return (row for batch in read_batches(plan) for row in batch if not types or row.type in types)

    if revived := dict(_revived(job, later)):
        # The deletion of a queue concerned only its new jobs.
        rows = (row for row in planned() if row[:2] in revived and not (revived[row[:2]] and row.type in QUEUES))
        job.leave(Left.REVIVED, (row[:2] for row in rows))
    if job.checks_queues:
        job.leave_unqueued(in_no_queue(point, lambda _: False, planned, later, work / "queues", job.read_seq))
    restarts = () if choice.accepts_all else logged_restarts(point, later, job.read_seq)
    if names := {each.name for each in restarts if not choice.accepts(each.name)}:
        job.leave(Left.RESTARTED, names.intersection(row[:2] for row in planned()))


def _revived(job: Job, later: Later) -> Iterator[tuple[Name, bool]]:
    """Yield the keys in which the job has written what a client had just removed, and whether that was the key."""
    removed: set[int] = set()
    for _, _, effects in entries_after(job.read_seq, later()):
        runs = [run_of(key_of(effect)) for db, effect in effects if is_marker((db, effect))]
        for db, effect in effects:
            if not keys_of(effect):
                continue
            name = db, keys_of(effect)[-1]
            if not runs:
                removed.update(hash((name, each)) for each in removed_names(effect))
                removed.update([hash(name)] * (effect[0] == "DEL"))
            elif job.run in runs and removed:
                has_element = any(hash((name, each)) in removed for each in added_by(effect))
                if has_element or hash(name) in removed:
                    yield name, not has_element
