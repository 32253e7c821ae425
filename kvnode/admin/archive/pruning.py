"""Merges small runs, and deletes old history. Only the objects in a catalog are ever deleted.

Safety: An object is deleted only after its replacement has been read back. That is a later checkpoint, or one run that
contains all of its records. Two archivers can therefore never delete each other's replacements and leave neither.
Nothing is deleted from a folder with several histories.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.errors import Failure
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.contents import Batch
from kvnode.admin.history.archive.histories import Histories
from kvnode.admin.history.archive.names import Base, Run
from kvnode.log.record import BadRecord

MERGE_MS = 3_600_000
"""The runs of each such period are merged once it has ended."""
GAP_KEEP_MS = 86_400_000
"""The history before a gap is kept at least this long."""


def prune(folder: WritableFolder, newest: Catalog, keep_ms: int, now_ms: int) -> bool:
    """Delete the oldest objects that the last `keep_ms` do not need. Return whether there were any. Raises Failure."""
    if not newest.bases:
        return False
    runs = newest.runs_of_newest_state()
    # Safety: The earlier of two clocks decides, so a wrong clock here or in the cluster deletes nothing early.
    since_ms = min(now_ms, runs[-1].latest_ms if runs else newest.bases[-1].time_ms) - keep_ms
    found = folder.oldest(since_ms)
    if (base := _oldest_needed(found, since_ms, now_ms)) is None:
        return False
    parts = [
        each.name_of(number) for each in sorted(found.parts) if each.seq < base.seq for number in found.parts[each]
    ]
    log = found.runs.select(index for index, (_, last_seq) in enumerate(found.runs.seqs()) if last_seq <= base.seq)
    if not (parts or log) or Histories(folder, found).are_several():
        return False
    deque(folder.read_base(base)[1], maxlen=0)
    folder.delete(parts)  # In the other order, a reader would take the deleted log for a missing range.
    folder.delete(run.name for run in log)
    folder.delete(marker.name for marker in found.skip_markers if marker.last_seq <= base.seq)
    return True


def _oldest_needed(found: Catalog, since_ms: int, now_ms: int) -> Base | None:
    # The cluster time may have been set back, so an old checkpoint can follow a recent record.
    recent = (run for run in found.log if run.latest_ms > since_ms and run.earliest_ms <= now_ms)
    limit = next((run.last_seq for run in recent), found.last_seq + 1)
    old = [base for base in found.bases if base.time_ms <= since_ms and base.seq < limit]
    # Safety: A clone may have skipped a gap, so production gets time to object before its history is deleted. The gap's
    # own checkpoint may be much older than the skip, so it does not show how much time has passed.
    if gaps := sorted(gap.last_seq for gap in found.skip_markers if found.first_seq <= gap.last_seq <= found.last_seq):
        settled_ms = now_ms - GAP_KEEP_MS
        old = [base for base in old if base.seq < gaps[0] or (base.seq != gaps[-1] and base.time_ms <= settled_ms)]
    return max(old, default=None)


def merge(folder: WritableFolder, found: Catalog, now_ms: int) -> None:
    """Replace the small runs of each past hour in a catalog by large ones. Raises Failure."""
    if Histories(folder, found).are_several():
        return
    _delete_contained(folder, found)
    for runs in _groups(found, now_ms):
        if len(runs) > 1:
            merged = _join(folder, runs)
            folder.read_run(merged)
            folder.delete([run.name for run in runs])


def _join(folder: WritableFolder, runs: list[Run]) -> Run:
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


def _delete_contained(folder: WritableFolder, found: Catalog) -> None:
    """Delete the runs that an interrupted merge or a second archiver has left."""
    contained: dict[Run, list[Run]] = {}
    for run in found.runs:
        if position := found.log.count_starting_by(run.first_seq):
            outer = found.log[position - 1]
            if run.last_seq <= outer.last_seq and (run.first_seq, run.last_seq) != (outer.first_seq, outer.last_seq):
                contained.setdefault(outer, []).append(run)
    for outer, batch in folder.read_runs(contained):
        shared = {run.end for run in contained[outer]}.intersection(batch.checksums())
        folder.delete(run.name for run in contained[outer] if run.end in shared)
