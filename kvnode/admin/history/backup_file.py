"""Read and write backup files. log/backup_format.py describes the format."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from kvnode.admin.history.history import History, IndexedRecords, end_of
from kvnode.log.backup_format import HEAD, HEAD_BYTES_MAX, START, Backup, open_backup, trailer
from kvnode.log.checkpoint import Checkpoint, StoredState, read_checkpoint, write_state
from kvnode.log.files import Files, file_size, write_paced
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, why_not_next
from kvnode.log.window import Window

INDEX_STEP_BYTES = 256 * 1024
"""The distance between the positions in a backup's log at which reading can start."""


def read_backup(files: Files, path: Path) -> History:
    """Verify a whole backup file and return it as a source. Raises the errors of VerifiedBackup."""
    return VerifiedBackup(files, path).source(path)


class VerifiedBackup:
    """What reading a whole backup file has shown. It remains valid if the file is renamed."""

    def __init__(self, files: Files, path: Path, state: Checkpoint | None = None) -> None:
        """Read and verify the file.

        `state` is the `verified_state` of the file's writer, which saves reading the checkpoint again.

        Raises BadRecord, OSError, or ForeignLogError for a newer file format."""
        self._files, self._size = files, file_size(files, path)
        self._backup = backup = open_backup(files, path) if state is None else Backup(state, START)
        offset, last = backup.start + backup.state.size, None
        self._index = [(offset, backup.state.end)]
        """Offsets in the log, each with the end of the record before it."""
        for last in self._seek(path, 0):
            offset += last.size
            if offset - self._index[-1][0] >= INDEX_STEP_BYTES:
                self._index.append((offset, end_of(last)))
        self._end, self._end_ms = (end_of(last), last.time_ms) if last else (backup.state.end, backup.state.time_ms)

    def source(self, path: Path) -> History:
        """Return the file's history. `path` is the file's current name."""
        state = self._backup.state
        return History(
            path,
            state.cluster_id,
            state.end,
            state.time_ms,
            self._end,
            self._end_ms,
            self._size,
            has_log=self._backup.has_log,
            state=StoredState(self._files, path, self._backup.start, state.digest),
            records=IndexedRecords(partial(self._seek, path)),
        )

    def _seek(self, path: Path, seq: int) -> Iterator[Record]:
        nearest = self._index[bisect_right(self._index, seq, lo=1, key=lambda each: each[1].seq) - 1]
        return _records(self._files, path, *nearest) if self._backup.has_log else iter(())


def _records(files: Files, path: Path, offset: int, end: RecordEnd) -> Iterator[Record]:
    """Yield the records from `offset` on, which must continue `end`."""
    fd = files.open_read(path)
    try:
        size = files.size(fd)
        window = Window(files, fd, size)
        while size - offset > HEAD_BYTES_MAX or files.pread(fd, size - offset, offset) != trailer(end):
            if offset == size:
                raise BadRecord("the file is truncated", offset)
            record = window.record_at(offset)
            reason = why_not_next(record, end.seq, end.term, end.checksum)
            if reason is not None:
                raise BadRecord(reason, offset)
            yield record
            end = end_of(record)
            offset += record.size
    finally:
        files.close(fd)


class BackupWriter:
    """Incrementally writes a backup that includes a log to an open file. The file is valid only after `finish`."""

    def __init__(self, files: Files, path: Path, fd: int) -> None:
        self.path = path
        self.size = 0
        self.verified_state: Checkpoint | None = None
        self._files = files
        self._fd = fd
        self.add(HEAD)

    def write_state(self, source: History) -> RecordEnd:
        """Write the initial state of `source` as the backup's checkpoint, and return its end."""
        entries = (entry for block in (source.state.blocks() if source.state else ()) for entry in block)
        about = source.cluster_id, source.begin, source.begin_ms
        self.size += write_state(self._files, self.path, self._fd, *about, entries, START).size
        return source.begin

    def end_state(self) -> Checkpoint:
        """Verify and return the checkpoint once all of its pieces have been added. Raises BadRecord."""
        self.verified_state = read_checkpoint(self._files, self.path, start=START)
        return self.verified_state

    def finish(self, end: RecordEnd) -> None:
        """Write the trailer. `end` is the end of the last record."""
        self.add(trailer(end))

    def add(self, data: bytes) -> None:
        """Append raw bytes: the next piece of a checkpoint file, or records that follow the checkpoint."""
        write_paced(self._files, self._fd, data, self.size)
        self.size += len(data)
