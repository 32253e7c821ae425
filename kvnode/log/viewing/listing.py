"""What there is of a log at one moment, seen from outside: its mark, its segment files and their sizes; whose it is.

Of a data directory, live or stopped, or of a single segment file, also one of those kept in `discarded/`. Read-only,
without the lock. The mark is read first: what it says to be durable stands in the files that are looked at afterwards.
"""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.log import directory
from kvnode.log.backup_format import Backup, is_backup, open_backup
from kvnode.log.checkpoint import checkpoint_seqs
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, Files, file_size
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord
from kvnode.log.segment import first_seq_of, read_header, refuse_newer, written_size
from kvnode.log.window import Window

SEARCHED_BYTES_MAX = 4 * 1024 * 1024
"""How far a file without a header is searched for a record."""


@dataclass(frozen=True, slots=True)
class SegmentFile:
    """`first_seq`: by its name, or, for a file of another name, by its header. `size` in bytes, at that moment."""

    path: Path
    first_seq: int
    size: int


@dataclass(frozen=True, slots=True)
class Listing:
    """`whose`: (cluster id, node id). `segments`: in order of seq. `mark`: None when it cannot be read, or for a single
    file. `is_whole`: it should begin with the entry 1, for no checkpoint stands for any.

    `backup` is set for a backup or checkpoint file, which is listed as a single segment."""

    path: Path
    is_directory: bool
    whose: tuple[str, str]
    mark: RecordEnd | None
    segments: tuple[SegmentFile, ...]
    is_whole: bool = False
    backup: Backup | None = None

    @property
    def size(self) -> int:
        """Bytes of all segments."""
        return sum(segment.size for segment in self.segments)

    def position_of(self, seq: int) -> int:
        """Of the segment with the entry `seq`, if there is such an entry."""
        return max(bisect_right(self.segments, seq, key=lambda segment: segment.first_seq) - 1, 0)


def look_at(path: Path | str, files: Files = REAL) -> Listing:
    """The log at `path`. Raises LogError where there is none."""
    path = Path(path)
    try:
        kind = files.kind(path)
        if kind == "link":
            path = path.resolve()
            kind = files.kind(path)
        if kind == "directory":
            return _look_at_directory(files, path)
        if kind == "file":
            return _look_at_backup(files, path) if is_backup(files, path) else _look_at_file(files, path)
    except OSError as error:
        raise LogError(f"can not read {error.filename or path}: {error.strerror}.") from error
    reason = "there is no such file or directory" if kind is None else "it is neither a file nor a directory"
    raise LogError(f"can not read {path}: {reason}.")


def read_mark(path: Path, files: Files = REAL) -> RecordEnd | None:
    """The mark of a data directory; None when it cannot be read, which may be for a moment only."""
    with suppress(OSError, BadRecord, LogError):
        return directory.read_mark(files, path)
    return None


def _look_at_directory(files: Files, path: Path) -> Listing:
    mark = read_mark(path, files)
    segments = []
    for name in files.listdir(path):
        if first_seq_of(name) is not None:
            with suppress(FileNotFoundError):  # cut off just now, and so are all that follow
                segments.append(_size_up(files, path / name))
    if not segments:
        raise LogError(f"{path} is not a kvnode data directory: {_describe_directory(files, path)}.")
    is_whole = not checkpoint_seqs(files, path)
    return Listing(path, True, _whose(files, path), mark, tuple(segments), is_whole)


def _size_up(files: Files, path: Path) -> SegmentFile:
    if files.kind(path) not in ("file", None):
        raise LogError(f"can not read {path}: it is no plain file.")
    fd = files.open_read(path)
    try:
        return SegmentFile(path, first_seq_of(path.name) or 0, written_size(files, fd))
    finally:
        files.close(fd)


def _whose(files: Files, path: Path) -> tuple[str, str]:
    """By `identity`, or else by the first header that can be read."""
    with suppress(OSError, BadRecord, LogError):
        identity = directory.read_identity(files, path)
        return identity.cluster_id, identity.node_id
    for whose in directory.owners(files, path):
        return whose
    raise LogError(f"{path} can not be read as a data directory: there is no identity, and no header says whose it is.")


def _look_at_backup(files: Files, path: Path) -> Listing:
    try:
        backup = open_backup(files, path)
    except BadRecord as bad:
        raise LogError(f"cannot read {path}: its checkpoint is corrupt: {bad}.") from None
    segment = SegmentFile(path, backup.state.end.seq + 1, file_size(files, path))
    return Listing(path, False, (backup.state.cluster_id, "backup"), None, (segment,), backup=backup)


def _look_at_file(files: Files, path: Path) -> Listing:
    fd = files.open_read(path)
    try:
        size = written_size(files, fd)
        try:
            header, _ = read_header(files, fd)
        except BadRecord as bad:
            # A segment whose header is damaged still holds records; anything else does not.
            found = Window(files, fd, min(size, SEARCHED_BYTES_MAX)).find(0, 1, SEQ_MAX)
            if found is None:
                raise LogError(f"{path} is not a log of kvnode: {bad.reason}.") from None
            return Listing(path, False, ("?", "?"), None, (SegmentFile(path, found[1].first_seq, size),))
        refuse_newer(path, header)
        whose = header.cluster_id, header.node_id
        return Listing(path, False, whose, None, (SegmentFile(path, header.first_seq, size),))
    finally:
        files.close(fd)


def _describe_directory(files: Files, path: Path) -> str:
    names = files.listdir(path)
    if IDENTITY in names:
        return "all segments of its log are missing"
    below = sorted(str(found.parent) for found in path.glob(f"*/{IDENTITY}"))
    if below:
        return f"there are data directories in it, give one of them: {', '.join(below[:5])}"
    return "there is no segment of a log in it" if names else "it is empty"
