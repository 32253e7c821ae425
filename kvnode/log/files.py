"""The file system interface that the log uses. Tests replace it to record calls or inject failures.

Every method can raise OSError, and only short reads and writes are retried. Files are created with mode 0600 and
directories with mode 0700. Symbolic links are not followed.
"""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from kvnode import portability
from kvnode.log.errors import NoSpaceError

_COMMON: Final = os.O_CLOEXEC | os.O_NOFOLLOW


class Files(Protocol):
    """The file system calls that the log needs. `RealFiles` documents them."""

    def open_read(self, path: Path) -> int: ...
    def open_write(self, path: Path) -> int: ...
    def create(self, path: Path) -> int: ...
    def lock(self, path: Path) -> int: ...
    def unlock(self, fd: int) -> None: ...
    def close(self, fd: int) -> None: ...
    def size(self, fd: int) -> int: ...
    def pread(self, fd: int, count: int, offset: int) -> bytes: ...
    def pwrite(self, fd: int, data: bytes, offset: int) -> None: ...
    def truncate(self, fd: int, size: int) -> None: ...
    def truncate_unshared(self, path: Path, size: int) -> bool: ...
    def fsync(self, fd: int) -> None: ...
    def fdatasync(self, fd: int) -> None: ...
    def fsync_dir(self, path: Path) -> None: ...
    def drop_cache(self, fd: int) -> None: ...
    def rename(self, source: Path, target: Path) -> None: ...
    def unlink(self, path: Path) -> None: ...
    def mkdir(self, path: Path) -> None: ...
    def listdir(self, path: Path) -> list[str]: ...
    def kind(self, path: Path) -> str | None: ...
    def disk_space(self, path: Path) -> tuple[int, int]: ...


class RealFiles:
    """The implementation of `Files` that calls the operating system."""

    def open_read(self, path: Path) -> int:
        return os.open(path, os.O_RDONLY | _COMMON)

    def open_write(self, path: Path) -> int:
        """Open an existing file for reading and writing."""
        return os.open(path, os.O_RDWR | _COMMON)

    def create(self, path: Path) -> int:
        """Create a file, or truncate an existing one, and open it for reading and writing."""
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | _COMMON, 0o600)

    def lock(self, path: Path) -> int:
        """Lock a file until the returned descriptor is closed or the process exits.

        The process id is written to the file for operators to see. Raises BlockingIOError if the lock is already held.
        """
        fd = os.open(path, os.O_RDWR | os.O_CREAT | _COMMON, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(fd, 0)
            os.pwrite(fd, b"%d\n" % os.getpid(), 0)
        except BaseException:
            os.close(fd)
            raise
        return fd

    def unlock(self, fd: int) -> None:
        """Clear the process id and release the lock."""
        with suppress(OSError):
            os.ftruncate(fd, 0)
        os.close(fd)

    def close(self, fd: int) -> None:
        os.close(fd)

    def size(self, fd: int) -> int:
        return os.fstat(fd).st_size

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        """Read `count` bytes, or fewer if the file ends first."""
        data = os.pread(fd, count, offset)
        if len(data) == count or not data:
            return data
        pieces = [data]
        missing = count - len(data)
        while missing and (piece := os.pread(fd, missing, offset + count - missing)):
            pieces.append(piece)
            missing -= len(piece)
        return b"".join(pieces)

    def pwrite(self, fd: int, data: bytes, offset: int) -> None:
        """Write all of `data`. After an error any part of it may be in the file."""
        written = os.pwrite(fd, data, offset)
        if written < len(data):
            rest = memoryview(data)
            while written < len(data):
                written += os.pwrite(fd, rest[written:], offset + written)

    def truncate(self, fd: int, size: int) -> None:
        os.ftruncate(fd, size)

    def truncate_unshared(self, path: Path, size: int) -> bool:
        """Truncate a file unless it may have another name or another reader. Return whether it was truncated.

        Safety: A program that is copying the file, or has linked it into a backup, must keep all of its data."""
        fd = self.open_write(path)
        try:
            is_unshared = os.fstat(fd).st_nlink == 1 and portability.is_only_descriptor(fd)
            if is_unshared:
                self.truncate(fd, size)
            return is_unshared
        finally:
            self.close(fd)

    def fsync(self, fd: int) -> None:
        portability.fsync(fd)

    def fdatasync(self, fd: int) -> None:
        portability.fdatasync(fd)

    def fsync_dir(self, path: Path) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            portability.fsync(fd)
        finally:
            os.close(fd)

    def drop_cache(self, fd: int) -> None:
        """Evict the file's clean pages and disable readahead on `fd`, so that the next reads come from the disk.

        The whole file is evicted because the kernel may cache pages in groups of several megabytes, and it keeps any
        group that a range covers only in part. Readahead can also be several megabytes, and it delays the fsyncs of
        every node on the same disk.
        """
        portability.drop_cache(fd)

    def rename(self, source: Path, target: Path) -> None:
        source.rename(target)

    def unlink(self, path: Path) -> None:
        path.unlink()

    def mkdir(self, path: Path) -> None:
        path.mkdir(mode=0o700)

    def listdir(self, path: Path) -> list[str]:
        return sorted(os.listdir(path))  # noqa: PTH208 - names, not paths

    def kind(self, path: Path) -> str | None:
        """Return `file`, `directory`, `link` or `other`, or None if the path does not exist. Links are not followed."""
        try:
            mode = path.lstat().st_mode
        except (FileNotFoundError, NotADirectoryError):
            return None
        if stat.S_ISREG(mode):
            return "file"
        if stat.S_ISDIR(mode):
            return "directory"
        return "link" if stat.S_ISLNK(mode) else "other"

    def disk_space(self, path: Path) -> tuple[int, int]:
        """Return the available and the total size of the file system, in bytes."""
        state = os.statvfs(path)
        return state.f_bavail * state.f_frsize, state.f_blocks * state.f_frsize


REAL: Final = RealFiles()
CHUNK_BYTES: Final = 256 * 1024
"""The size of one read. Larger reads increase the tail latency of concurrent fsyncs on the same disk."""
SYNC_STEP_BYTES = 8 * 1024 * 1024
"""The distance between the fsyncs of `write_paced`. It is not Final, so that tests can lower it."""
PAGE_BYTES: Final = os.sysconf("SC_PAGESIZE")


def file_size(files: Files, path: Path) -> int:
    """Return the size of a file in bytes."""
    fd = files.open_read(path)
    try:
        return files.size(fd)
    finally:
        files.close(fd)


def write_paced(files: Files, fd: int, data: bytes, offset: int) -> None:
    """Write the next piece of a large file, and fsync it at intervals.

    The kernel would otherwise write gigabytes in one burst, and the log's fsyncs would wait behind them."""
    files.pwrite(fd, data, offset)
    if offset // SYNC_STEP_BYTES != (offset + len(data)) // SYNC_STEP_BYTES:
        files.fdatasync(fd)


def sync_and_evict(files: Files, path: Path) -> None:
    """Fsync a file and evict it from the page cache, so that the next reads come from the disk."""
    fd = files.open_read(path)
    try:
        files.fsync(fd)
        files.drop_cache(fd)
    finally:
        files.close(fd)


def read_piece(files: Files, path: Path, offset: int, size: int) -> bytes:
    """Read `size` bytes at `offset`, or fewer if the file ends first."""
    fd = files.open_read(path)
    try:
        return files.pread(fd, size, offset)
    finally:
        files.close(fd)


def read_file(files: Files, path: Path, bytes_max: int) -> bytes:
    """Read a file, up to `bytes_max` bytes."""
    fd = files.open_read(path)
    try:
        return files.pread(fd, min(files.size(fd), bytes_max), 0)
    finally:
        files.close(fd)


@contextmanager
def replacing(files: Files, path: Path) -> Iterator[int]:
    """Yield the descriptor of a temporary file that atomically and durably replaces `path` when the block ends.

    A crash leaves either the complete old file or the complete new one. On NoSpaceError the temporary file is deleted.
    """
    temporary = path.with_name(path.name + ".tmp")
    try:
        fd = files.create(temporary)
        try:
            yield fd
            files.fsync(fd)
        finally:
            files.close(fd)
        files.rename(temporary, path)
    except NoSpaceError:
        if files.kind(temporary) is not None:
            files.unlink(temporary)
        raise
    files.fsync_dir(path.parent)


def replace_durably(files: Files, path: Path, data: bytes) -> None:
    """Atomically and durably replace the contents of `path` with `data`."""
    with replacing(files, path) as fd:
        files.pwrite(fd, data, 0)


def make_directories(files: Files, path: Path) -> None:
    """Durably create a directory and any missing parents."""
    if files.kind(path) is None and path.parent != path:
        make_directories(files, path.parent)
        with suppress(FileExistsError):  # Nodes that start together may share a parent directory.
            files.mkdir(path)
        files.fsync_dir(path.parent)
