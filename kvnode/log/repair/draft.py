"""Writes a replacement for a segment file under a temporary name.

    write <name>.tmp -> fsync -> drop from the page cache -> read back and verify -> rename -> fsync the directory

Verifying and renaming are separate calls, so that a repair can prepare several files before it replaces any of them.
"""

from __future__ import annotations

from pathlib import Path

import google_crc32c

from kvnode.log.errors import DiskError, NoSpaceError
from kvnode.log.files import CHUNK_BYTES, Files
from kvnode.log.window import pieces_past_errors

PENDING_BYTES_MAX = 1024 * 1024


class Draft:
    """A replacement file being written. Append with `write` and `copy`, then call `finish` and `publish`."""

    def __init__(self, files: Files, path: Path) -> None:
        self.path = path
        self.size = 0
        self._files = files
        self.temporary = path.with_name(path.name + ".tmp")
        self._fd: int | None = files.create(self.temporary)
        self._checksum = 0
        self._written = 0
        self._pending: list[bytes] = []

    def write(self, data: bytes) -> None:
        self._pending.append(data)
        self.size += len(data)
        if self.size - self._written >= PENDING_BYTES_MAX:
            self._flush()

    def copy(self, source: Path, start: int, end: int) -> None:
        """Append bytes [start, end) of `source`, substituting zeros for any that cannot be read."""
        if self._files.kind(source) is None:  # The file is missing and is being rebuilt.
            self.write(bytes(end - start))
            return
        fd = self._files.open_read(source)
        try:
            for piece in pieces_past_errors(self._files, fd, start, end):
                self.write(piece)
        finally:
            self._files.close(fd)

    def finish(self) -> None:
        """Fsync the file and read it back from disk. Raises DiskError if the contents differ from what was written."""
        files, fd = self._files, self._open()
        self._flush()
        files.fsync(fd)
        files.drop_cache(fd)
        found = 0
        for start in range(0, self.size, CHUNK_BYTES):
            found = google_crc32c.extend(found, files.pread(fd, min(CHUNK_BYTES, self.size - start), start))
        if found != self._checksum or files.size(fd) != self.size:
            raise DiskError(f"{self.temporary} was corrupt when read back after fsync. Check the disk.")
        self._close()

    def publish(self) -> None:
        """Durably rename the file to its final name."""
        self._files.rename(self.temporary, self.path)
        self._files.fsync_dir(self.path.parent)

    def discard(self) -> None:
        """Close and delete the temporary file."""
        self._close()
        if self._files.kind(self.temporary) is not None:
            self._files.unlink(self.temporary)

    def _open(self) -> int:
        if self._fd is None:
            raise DiskError(f"{self.temporary} is closed.")
        return self._fd

    def _close(self) -> None:
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None

    def _flush(self) -> None:
        data = b"".join(self._pending)
        self._files.pwrite(self._open(), data, self._written)
        self._checksum = google_crc32c.extend(self._checksum, data)
        self._written += len(data)
        self._pending.clear()


def rewrite_with_patch(files: Files, path: Path, size: int, offset: int, patch: bytes) -> None:
    """Atomically replace a file with a copy of its first `size` bytes that has `patch` written at `offset`.

    Raises NoSpaceError (the file is unchanged), DiskError or OSError.
    """
    draft = Draft(files, path)
    try:
        draft.copy(path, 0, offset)
        draft.write(patch)
        draft.copy(path, offset + len(patch), size)
        draft.finish()
        draft.publish()
    except NoSpaceError:
        draft.discard()
        raise
