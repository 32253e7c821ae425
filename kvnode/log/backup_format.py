"""The format of a backup file.

A backup without a log is a plain checkpoint file (checkpoint.py). A backup with a log has this layout:

    ["kvnode backup", 1]                           header
    checkpoint frames
    record record …                                the same bytes as in the log segments
    ["kvnode backup ends", seq, term, checksum]    trailer, which identifies the last record

The header ensures that a truncated backup is never mistaken for a backup without a log.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgpack

from kvnode.log.checkpoint import MAGIC as CHECKPOINT
from kvnode.log.checkpoint import Checkpoint, blocks, key_entries, read_checkpoint
from kvnode.log.errors import ForeignLogError, LogError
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
"""The offset of the checkpoint in a backup with a log."""


def trailer(end: RecordEnd) -> bytes:
    """Return the last frame of a backup whose log ends at `end`."""
    return frame(_packing.pack(["kvnode backup ends", end.seq, end.term, end.checksum]))[0]


def is_backup(files: Files, path: Path) -> bool:
    """Whether the file starts with a backup or checkpoint header of any format version. Raises OSError."""
    try:
        head = msgpack.unpackb(unframe(read_piece(files, path, 0, HEAD_BYTES_MAX))[1])
    except (BadRecord, ValueError):
        return False
    return type(head) is list and head[:1] in ([MAGIC], [CHECKPOINT])


def refuse_imports(files: Files, path: Path) -> None:
    """Raise LogError if the file is one that `kvclient import` reads. May also raise OSError."""
    head = read_piece(files, path, 0, 64)
    is_rdb = re.match(rb"REDIS\d{4}|VALKEY\d{3}", head)
    if is_rdb or head.startswith(b'{"format":"kvclient-export"'):
        raise LogError(
            f"{path} is {'an RDB file of Redis or Valkey' if is_rdb else 'a JSON Lines export'}, not a kvnode backup. "
            f"Start a cluster, and load the file with `kvclient import {shlex.quote(str(path))}`."
        )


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
    """Verify the checkpoint without reading the log. Raises BadRecord, ForeignLogError or OSError."""
    start = _start_of(files, path)
    return Backup(read_checkpoint(files, path, start=start), start)


def _start_of(files: Files, path: Path) -> int:
    """Return the offset of the checkpoint in a backup file."""
    head = read_piece(files, path, 0, HEAD_BYTES_MAX)
    if head.startswith(HEAD):
        return START
    try:
        fields = msgpack.unpackb(unframe(head)[1])
    except (BadRecord, ValueError):
        return 0  # Reading the checkpoint will report the corruption.
    if type(fields) is list and fields[:1] == [MAGIC]:
        version = fields[1] if len(fields) > 1 else None
        raise ForeignLogError(
            f"{path} has format version {version!r}, but this release supports only version {VERSION}. "
            "Use a newer release of kvnode."
        )
    return 0
