"""Disk space accounting: how much space the next checkpoint needs, and what happens if there is too little.

As free space shrinks, a node first deletes retained log, then creates checkpoints early and throttles writes, and
finally declares its disk full. At that point the next checkpoint still fits, so the log can still be compacted.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.log.checkpoint import DIRECTORY, checkpoint_path
from kvnode.log.directory import segment_paths
from kvnode.log.files import Files, file_size

MIB: Final = 1024 * 1024
MARGIN_BYTES: Final = 64 * MIB
MARGIN_SHARE: Final = 16
"""The margin is MARGIN_BYTES or the disk size divided by this number, whichever is less."""
SPILL_BYTES: Final = 96 * MIB
"""The checkpoint process keeps this much sorted log in memory, and writes its temporary file in steps of this size."""
MEASUREMENTS_MAX: Final = 3
FIRST_GROWTH_BYTES_MAX: Final = 256 * MIB
"""The most that is reserved for the first checkpoint. Release 0.1.0 never compacts its log, so the length of such a log
says little about the data, and reserving all of it could stop writes during a rolling upgrade."""


@dataclass(frozen=True, slots=True)
class Space:
    """One measurement of the disk of a data directory. Sizes are in bytes."""

    free: int
    margin: int
    """Space kept free for votes and deletions. A full disk accepts writes again once twice this much is free."""
    seq: int
    """The seq of the newest checkpoint, or 0."""
    checkpoint: int
    """The size of that checkpoint."""
    log: int
    """The size of the log after that checkpoint."""
    history: int
    """The size of the retained log and the older checkpoints before that checkpoint."""
    unfinished: int
    """The bytes of the next checkpoint that have been written so far."""

    @property
    def reserved(self) -> int:
        """The space that the next checkpoint still needs if the whole log consists of new data."""
        growth = self.log + self.log // SPILL_BYTES * SPILL_BYTES
        if not self.seq:
            growth = min(growth, FIRST_GROWTH_BYTES_MAX)
        return max(0, self.checkpoint + growth - self.unfinished)

    @property
    def spare(self) -> int:
        """The space that is left before the disk counts as full. It is negative on a full disk."""
        return self.free - max(0, self.reserved - self.history) - self.margin

    @property
    def history_to_delete(self) -> int:
        """How many bytes of `history` to delete. Allows for the log growing while checkpoints are verified first."""
        return max(0, min(self.history, self.reserved + self.log // 2 + 2 * self.margin - self.free))

    @property
    def needs_checkpoint(self) -> bool:
        """Whether the log has used half of the space available to it.

        Each byte of log counts twice, because the same amount is reserved for the next checkpoint.
        """
        return self.log > self.margin // 8 and self.free + self.history - self.reserved - self.margin < 2 * self.log

    def needed(self, next_checkpoint: int = 0) -> int:
        """Return how much more space a full disk needs. `next_checkpoint` is the size of that checkpoint, if known."""
        required = self.reserved + 2 * self.margin
        if next_checkpoint:
            afterwards = 2 * next_checkpoint - self.checkpoint - self.log
            required = max(next_checkpoint, afterwards) + 2 * self.margin - self.unfinished
        missing = max(0, required - self.free)
        # Enlarging a small disk also enlarges its margin.
        return missing + min(missing // 4, 2 * (MARGIN_BYTES - self.margin))


UNLIMITED: Final = Space(1 << 60, 0, 0, 0, 0, 0, 0)
"""The value for a disk that has not been measured, or whose file system reports no size."""


def measure_space(files: Files, directory: Path, segments: Iterable[tuple[int, int]]) -> Space:
    """Measure the disk usage of a data directory. `segments` has the first seq and the size of each log segment."""
    free, total, sizes = _measure_with_checkpoints(files, directory)
    if not total:
        return UNLIMITED
    numbers = [int(stem) for name in sizes if (stem := name.partition(".")[0]).isdecimal()]
    seq = max((number for number in numbers if checkpoint_path(directory, number).name in sizes), default=0)
    newest = checkpoint_path(directory, seq)
    checkpoint = log = history = unfinished = 0
    for name, size in sizes.items():
        if name == newest.name:
            checkpoint = size
        elif name.endswith(newest.suffix) and name < newest.name:
            history += size
        else:
            unfinished += size
    for first_seq, size in segments:
        if first_seq > seq:
            log += size
        else:
            history += size
    return Space(free, min(MARGIN_BYTES, total // MARGIN_SHARE), seq, checkpoint, log, history, unfinished)


def _measure_with_checkpoints(files: Files, directory: Path) -> tuple[int, int, dict[str, int]]:
    """Return the free and the total space, and the size of each checkpoint file, finished or not.

    If the checkpoint process deletes a file in between, its bytes are in neither figure, so measure again."""
    sizes = _checkpoint_sizes(files, directory)
    for _ in range(MEASUREMENTS_MAX):
        free, total = files.disk_space(directory)
        before, sizes = sizes, _checkpoint_sizes(files, directory)
        if before.keys() <= sizes.keys():
            break
    return free, total, sizes


def _checkpoint_sizes(files: Files, directory: Path) -> dict[str, int]:
    sizes = {}
    for name in files.listdir(directory / DIRECTORY) if files.kind(directory / DIRECTORY) else ():
        with suppress(FileNotFoundError):  # The checkpoint process has just renamed or deleted it.
            sizes[name] = file_size(files, directory / DIRECTORY / name)
    return sizes


def segment_sizes(files: Files, directory: Path) -> list[tuple[int, int]]:
    """Return the first seq and the file size of each log segment."""
    sizes = []
    for first_seq, path in segment_paths(files, directory):
        with suppress(FileNotFoundError):  # The log has just been truncated.
            sizes.append((first_seq, file_size(files, path)))
    return sizes


def mebibytes(size: int) -> str:
    """Format a size for a message, rounded up."""
    return f"{-(-size // MIB):,} MiB"
