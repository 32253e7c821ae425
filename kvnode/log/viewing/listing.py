"""A listing of a log at one point in time: its owner, its durable marker, and its segment files with their sizes.

The log can be the data directory of a running or stopped node, a backup, or a single segment file, including one in
`discarded/`. No lock is taken. The marker is read first, so the files listed afterward hold every record it covers.
"""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.log import directory
from kvnode.log.backup_format import Backup, is_backup, open_backup, refuse_imports
from kvnode.log.checkpoint import checkpoint_seqs
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, Files, file_size
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord
from kvnode.log.segment import first_seq_of, read_header, refuse_newer, written_size
from kvnode.log.window import Window

SEARCHED_BYTES_MAX = 4 * 1024 * 1024
"""How many bytes of a file without a valid header are searched for a record."""


@dataclass(frozen=True, slots=True)
class SegmentFile:
    """One listed segment file, with its size in bytes at the time of the listing.

    `first_seq` comes from the file name in a data directory, and from the contents for a single file.
    """

    path: Path
    first_seq: int
    size: int


@dataclass(frozen=True, slots=True)
class Listing:
    """The files that make up a log.

    - `whose`: (cluster id, node id) of the owner.
    - `mark`: the durable marker, or None if it is unreadable or the log is a single file.
    - `segments`: the segment files in seq order.
    - `is_whole`: there is no checkpoint, so the log should start at seq 1.
    - `backup`: set for a backup or checkpoint file, which is listed as a single segment.
    """

    path: Path
    is_directory: bool
    whose: tuple[str, str]
    mark: RecordEnd | None
    segments: tuple[SegmentFile, ...]
    is_whole: bool = False
    backup: Backup | None = None

    @property
    def size(self) -> int:
        """The total size of the segments in bytes."""
        return sum(segment.size for segment in self.segments)

    def position_of(self, seq: int) -> int:
        """Return the index in `segments` of the segment that would hold `seq`."""
        return max(bisect_right(self.segments, seq, key=lambda segment: segment.first_seq) - 1, 0)


def list_log(path: Path | str, files: Files = REAL) -> Listing:
    """List the log at `path`. Raises LogError if the path is unreadable or is not a log."""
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
        raise LogError(f"cannot read {error.filename or path}: {error.strerror}.") from error
    reason = "no such file or directory" if kind is None else "it is neither a file nor a directory"
    raise LogError(f"cannot read {path}: {reason}.")


def read_mark(path: Path, files: Files = REAL) -> RecordEnd | None:
    """Return a data directory's durable marker, or None if it is unreadable, which may be temporary."""
    with suppress(OSError, BadRecord, LogError):
        return directory.read_mark(files, path)
    return None


def _look_at_directory(files: Files, path: Path) -> Listing:
    mark = read_mark(path, files)
    segments = []
    for name in files.listdir(path):
        if first_seq_of(name) is not None:
            with suppress(FileNotFoundError):  # A concurrent truncation or compaction removed the segment.
                segments.append(_list_segment(files, path / name))
    if not segments:
        raise LogError(f"{path} is not a kvnode data directory: {_describe_directory(files, path)}.")
    is_whole = not checkpoint_seqs(files, path)
    return Listing(path, True, _whose(files, path), mark, tuple(segments), is_whole)


def _list_segment(files: Files, path: Path) -> SegmentFile:
    if files.kind(path) not in ("file", None):
        raise LogError(f"cannot read {path}: not a regular file.")
    fd = files.open_read(path)
    try:
        return SegmentFile(path, first_seq_of(path.name) or 0, written_size(files, fd))
    finally:
        files.close(fd)


def _whose(files: Files, path: Path) -> tuple[str, str]:
    """Return (cluster id, node id) from the `identity` file, or else from the first readable segment header."""
    with suppress(OSError, BadRecord, LogError):
        identity = directory.read_identity(files, path)
        return identity.cluster_id, identity.node_id
    for whose in directory.owners(files, path):
        return whose
    raise LogError(f"cannot read {path}: the identity file and all segment headers are corrupt or missing.")


def _look_at_backup(files: Files, path: Path) -> Listing:
    try:
        backup = open_backup(files, path)
    except BadRecord as bad:
        raise LogError(f"cannot read {path}: its checkpoint is corrupt: {bad}.") from None
    segment = SegmentFile(path, backup.state.end.seq + 1, file_size(files, path))
    return Listing(path, False, (backup.state.cluster_id, "backup"), None, (segment,), backup=backup)


def _look_at_file(files: Files, path: Path) -> Listing:
    refuse_imports(files, path)
    fd = files.open_read(path)
    try:
        size = written_size(files, fd)
        try:
            header, _ = read_header(files, fd)
        except BadRecord as bad:
            # If the file contains a valid record, it is a segment with a corrupt header.
            found = Window(files, fd, min(size, SEARCHED_BYTES_MAX)).find(0, 1, SEQ_MAX)
            if found is None:
                raise LogError(f"{path} is not a kvnode log: {bad.reason}.") from None
            return Listing(path, False, ("?", "?"), None, (SegmentFile(path, found[1].first_seq, size),))
        refuse_newer(path, header)
        whose = header.cluster_id, header.node_id
        return Listing(path, False, whose, None, (SegmentFile(path, header.first_seq, size),))
    finally:
        files.close(fd)


def _describe_directory(files: Files, path: Path) -> str:
    names = files.listdir(path)
    if IDENTITY in names:
        return "all log segments are missing"
    below = sorted(str(found.parent) for found in path.glob(f"*/{IDENTITY}"))
    if below:
        return f"specify one of the data directories inside it: {', '.join(below[:5])}"
    return "it contains no log segments" if names else "it is empty"
