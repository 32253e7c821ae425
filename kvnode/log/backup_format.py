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

from kvnode.log.checkpoint import MAGIC as CHECKPOINT
from kvnode.log.checkpoint import Checkpoint, blocks, key_entries, read_checkpoint
from kvnode.log.errors import ForeignLogError
from kvnode.log.files import Files, read_piece
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, frame, unframe
from kvnode.packing import Packing

MAGIC: Final = "kvnode backup"
VERSION: Final = 1
HEAD_BYTES_MAX: Final = 4096

_packing: Final = Packing()
HEAD: Final = frame(_packing.pack([MAGIC, VERSION]))[0]
START: Final = len(HEAD)
"""Where the checkpoint begins in a backup with a log."""


def trailer(end: RecordEnd) -> bytes:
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
