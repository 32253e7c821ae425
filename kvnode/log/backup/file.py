"""A backup is one file: a checkpoint (log/checkpoint.py) and nothing else; or, with its log,

["kvnode backup", 1]                     so that one that was cut short is never taken for one without a log
the frames of a checkpoint
record record …                          as they stand in segments
["kvnode backup ends", seq, term, checksum]         the end of the last record
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgpack

from kvnode.log.backup.source import Source
from kvnode.log.checkpoint import MAGIC as CHECKPOINT
from kvnode.log.checkpoint import Checkpoint, blocks, key_entries, read_checkpoint, write_state
from kvnode.log.errors import ForeignLogError
from kvnode.log.files import Files, file_size, read_piece
from kvnode.log.mark import Mark
from kvnode.log.record import BadRecord, Record, frame, unframe, why_not_next
from kvnode.log.window import Window
from kvnode.packing import Packing

MAGIC: Final = "kvnode backup"
VERSION: Final = 1
HEAD_BYTES_MAX: Final = 4096

_packing: Final = Packing()
HEAD: Final = frame(_packing.pack([MAGIC, VERSION]))[0]
START: Final = len(HEAD)
"""Where the checkpoint begins in a backup with a log."""


def trailer(end: Mark) -> bytes:
    """Return the last frame of a backup whose log ends at `end`."""
    return frame(_packing.pack(["kvnode backup ends", end.seq, end.term, end.checksum]))[0]


def is_backup(files: Files, path: Path) -> bool:
    """Whether a file begins like one, also like one of a later version. Raises OSError."""
    try:
        head = msgpack.unpackb(unframe(read_piece(files, path, 0, HEAD_BYTES_MAX))[1])
    except (BadRecord, ValueError):
        return False
    return type(head) is list and head[:1] in ([MAGIC], [CHECKPOINT])


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup file whose checkpoint, `state`, has been verified. `start` is the offset of that checkpoint."""

    state: Checkpoint
    start: int

    @property
    def has_log(self) -> bool:
        return self.start > 0

    def entries(self, files: Files) -> Iterator[Any]:
        """Return the checkpoint's entries for keys."""
        return key_entries(entry for block in blocks(files, self.state.path, self.start) for entry in block)


def open_backup(files: Files, path: Path) -> Backup:
    """Verify the checkpoint without reading the log. Raises the same errors as `read_backup`."""
    start = _start_of(files, path)
    return Backup(read_checkpoint(files, path, start=start), start)


def read_backup(files: Files, path: Path) -> Source:
    """Read and verify all of it. Raises BadRecord, ForeignLogError for a later format, OSError."""
    backup = open_backup(files, path)
    start, found = backup.start, backup.state
    end, end_ms = found.end, found.time_ms
    if start:
        for record in _records(files, path, found):
            end, end_ms = Mark(record.last_seq, record.term, record.checksum), record.time_ms
    return Source(
        path,
        found.cluster_id,
        found.end,
        found.time_ms,
        end,
        end_ms,
        file_size(files, path),
        has_log=start > 0,
        blocks=lambda: blocks(files, path, start),
        records=lambda: _records(files, path, found) if start else iter(()),
    )


def _start_of(files: Files, path: Path) -> int:
    """Where its checkpoint begins."""
    head = read_piece(files, path, 0, HEAD_BYTES_MAX)
    if head.startswith(HEAD):
        return START
    try:
        fields = msgpack.unpackb(unframe(head)[1])
    except (BadRecord, ValueError):
        return 0  # what is wrong is said when the checkpoint is read
    if type(fields) is list and fields[:1] == [MAGIC]:
        raise ForeignLogError(f"{path} has format version {fields[1:2]}; this program knows version {VERSION}.")
    return 0


def _records(files: Files, path: Path, state: Checkpoint) -> Iterator[Record]:
    fd = files.open_read(path)
    try:
        size, offset, end = files.size(fd), START + state.size, state.end
        window = Window(files, fd, size)
        while size - offset > HEAD_BYTES_MAX or files.pread(fd, size - offset, offset) != trailer(end):
            if offset == size:
                raise BadRecord("the file was cut short", offset)
            record = window.record_at(offset)
            reason = why_not_next(record, end.seq, end.term, end.checksum)
            if reason is not None:
                raise BadRecord(reason, offset)
            yield record
            end = Mark(record.last_seq, record.term, record.checksum)
            offset += record.size
    finally:
        files.close(fd)


class BackupWriter:
    """Writes a backup with a log into an open file, piece by piece; it is not whole before `finish`."""

    def __init__(self, files: Files, path: Path, fd: int) -> None:
        self.path = path
        self.size = 0
        self._files = files
        self._fd = fd
        self.add(HEAD)

    def write_state(self, source: Source) -> Mark:
        """The state of another one; its end."""
        entries = (entry for block in source.blocks() for entry in block)
        about = source.cluster_id, source.begin, source.begin_ms
        self.size += write_state(self._files, self.path, self._fd, *about, entries, START).size
        return source.begin

    def end_state(self) -> Checkpoint:
        """All of it has been added. Raises BadRecord."""
        return read_checkpoint(self._files, self.path, start=START)

    def finish(self, end: Mark) -> None:
        """`end`: of the last record."""
        self.add(trailer(end))

    def add(self, data: bytes) -> None:
        """The next piece of a checkpoint, as it stands in its file, or records that follow it."""
        self._files.pwrite(self._fd, data, self.size)
        self.size += len(data)
