"""Reads a backup, a data directory or an archive up to a seq or a time."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kvnode.admin.archive.reader import ArchiveReader
from kvnode.admin.backup.data_dir import Copy, NoStateError, read_copy
from kvnode.admin.backup.file import read_backup
from kvnode.admin.backup.source import Source
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Refusal
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.restore_point import seq_at, seq_in_archive
from kvnode.admin.restore.source_conflicts import source_of
from kvnode.log.backup_format import is_backup
from kvnode.log.files import REAL, read_piece
from kvnode.log.record import SEQ_MAX, BadRecord

Place = Path | ArchiveReader
PACKED = {0: (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK\x03\x04"), 257: (b"ustar",)}
"""The magic numbers of tar, zip and compressed files, by offset."""


def read_sources(
    paths: Sequence[Place], until_seq: int, time_ms: int | None, reporter: Reporter
) -> list[tuple[Source | Copy, int]]:
    """Read all sources, skipping those without a restorable state. Raises NoStateError if none has one."""
    found: list[tuple[Source | Copy, int]] = []
    errors: list[NoStateError] = []
    for path in paths:
        try:
            found.append(read_source(path, until_seq, time_ms, reporter))
        except NoStateError as error:
            errors.append(error)
    if not found:
        raise errors[0]
    for each in errors:
        reporter.note(f"{each} This source is ignored.")
    return found


def read_source(path: Place, until_seq: int, time_ms: int | None, reporter: Reporter) -> tuple[Source | Copy, int]:
    """Return the source and the seq at which to stop. Raises Refusal, LogError, BadRecord, OSError."""
    if isinstance(path, ArchiveReader):
        seq = until_seq if time_ms is None else seq_in_archive(path, time_ms, until_seq)
        return path.source(seq), seq
    found: Source | Copy | None = None
    if path.is_dir():
        require_data_directory(path)
    else:
        found = _read_file(path)
    seq = until_seq if time_ms is None else seq_at(path, time_ms, until_seq, reporter)
    if found is None:
        with reporter.progress(f"reading {path}") as progress:
            found = read_copy(REAL, path, seq, progress.of)
    # If a copy has a gap before the requested time, it is restored up to the gap, which is reported.
    return found, seq if seq == until_seq else min(seq, source_of(found).end.seq)


def read_newest(path: Place, reporter: Reporter) -> Source:
    """Return the newest state that can be read, for its users. Raises as `read_source` does."""
    if isinstance(path, Path):
        return source_of(read_source(path, SEQ_MAX, None, reporter)[0])
    last_seq, source = path.catalog.last_seq, path.newest_readable()
    if source.end.seq < last_seq:
        reporter.warn(f"{path} cannot be read after seq {source.end.seq}; repeat any later changes of users")
    return source


def _read_file(path: Path) -> Source:
    _refuse_other_files(path)
    try:
        return read_backup(REAL, path)
    except BadRecord as bad:
        raise Refusal(f"{path} is corrupt: {bad}. Copy the file again or use another backup") from None


def _refuse_other_files(path: Path) -> None:
    """Raise Refusal unless `path` is a backup file, even a corrupt one. May also raise OSError."""
    if is_backup(REAL, path):
        return
    head = read_piece(REAL, path, 0, 512)
    if any(head[at:].startswith(signs) for at, signs in PACKED.items()):
        raise Refusal(f"{path} is an archive; unpack it first")
    raise Refusal(f"{path} is not a backup, or its header is corrupt")
