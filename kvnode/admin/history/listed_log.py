"""Reads one state for `inspect-log`, which must also work on a log that is corrupt elsewhere.

Unlike a place, this verifies nothing in advance. It reads only the preceding checkpoint and the log after it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

from kvnode.admin.history.history import History
from kvnode.admin.history.narrow import ALL_KEYS, Keys
from kvnode.admin.reporter import Progress
from kvnode.log.checkpoint import StoredState, checkpoint_path, checkpoint_seqs, log_time, read_checkpoint
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record
from kvnode.log.viewing.listing import Listing
from kvnode.log.viewing.reader import Found, Reader
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry


def entries_at(
    log: Listing, seq: int, place: Path, progress: Progress, key: bytes | None = None
) -> tuple[int, Iterator[Entry]]:
    """Return the cluster time at `seq` and a minimal sequence of entries that recreates the state there.

    With a `key`, the entries of other keys are missing or wrong. Temporary files are left next to `place`.
    """
    keys = ALL_KEYS if key is None else Keys(names=[(db, key) for db in range(DATABASES)])
    if log.backup:
        first_seq, problem = log.backup.state.end.seq, f"{log.path} does not have the state at seq {seq}"
        if seq < first_seq:
            raise LogError(f"{problem}: its earliest state is at seq {first_seq}.")
        before = StoredState(REAL, log.backup.state.path, log.backup.start)
        try:
            state = _history(log, before, first_seq, seq, progress).state_at(seq, keys, place=place)
        except BadRecord as bad:
            raise LogError(f"{problem}: {bad.reason}.") from None
        return state.time_ms or log.backup.state.time_ms, state.entries()
    seqs = [each for each in checkpoint_seqs(REAL, log.path) if each <= seq]
    reason = ""
    for from_seq in [*reversed(seqs), 0]:
        path = checkpoint_path(log.path, from_seq)
        history = _history(log, StoredState(REAL, path) if from_seq else None, from_seq, seq, progress)
        try:
            state = history.state_at(seq, keys, place=place)
            if not from_seq:
                return state.time_ms, state.entries()
            if state.base is history.state:  # Verify it before printing any of it, unless narrowing has done so.
                read_checkpoint(REAL, path)
            return state.time_ms or log_time(REAL, path), state.entries()
        except BadRecord as bad:
            reason = reason or bad.reason
    raise LogError(f"Cannot rebuild the state at seq {seq} from {log.path}: {reason}.")


def _history(log: Listing, state: StoredState | None, from_seq: int, to_seq: int, progress: Progress) -> History:
    """Describe the log between two seqs.

    Nothing is read yet, so the history's ends have only their seqs, and no times."""
    ends = RecordEnd(from_seq), 0, RecordEnd(to_seq), 0
    records = partial(_records, log, from_seq, to_seq, progress)
    return History(log.path, log.whose[0], *ends, log.size, has_log=True, state=state, records=records)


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
