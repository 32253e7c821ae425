"""Rebuilds the state at a seq from the preceding checkpoint and the log after it. It reads no other part of the log."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

from kvnode.admin.history.narrow import narrowed
from kvnode.admin.history.source import LogSource
from kvnode.admin.reporter import Progress
from kvnode.log.checkpoint import StoredState, checkpoint_path, checkpoint_seqs, log_time, read_checkpoint
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record
from kvnode.log.viewing.listing import Listing
from kvnode.log.viewing.reader import Found, Reader
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry


def state_at(
    log: Listing, seq: int, place: Path, progress: Progress, key: bytes | None = None
) -> tuple[int, Iterator[Entry]]:
    """Return the cluster time at `seq` and a minimal sequence of entries that recreates the state there.

    With a `key`, the entries of other keys are missing or wrong. Temporary files are left next to `place`.
    """
    if log.backup:
        first_seq, problem = log.backup.state.end.seq, f"{log.path} does not have the state at seq {seq}"
        if seq < first_seq:
            raise LogError(f"{problem}: its earliest state is at seq {first_seq}.")
        before = StoredState(REAL, log.backup.state.path, log.backup.start)
        try:
            time_ms, folding, state = _replay(_source(log, before, first_seq, seq, progress), place, key)
        except BadRecord as bad:
            raise LogError(f"{problem}: {bad.reason}.") from None
        return time_ms or log.backup.state.time_ms, folding.entries(state, lambda _: None)
    seqs = [each for each in checkpoint_seqs(REAL, log.path) if each <= seq]
    reason = ""
    for from_seq in [*reversed(seqs), 0]:
        path = checkpoint_path(log.path, from_seq)
        source = _source(log, StoredState(REAL, path) if from_seq else None, from_seq, seq, progress)
        try:
            time_ms, folding, state = _replay(source, place, key)
            if from_seq:
                if state is source.state:  # Verify it before printing any of it, unless narrowing has done so.
                    read_checkpoint(REAL, path)
                time_ms = time_ms or log_time(REAL, path)
            return time_ms, folding.entries(state, lambda _: None)
        except BadRecord as bad:
            reason = reason or bad.reason
    raise LogError(f"Cannot rebuild the state at seq {seq} from {log.path}: {reason}.")


def _source(log: Listing, state: StoredState | None, from_seq: int, to_seq: int, progress: Progress) -> LogSource:
    """Nothing is read yet, so the source's ends have only their seqs, and no times."""
    ends = RecordEnd(from_seq), 0, RecordEnd(to_seq), 0
    records = partial(_records, log, from_seq, to_seq, progress)
    return LogSource(log.path, log.whose[0], *ends, log.size, has_log=True, state=state, records=records)


def _replay(source: LogSource, place: Path, key: bytes | None) -> tuple[int, Folding, StoredState | None]:
    """Return the cluster time of the last entry or 0, the changes in the log, and the state to which they apply."""
    from_seq, to_seq = source.begin.seq, source.end.seq
    if key is not None:
        source = narrowed(source, place, names=[(db, key) for db in range(DATABASES)])
    folding, time_ms = Folding(REAL, place), 0
    for record in source.records():
        entries = record.entries[max(0, from_seq + 1 - record.first_seq) : to_seq + 1 - record.first_seq]
        folding.add(entries, record.size)
        time_ms = record.time_ms
    return time_ms, folding, source.state


def _records(log: Listing, from_seq: int, to_seq: int, progress: Progress) -> Iterator[Record]:
    """Yield the records of the entries in (from_seq, to_seq]. Raises BadRecord if any of those is missing."""
    if to_seq == from_seq:
        return
    if log.segments[0].first_seq > from_seq + 1:
        first_seq = log.segments[0].first_seq
        raise BadRecord(f"the log begins with seq {first_seq}, and no checkpoint covers the earlier entries")
    last_seq = from_seq
    for item in Reader(log, from_seq + 1, to_seq).read(progress.add):
        if not isinstance(item, Found):
            raise BadRecord(str(item))
        yield item.record
        last_seq = item.record.last_seq
    if last_seq < to_seq:
        raise BadRecord(f"the log ends at seq {last_seq}")
