"""Retention: which checkpoints and log segments a data directory keeps.

A restore point is a state from which the log can be replayed: a checkpoint that a segment continues, or the empty state
(seq 0) while the first segment exists. `kvnode restore` cannot use retained log without a restore point before it, so
the log is deleted from one restore point to the next.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, log_time
from kvnode.log.directory import segment_paths
from kvnode.log.files import Files
from kvnode.log.record import BadRecord
from kvnode.log.segment import read_header
from kvnode.log.window import Window

STEPS: Final = 4
"""Checkpoints within the retained log are at least `retain_bytes / STEPS` bytes of log apart."""


class RestorePoint(NamedTuple):
    """A state from which the log can be replayed. For seq 0, `time_ms` is the time of the first record."""

    seq: int
    time_ms: int


def plan_retention(
    checkpoints: Mapping[int, int], segments: Sequence[tuple[int, int]], retain_bytes: int, bytes_to_free: int
) -> tuple[list[int], int]:
    """Return the seqs of the restore points to keep, and the seq up to which the log may be deleted.

    `checkpoints` maps the seq of each verified checkpoint to its size. `segments` has the first seq and the size of
    each segment. To free `bytes_to_free`, everything before the newest checkpoint may be deleted, oldest first.
    """
    newest = max(checkpoints)
    sizes = {0: 0, **checkpoints}
    distance = {newest: 0}  # Maps each segment boundary to the bytes of log between it and the newest checkpoint.
    history = 0
    for first_seq, size in reversed(segments):
        if first_seq <= newest:
            history += size
            distance[first_seq - 1] = history
    points = sorted([seq for seq in sizes if seq in distance])

    # Safety: the previous restore point and its log are kept, so that a corrupt newest checkpoint can be rebuilt.
    old_enough = [seq for seq in points[:-1] if distance[seq] >= retain_bytes]
    kept = [max(old_enough, default=points[0])]
    for seq in points[points.index(kept[0]) + 1 :]:
        # An intermediate checkpoint only lets older log be deleted sooner, so keep it only if that outweighs its size.
        spacing = max(retain_bytes // STEPS, min(sizes[seq], sizes[kept[-1]]))
        if seq in points[-2:] or distance[kept[-1]] - distance[seq] >= spacing:
            kept.append(seq)

    # Log without a restore point before it is still useful to followers that are catching up.
    log_start = min(kept[0], min([seq for seq in distance if distance[seq] <= retain_bytes]))
    while log_start < newest:
        freed = history - distance[log_start] + sum([size for seq, size in sizes.items() if seq not in kept])
        if freed >= bytes_to_free:
            break
        kept = [seq for seq in kept if seq > log_start]
        log_start = kept[0]
    return kept, log_start


def restore_points(files: Files, directory: Path, newest_seq: int) -> list[RestorePoint]:
    """Return the restore points up to the checkpoint at `newest_seq`, oldest first. Only their headers are read."""
    points = []
    segments = dict(segment_paths(files, directory))
    for seq in [0, *checkpoint_seqs(files, directory)]:
        if seq <= newest_seq and seq + 1 in segments:
            with suppress(BadRecord, OSError):
                time_ms = log_time(files, checkpoint_path(directory, seq)) if seq else _first_time(files, segments[1])
                points.append(RestorePoint(seq, time_ms))
    return points


def _first_time(files: Files, segment: Path) -> int:
    fd = files.open_read(segment)
    try:
        _, offset = read_header(files, fd)
        return Window(files, fd, files.size(fd)).record_at(offset).time_ms
    finally:
        files.close(fd)
