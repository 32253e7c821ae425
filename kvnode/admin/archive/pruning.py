"""Merges small runs, and deletes old history. Only the objects in a catalog are ever deleted.

Safety: An object is deleted only after its replacement has been read back. That is a later checkpoint, or one run that
contains all of its records. Two archivers can therefore never delete each other's replacements and leave neither.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator

from kvnode.admin.archive import catalog
from kvnode.admin.archive.catalog import Base, Catalog, Run
from kvnode.admin.archive.contents import Batch
from kvnode.admin.archive.folder import Folder
from kvnode.admin.errors import Failure
from kvnode.log.record import BadRecord

MERGE_MS = 3_600_000
"""The runs of each such period are merged once it has ended."""


def prune(folder: Folder, keep_ms: int, now_ms: int) -> None:
    """Delete what is not needed to restore the last `keep_ms`. Raises Failure."""
    found = folder.catalog()
    if (base := _oldest_needed(found, keep_ms, now_ms)) is None:
        return
    parts = [name for each in sorted(found.parts) if each.seq < base.seq for name in found.parts[each]]
    log = [run.name for run in found.runs if run.last_seq <= base.seq]
    if parts or log:
        deque(folder.read_base(base)[1], maxlen=0)
        folder.delete(parts)  # In the other order, a reader would take the deleted log for a missing range.
        folder.delete(log)
        folder.delete([marker.name for marker in found.skip_markers if marker.last_seq <= base.seq])


def _oldest_needed(found: Catalog, keep_ms: int, now_ms: int) -> Base | None:
    # Safety: The earlier of two clocks decides, so a wrong clock here or in the cluster deletes nothing early.
    spans = found.spans()
    since_ms = min(now_ms, spans[-1].last_ms if spans else 0) - keep_ms
    # The cluster time may have been set back, so an old checkpoint can follow a recent record.
    recent = (run for run in found.log if run.latest_ms > since_ms and run.earliest_ms <= now_ms)
    limit = next((run.last_seq for run in recent), found.last_seq + 1)
    return max((base for base in found.bases if base.time_ms <= since_ms and base.seq < limit), default=None)


def merge(folder: Folder, now_ms: int) -> None:
    """Replace the small runs of each past hour by large ones. Raises Failure."""
    found = folder.catalog()
    _delete_contained(folder, found)
    for runs in _groups(found, now_ms):
        if len(runs) > 1:
            merged = _join(folder, runs)
            folder.read_run(merged)
            folder.delete([run.name for run in runs])


def _join(folder: Folder, runs: list[Run]) -> Run:
    joined = Batch()
    for run, batch in folder.read_runs(runs):
        try:
            joined.add(batch.data())
        except BadRecord as bad:
            raise Failure(f"{folder.location}/{run.name} does not continue the log: {bad.reason}") from None
    folder.create(joined.run().name, joined.data())
    return joined.run()


def _groups(found: Catalog, now_ms: int) -> Iterator[list[Run]]:
    group: list[Run] = []
    size = 0
    for run in found.log:
        hour = run.latest_ms // MERGE_MS
        if hour == now_ms // MERGE_MS or run.size >= catalog.OBJECT_BYTES // 8:
            continue
        if group and (
            run.first_seq > group[-1].last_seq + 1
            or hour != group[-1].latest_ms // MERGE_MS
            or size + run.size > catalog.OBJECT_BYTES
        ):
            yield group
            group, size = [], 0
        group.append(run)
        size += run.size
    yield group


def _delete_contained(folder: Folder, found: Catalog) -> None:
    """Delete the runs that an interrupted merge or a second archiver has left."""
    contained: dict[Run, list[str]] = {}
    for run in found.runs:
        if position := bisect_right(found.log, run.first_seq, key=lambda each: each.first_seq):
            outer = found.log[position - 1]
            if run.last_seq <= outer.last_seq and (run.first_seq, run.last_seq) != (outer.first_seq, outer.last_seq):
                contained.setdefault(outer, []).append(run.name)
    for outer, _ in folder.read_runs(contained):
        folder.delete(contained[outer])
