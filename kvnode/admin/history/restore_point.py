"""Point-in-time recovery: turns `--until-time` into a seq, and finds the first entry that a restore leaves out."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.history import History
from kvnode.admin.reporter import Reporter
from kvnode.log.checkpoint import RECEIVED, WHOLE, checkpoint_path, checkpoint_seqs, log_time
from kvnode.log.directory import segment_paths
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord, Record
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Reader

Timestamp = tuple[int, int, int]
"""The first seq, last seq and time in milliseconds of a record. A checkpoint counts as a record of its last entry."""


def seq_at(path: Path, time_ms: int, until_seq: int, reporter: Reporter) -> int:
    """Return the last seq, up to `until_seq`, that a backup or data directory recorded at or before `time_ms`."""
    if not (seq := _last_before(_timestamps(path, reporter), str(path), time_ms, until_seq)):
        raise NoStateError(f"{path} has nothing from {moment(time_ms)} or earlier: {_describe_start(path, reporter)}.")
    return seq


def seq_in_archive(archive: ArchiveReader, time_ms: int, until_seq: int) -> int:
    seq = _last_before(archive.timestamps(time_ms), archive.location, time_ms, until_seq)
    if seq < until_seq:
        archive.require_time(time_ms, seq)
    return seq


def _last_before(stamps: Iterator[Timestamp], path: str, time_ms: int, until_seq: int) -> int:
    """Return 0 if no entry is old enough.

    Safety: timestamps decrease when the cluster time is corrected. All retained timestamps are therefore read, also
    those before the newest checkpoint, and a time that they cross more than once is refused.
    """
    candidates: list[tuple[int, int]] = []
    crossings = 0
    was_before = None
    for _, last_seq, stamp_ms in takewhile(lambda stamp: stamp[0] <= until_seq, stamps):
        is_before = stamp_ms <= time_ms
        if was_before is not None and is_before != was_before:
            crossings += 1
        if is_before:
            if was_before:
                candidates.pop()
            candidates.append((min(last_seq, until_seq), stamp_ms))
        was_before = is_before
    wanted = moment(time_ms)
    if crossings > 1:
        choices = "".join(f"\n  --until-seq {seq}  (written at {moment(ms)})" for seq, ms in candidates)
        raise Refusal(
            f"--until-time {wanted} is ambiguous: the cluster time was set back, and the timestamps in {path} cross "
            f"it {crossings} times. Use one of these instead:{choices}"
        )
    return candidates[0][0] if candidates else 0


def _describe_start(path: Path, reporter: Reporter) -> str:
    for seq, _, time_ms in _timestamps(path, reporter):
        backup = list_log(path).backup if path.is_file() else None
        hint = "; `kvnode backup --with-log` includes the retained log" if backup and not backup.has_log else ""
        return f"it starts with seq {seq} at {moment(time_ms)}{hint}"
    return "it has no readable entry"


def _timestamps(path: Path, reporter: Reporter) -> Iterator[Timestamp]:
    """Yield the timestamps of all readable checkpoints and records, ordered by seq."""
    checkpoints = []
    if path.is_dir():
        for suffix in (WHOLE, RECEIVED):
            for seq in checkpoint_seqs(REAL, path, suffix):
                with suppress(BadRecord, FileNotFoundError):  # The restore skips such a checkpoint too.
                    checkpoints.append((seq, seq, log_time(REAL, checkpoint_path(path, seq, suffix))))
        checkpoints.sort()
        if not segment_paths(REAL, path):
            yield from checkpoints
            return
    log = list_log(path)
    if log.backup and (seq := log.backup.state.end.seq):
        checkpoints.append((seq, seq, log.backup.state.time_ms))
    with reporter.progress(f"searching {path}", log.size) as progress:
        records = (item.record for item in Reader(log).read(progress.add) if isinstance(item, Found))
        yield from heapq.merge(checkpoints, ((each.first_seq, each.last_seq, each.time_ms) for each in records))


def record_after(source: History, seq: int) -> Record | None:
    """Return the record that contains the entry after `seq`, or None if the source has no such entry."""
    if not source.begin.seq <= seq < source.end.seq:
        return None
    return next(source.records_after(seq), None)
