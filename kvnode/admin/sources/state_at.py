"""Rebuilds the state at a seq from the preceding checkpoint and the log after it. It reads no other part of the log."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from kvnode.admin.reporter import Progress
from kvnode.log.backup_format import Backup
from kvnode.log.checkpoint import StoredState, checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.viewing.listing import Listing
from kvnode.log.viewing.reader import Found, Reader
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.effects import Entry


def state_at(log: Listing, seq: int, place: Path, progress: Progress) -> tuple[int, Iterator[Entry]]:
    """Return the cluster time at `seq` and a minimal sequence of entries that recreates the state there.

    Changes that do not fit in memory go to temporary files next to `place`.
    """
    if log.backup:
        return _state_in_backup(log, log.backup, seq, place, progress)
    seqs = [each for each in checkpoint_seqs(REAL, log.path) if each <= seq]
    reason = ""
    for from_seq in [*reversed(seqs), 0]:
        try:
            time_ms, folding = _read_log(log, from_seq, seq, place, progress)
            path = checkpoint_path(log.path, from_seq)
            if from_seq:
                found = read_checkpoint(REAL, path)  # Verify the checkpoint before printing any of it.
                time_ms = time_ms or found.time_ms
            before = StoredState(REAL, path) if from_seq else None
            return time_ms, folding.entries(before, lambda _: None)
        except BadRecord as bad:
            reason = reason or bad.reason
    raise LogError(f"Cannot rebuild the state at seq {seq} from {log.path}: {reason}.")


def _state_in_backup(
    log: Listing, backup: Backup, seq: int, place: Path, progress: Progress
) -> tuple[int, Iterator[Entry]]:
    first_seq, problem = backup.state.end.seq, f"{log.path} does not have the state at seq {seq}"
    if seq < first_seq:
        raise LogError(f"{problem}: its earliest state is at seq {first_seq}.")
    try:
        time_ms, folding = _read_log(log, first_seq, seq, place, progress)
    except BadRecord as bad:
        raise LogError(f"{problem}: {bad.reason}.") from None
    before = StoredState(REAL, backup.state.path, backup.start)
    return time_ms or backup.state.time_ms, folding.entries(before, lambda _: None)


def _read_log(log: Listing, from_seq: int, to_seq: int, place: Path, progress: Progress) -> tuple[int, Folding]:
    """Return the cluster time of the last entry in (from_seq, to_seq], or 0, and the changes that the range makes.

    Raises BadRecord if any of the entries is missing.
    """
    folding, last_seq, time_ms = Folding(REAL, place), from_seq, 0
    if to_seq == from_seq:
        return time_ms, folding
    if log.segments[0].first_seq > from_seq + 1:
        first_seq = log.segments[0].first_seq
        raise BadRecord(f"the log begins with seq {first_seq}, and no checkpoint covers the earlier entries")
    for item in Reader(log, from_seq + 1, to_seq).read(progress.add):
        if not isinstance(item, Found):
            raise BadRecord(str(item))
        record = item.record
        entries = record.entries[max(0, from_seq + 1 - record.first_seq) : to_seq + 1 - record.first_seq]
        folding.add(entries, record.size)
        last_seq, time_ms = record.last_seq, record.time_ms
    if last_seq < to_seq:
        raise BadRecord(f"the log ends at seq {last_seq}")
    return time_ms, folding
