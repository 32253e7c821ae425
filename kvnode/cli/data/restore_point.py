"""Point-in-time recovery: turn `--until-time` into a seq, and report what a restore leaves out."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from kvclient.cli.terminal import echo
from kvnode.admin.backup.data_dir import NoStateError
from kvnode.admin.backup.source import Source
from kvnode.cli.common import Refusal
from kvnode.cli.inspect_log import entries
from kvnode.cli.progress import Bar
from kvnode.log.checkpoint import RECEIVED, WHOLE, checkpoint_path, checkpoint_seqs, log_time
from kvnode.log.directory import segment_paths
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Reader

ENTRY_WIDTH = 160

Timestamp = tuple[int, int, int]
"""The first seq, last seq and time in milliseconds of a record. A checkpoint counts as a record of its last entry."""


def seq_at(path: Path, time_ms: int, until_seq: int) -> int:
    """Return the last seq, up to `until_seq`, that a backup or data directory recorded at or before `time_ms`.

    Safety: timestamps decrease when the cluster time is corrected. All retained timestamps are therefore read, also
    those before the newest checkpoint, and a time that they cross more than once is refused.
    """
    candidates: list[tuple[int, int]] = []
    crossings = 0
    was_before = None
    for _, last_seq, stamp_ms in takewhile(lambda stamp: stamp[0] <= until_seq, _timestamps(path)):
        is_before = stamp_ms <= time_ms
        if was_before is not None and is_before != was_before:
            crossings += 1
        if is_before:
            if was_before:
                candidates.pop()
            candidates.append((min(last_seq, until_seq), stamp_ms))
        was_before = is_before
    wanted = entries.moment(time_ms)
    if crossings > 1:
        choices = "".join(f"\n  --until-seq {seq}  (written at {entries.moment(ms)})" for seq, ms in candidates)
        raise Refusal(
            f"--until-time {wanted} is ambiguous: the cluster time was set back, and the timestamps in {path} cross "
            f"it {crossings} times. Use one of these instead:{choices}"
        )
    if not candidates:
        raise NoStateError(f"{path} has nothing from {wanted} or earlier: {_describe_start(path)}.")
    return candidates[0][0]


def _describe_start(path: Path) -> str:
    for seq, _, time_ms in _timestamps(path):
        backup = list_log(path).backup if path.is_file() else None
        hint = "; `kvnode backup --with-log` includes the retained log" if backup and not backup.has_log else ""
        return f"it starts with seq {seq} at {entries.moment(time_ms)}{hint}"
    return "it has no readable entry"


def _timestamps(path: Path) -> Iterator[Timestamp]:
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
    with Bar(f"searching {path}", log.size) as bar:
        records = (item.record for item in Reader(log).read(bar.add) if isinstance(item, Found))
        yield from heapq.merge(checkpoints, ((each.first_seq, each.last_seq, each.time_ms) for each in records))


def first_left_out(source: Source, seq: int) -> str | None:
    """Return the entry after `seq` as `inspect-log` shows it, or None if the source has no such entry."""
    if source.begin.seq <= seq < source.end.seq:
        for record in source.records():
            if record.last_seq > seq:
                return entries.line(record, seq + 1 - record.first_seq, ENTRY_WIDTH)
    return None


def report_restore_point(source: Source, time_ms: int | None, left_out: str | None) -> None:
    """Print what the operator needs to check that the restore stopped at the intended point."""
    echo()
    if time_ms is not None:
        echo(f"--until-time was read as {entries.moment(time_ms)} (UTC).")
    if left_out is not None:
        echo(f"First entry left out:\n{entries.HEADING}\n{left_out}")
        return
    hint = "" if time_ms is None else " A time without a zone is UTC; add the offset if you meant local time."
    echo(
        f"kvnode: warning: nothing was left out: the usable log of {source.path} ends at seq {source.end.seq}, "
        f"written at {entries.moment(source.end_ms)}.{hint}",
        err=True,
    )
