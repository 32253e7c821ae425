"""Making a checkpoint: the one before and the log after it, folded into the shortest log of the state.

Nothing that is in memory is needed, so another process does it while the node serves. Safety: Its bytes are a function
of the log up to its seq: whichever checkpoint was before, at whichever member.

What keys become is held in memory for so many bytes of log; what there is more of goes into runs beside the checkpoint,
each in the order of the keys, and these are merged.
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
from kvnode.log.files import Files, make_directories, settle_file
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord
from kvnode.log.space import SPILL_BYTES
from kvnode.log.viewing.listing import Listing, look_at
from kvnode.log.viewing.reader import Found, Reader
from kvnode.packing import Packing
from kvnode.store.effects import Entry
from kvnode.store.folding import Change, Changes, fold, joined

RUN_BYTES = SPILL_BYTES
"""Of log, whose changes are held in memory at a time."""
PIECE_BYTES: Final = 256 * 1024

Rest = Callable[[], None]


class FoldError(LogError):
    """The checkpoint cannot be made now: something that it is made of cannot be read."""


def read_from_disk(files: Files, path: Path, rest: Rest) -> Checkpoint:
    """From the disk, not from memory."""
    settle_file(files, path)
    return read_checkpoint(files, path, lambda _: rest())


def make_checkpoint(files: Files, directory: Path, to_seq: int, rest: Rest = lambda: None) -> Checkpoint:
    """Make that at `to_seq`, where a record ends that is durable and committed. `rest` is called now and then.

    Raises FoldError, OSError. Whatever is raised, nothing half-written counts."""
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
        except BadRecord as bad:  # the checkpoint before that may do
            reason = reason or str(bad)
    raise FoldError(f"The checkpoint at seq {to_seq} can not be made: {reason}.")


class _Fold:
    def __init__(self, files: Files, directory: Path, to_seq: int, rest: Rest) -> None:
        self._files = files
        self._directory = directory
        self._to_seq = to_seq
        self._rest = rest

    def run(self, from_seq: int, *, is_dry_run: bool) -> Checkpoint:
        """From the checkpoint at `from_seq`, 0 for none. Raises BadRecord."""
        files, path = self._files, checkpoint_path(self._directory, self._to_seq)
        folding = Folding(files, path, self._rest)
        try:
            log = look_at(self._directory, files)
            end, time_ms = self._read_log(log, from_seq, folding)
            before = self._entries(checkpoint_path(self._directory, from_seq)) if from_seq else iter(())
            if is_dry_run:
                return write_state(files, path, None, log.whose[0], end, time_ms, folding.entries(before))
            made = write_checkpoint(files, self._directory, log.whose[0], end, time_ms, folding.entries(before))
        finally:
            for name in files.listdir(self._directory / DIRECTORY):
                if name.endswith(".tmp"):
                    files.unlink(self._directory / DIRECTORY / name)
        # The log before it will go: so it is seen that the disk has it.
        if read_from_disk(files, made.path, self._rest) != made:
            raise BadRecord("what was written is not what can be read")
        return made

    def _entries(self, path: Path) -> Iterator[Entry]:
        for block in blocks(self._files, path):
            self._rest()
            yield from block

    def _read_log(self, log: Listing, from_seq: int, folding: Folding) -> tuple[RecordEnd, int]:
        """The end of the last record, and its time."""
        reader = Reader(log, from_seq + 1, self._to_seq, files=self._files)
        time_ms = 0
        for item in reader.read(lambda _: self._rest()):
            if not isinstance(item, Found):
                raise BadRecord(f"{item}")
            folding.add(item.record.entries, item.record.size)
            time_ms = item.record.time_ms
        if reader.end.seq != self._to_seq or log.segments[0].first_seq > from_seq + 1:
            raise BadRecord(f"the log does not have all entries from seq {from_seq + 1} to {self._to_seq}")
        return reader.end, time_ms


class Folding:
    """Takes a log, and gives the shortest one of the state that it leads to."""

    def __init__(self, files: Files, place: Path, rest: Rest = lambda: None) -> None:
        """Runs are put beside `place`, under names that begin with its own and end with `.tmp`."""
        self._files = files
        self._place = place
        self._rest = rest
        self._runs: list[Path] = []
        self._changes = Changes()
        self._size = 0
        self._forgets_all = False

    def add(self, entries: Sequence[Entry], size: int) -> None:
        """The next ones; `size`: of their record, in bytes."""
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
        """`before`: the shortest log of the state that was there before what was added."""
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
                for key, change in unpacker:  # compiled code takes no list for a tuple, nor the other way round
                    yield key, list(change) if type(change) is tuple else change
        finally:
            self._files.close(fd)
