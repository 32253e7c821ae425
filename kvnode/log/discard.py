"""Crash-safe truncation of the end of the log. A crash at any point leaves the whole log or a prefix of it.

Truncated records are kept in `discarded/` for operators to inspect. The node never reads them, and they may be deleted
at any time. A whole segment is moved there, and part of a segment is copied to a new segment file. If the name is
already taken, a number is added: 00000000000000000042.1.log

The steps run in this order:

    1. Durably copy the end of the last remaining segment. This comes first because it needs free disk space.
    2. Lower the durable marker and fsync it. The caller does this.
    3. Move the later segments to `discarded/`, newest first, making each move durable. If the disk is full, the
       segments that were already moved are moved back.
    4. Truncate the last remaining segment and fsync it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from kvnode.log.errors import DiskError, NoSpaceError
from kvnode.log.files import Files, replacing
from kvnode.log.record import SegmentHeader, encode_header
from kvnode.log.segment import segment_name, written_size
from kvnode.log.window import pieces_past_errors

DISCARDED = "discarded"


@dataclass(frozen=True, slots=True)
class Cut:
    """The result of truncating the log at `offset` in the segment `path`.

    `size` is the number of bytes removed, including later segments, and `first_seq` is the first entry removed.
    `copies` are the files in `discarded/` that hold the removed bytes, in log order. `copy` is the first of them.
    """

    path: Path
    offset: int
    size: int
    first_seq: int
    reason: str
    copies: tuple[Path, ...]

    @property
    def copy(self) -> Path:
        return self.copies[0]

    def __str__(self) -> str:
        return (
            f"Truncated {self.size} bytes from offset {self.offset} of {self.path}, starting at seq {self.first_seq}: "
            f"{self.reason}. A copy is kept in {self.copy}."
        )


def move_segments(files: Files, paths: Sequence[Path]) -> tuple[list[Path], int]:
    """Move whole segments to `discarded/`, newest first. Return their new paths and their total size.

    `paths` must be in seq order. If this raises NoSpaceError, all segments are still in place.
    """
    moved: list[Path] = []
    size = 0
    for path in reversed(paths):
        target = free_name(files, discarded(files, path.parent), path.stem)
        fd = files.open_read(path)
        size += written_size(files, fd)
        files.close(fd)
        try:
            files.rename(path, target)
        except NoSpaceError:
            _move_back(files, moved, paths[len(paths) - len(moved) :])
            raise
        files.fsync_dir(target.parent)
        files.fsync_dir(path.parent)
        moved.insert(0, target)
    return moved, size


def _move_back(files: Files, moved: Sequence[Path], paths: Sequence[Path]) -> None:
    """Undo the moves, oldest segment first, so that the log never has a gap."""
    try:
        for source, path in zip(moved, paths, strict=True):
            files.rename(source, path)
            files.fsync_dir(path.parent)
    except NoSpaceError as error:
        raise DiskError(f"Could not complete or roll back a log truncation. {error}") from error


def copy_end(files: Files, path: Path, offset: int, end: int, header: SegmentHeader) -> Path:
    """Durably copy the bytes [offset, end) of a segment to a new file in `discarded/` that starts with `header`."""
    directory = discarded(files, path.parent)
    target = free_name(files, directory, Path(segment_name(header.first_seq)).stem)
    encoded = encode_header(header)
    fd = files.open_read(path)
    try:
        with replacing(files, target) as copy:
            files.pwrite(copy, encoded, 0)
            at = len(encoded)
            for piece in pieces_past_errors(files, fd, offset, end):
                files.pwrite(copy, piece, at)
                at += len(piece)
    finally:
        files.close(fd)
    return target


def discarded(files: Files, directory: Path) -> Path:
    """Return the path of `discarded/`, creating the directory if it is missing."""
    path = directory / DISCARDED
    if files.kind(path) is None:
        files.mkdir(path)
        files.fsync_dir(directory)
    return path


def free_name(files: Files, directory: Path, stem: str) -> Path:
    """Return the first unused path in `directory` among stem.log, stem.1.log, stem.2.log and so on."""
    path = directory / f"{stem}.log"
    number = 0
    while files.kind(path) is not None:
        number += 1
        path = directory / f"{stem}.{number}.log"
    return path
