"""Builds a checkpoint by folding (merging) the previous checkpoint with the log that follows it.

The result is the shortest sequence of entries that recreates the state. Folding reads only files, so a separate process
can do it while the node serves requests.

Safety: the bytes of a checkpoint depend only on the log up to its seq, not on the previous checkpoint or on the member
that built it. Members rely on this to compare digests and to resume a transfer from any peer.

Memory use is bounded by an external merge sort. The changes from every RUN_BYTES of log are written to a temporary file
(a run) in key order, and the runs are then merged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Final

import msgpack

from kvnode.log.checkpoint import (
    DIRECTORY,
    Checkpoint,
    blocks,
    checkpoint_path,
    checkpoint_seqs,
    read_checkpoint,
    write_checkpoint,
    write_state,
)
from kvnode.log.errors import LogError
from kvnode.log.files import Files, make_directories, sync_and_evict
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord
from kvnode.log.space import SPILL_BYTES
from kvnode.log.viewing.listing import Listing, list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.packing import Packing
from kvnode.store.effects import Entry
from kvnode.store.folding import Change, Changes, fold, joined

RUN_BYTES = SPILL_BYTES
"""The amount of log whose changes are held in memory at one time."""
PIECE_BYTES: Final = 256 * 1024

Rest = Callable[[], None]


class FoldError(LogError):
    """The checkpoint cannot be built now, because one of its inputs is unreadable."""


def read_from_disk(files: Files, path: Path, rest: Rest) -> Checkpoint:
    """Read a checkpoint from the disk itself, bypassing the page cache."""
    sync_and_evict(files, path)
    return read_checkpoint(files, path, lambda _: rest())


def make_checkpoint(files: Files, directory: Path, to_seq: int, rest: Rest = lambda: None) -> Checkpoint:
    """Build the checkpoint at `to_seq`, which must be the last seq of a durable, committed record.

    `rest` is called regularly so that the caller can throttle the work. Raises FoldError or OSError. A failure never
    leaves a partly written file that could be taken for a checkpoint."""
    return _from_newest_intact(files, directory, to_seq, rest, is_dry_run=False)


def measure_checkpoint(files: Files, directory: Path, to_seq: int, rest: Rest) -> int:
    """Return the size of the checkpoint at `to_seq` without writing it. Raises as `make_checkpoint` does."""
    return _from_newest_intact(files, directory, to_seq, rest, is_dry_run=True).size


def _from_newest_intact(files: Files, directory: Path, to_seq: int, rest: Rest, *, is_dry_run: bool) -> Checkpoint:
    make_directories(files, directory / DIRECTORY)
    reason = ""
    for seq in [*reversed([seq for seq in checkpoint_seqs(files, directory) if seq < to_seq]), 0]:
        try:
            return _Fold(files, directory, to_seq, rest).run(seq, is_dry_run=is_dry_run)
        except BadRecord as bad:  # An older checkpoint may still work.
            reason = reason or str(bad)
    raise FoldError(f"The checkpoint at seq {to_seq} cannot be built: {reason}.")


class _Fold:
    def __init__(self, files: Files, directory: Path, to_seq: int, rest: Rest) -> None:
        self._files = files
        self._directory = directory
        self._to_seq = to_seq
        self._rest = rest

    def run(self, from_seq: int, *, is_dry_run: bool) -> Checkpoint:
        """Fold from the checkpoint at `from_seq`, or from an empty state if it is 0. Raises BadRecord."""
        files, path = self._files, checkpoint_path(self._directory, self._to_seq)
        folding = Folding(files, path, self._rest)
        try:
            log = list_log(self._directory, files)
            end, time_ms = self._read_log(log, from_seq, folding)
            before = self._entries(checkpoint_path(self._directory, from_seq)) if from_seq else iter(())
            if is_dry_run:
                return write_state(files, path, None, log.whose[0], end, time_ms, folding.entries(before))
            made = write_checkpoint(files, self._directory, log.whose[0], end, time_ms, folding.entries(before))
        finally:
            for name in files.listdir(self._directory / DIRECTORY):
                if name.endswith(".tmp"):
                    files.unlink(self._directory / DIRECTORY / name)
        # The log before this checkpoint will be deleted, so verify that it is intact on disk.
        if read_from_disk(files, made.path, self._rest) != made:
            raise BadRecord("the checkpoint read back from disk differs from what was written")
        return made

    def _entries(self, path: Path) -> Iterator[Entry]:
        for block in blocks(self._files, path):
            self._rest()
            yield from block

    def _read_log(self, log: Listing, from_seq: int, folding: Folding) -> tuple[RecordEnd, int]:
        """Add the records after `from_seq` to `folding`. Return the end and the timestamp of the last one."""
        reader = Reader(log, from_seq + 1, self._to_seq, files=self._files)
        time_ms = 0
        for item in reader.read(lambda _: self._rest()):
            if not isinstance(item, Found):
                raise BadRecord(f"{item}")
            folding.add(item.record.entries, item.record.size)
            time_ms = item.record.time_ms
        if reader.end.seq != self._to_seq or log.segments[0].first_seq > from_seq + 1:
            raise BadRecord(f"the log is missing entries between seq {from_seq + 1} and {self._to_seq}")
        return reader.end, time_ms


class Folding:
    """Reduces a log to the shortest sequence of entries that produces the same state."""

    def __init__(self, files: Files, place: Path, rest: Rest = lambda: None) -> None:
        """Runs are written to `<place>.<number>.run.tmp`."""
        self._files = files
        self._place = place
        self._rest = rest
        self._runs: list[Path] = []
        self._changes = Changes()
        self._size = 0
        self._forgets_all = False

    def add(self, entries: Sequence[Entry], size: int) -> None:
        """Add the entries of the next record. `size` is the size of that record in bytes."""
        changes = self._changes
        changes.add(entries)
        self._size += size
        if changes.forgets_all:
            self._forgets_all, changes.forgets_all = True, False
            self._runs.clear()
        if self._size >= RUN_BYTES:
            self._write_run(changes)
            self._changes, self._size = Changes(changes.preamble), 0

    def entries(self, before: Iterator[Entry]) -> Iterator[Entry]:
        """Return the folded entries. `before` is the folded state that precedes the added records."""
        runs = [*map(self._read_run, self._runs), self._changes.in_order()]
        preamble, keys = self._changes.preamble.fold(before)
        return chain(preamble, fold(iter(()) if self._forgets_all else keys, joined(runs)))

    def _write_run(self, changes: Changes) -> None:
        path = self._place.with_name(f"{self._place.name}.{len(self._runs)}.run.tmp")
        packing, parts, size, at = Packing(), [], 0, 0
        fd = self._files.create(path)
        try:
            for change in changes.in_order():
                parts.append(packing.pack(change))
                size += len(parts[-1])
                if size >= PIECE_BYTES:
                    self._files.pwrite(fd, b"".join(parts), at)
                    at, parts, size = at + size, [], 0
                    self._rest()
            self._files.pwrite(fd, b"".join(parts), at)
        finally:
            self._files.close(fd)
        self._runs.append(path)

    def _read_run(self, path: Path) -> Iterator[Change]:
        unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)
        fd = self._files.open_read(path)
        try:
            at = 0
            while data := self._files.pread(fd, PIECE_BYTES, at):
                at += len(data)
                unpacker.feed(data)
                for key, change in unpacker:  # Compiled code does not treat lists and tuples as interchangeable.
                    yield key, list(change) if type(change) is tuple else change
        finally:
            self._files.close(fd)
