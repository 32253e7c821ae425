"""Read and write backup files. log/backup_format.py describes the format."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path

from kvnode.admin.backup.source import IndexedRecords, LogSource
from kvnode.log.backup_format import HEAD, HEAD_BYTES_MAX, START, open_backup, trailer
from kvnode.log.checkpoint import Checkpoint, StoredState, read_checkpoint, write_state
from kvnode.log.files import Files, file_size
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, why_not_next
from kvnode.log.window import Window

INDEX_STEP_BYTES = 256 * 1024
"""The distance between the positions in a backup's log at which reading can start."""


def read_backup(files: Files, path: Path) -> LogSource:
    """Verify a whole backup file and return it as a source.

    Raises BadRecord, OSError, or ForeignLogError for a newer file format.
    """
    backup = open_backup(files, path)
    start, found = backup.start, backup.state
    end, end_ms = found.end, found.time_ms
    offset = start + found.size
    index = [(offset, end)]
    if start:
        for record in _records(files, path, offset, end):
            end, end_ms = RecordEnd(record.last_seq, record.term, record.checksum), record.time_ms
            offset += record.size
            if offset - index[-1][0] >= INDEX_STEP_BYTES:
                index.append((offset, end))

    def seek(seq: int) -> Iterator[Record]:
        nearest = index[bisect_right(index, seq, lo=1, key=lambda each: each[1].seq) - 1]
        return _records(files, path, *nearest) if start else iter(())

    return LogSource(
        path,
        found.cluster_id,
        found.end,
        found.time_ms,
        end,
        end_ms,
        file_size(files, path),
        has_log=start > 0,
        state=StoredState(files, path, start),
        records=IndexedRecords(seek),
    )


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
            end = RecordEnd(record.last_seq, record.term, record.checksum)
            offset += record.size
    finally:
        files.close(fd)


class BackupWriter:
    """Incrementally writes a backup that includes a log to an open file. The file is valid only after `finish`."""

    def __init__(self, files: Files, path: Path, fd: int) -> None:
        self.path = path
        self.size = 0
        self._files = files
        self._fd = fd
        self.add(HEAD)

    def write_state(self, source: LogSource) -> RecordEnd:
        """Write the initial state of `source` as the backup's checkpoint, and return its end."""
        entries = (entry for block in (source.state.blocks() if source.state else ()) for entry in block)
        about = source.cluster_id, source.begin, source.begin_ms
        self.size += write_state(self._files, self.path, self._fd, *about, entries, START).size
        return source.begin

    def end_state(self) -> Checkpoint:
        """Verify and return the checkpoint once all of its pieces have been added. Raises BadRecord."""
        return read_checkpoint(self._files, self.path, start=START)

    def finish(self, end: RecordEnd) -> None:
        """Write the trailer. `end` is the end of the last record."""
        self.add(trailer(end))

    def add(self, data: bytes) -> None:
        """Append raw bytes: the next piece of a checkpoint file, or records that follow the checkpoint."""
        self._files.pwrite(self._fd, data, self.size)
        self.size += len(data)
