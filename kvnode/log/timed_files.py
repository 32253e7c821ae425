"""A wrapper around `Files` that times every fsync and distinguishes a full disk from a disk failure.

`create`, `pwrite`, `rename` and `mkdir` raise NoSpaceError if the disk is full. `pwrite` may have written part of its
data by then, and the caller must roll that back. Every other OSError is fatal. That includes ENOSPC from an fsync,
because earlier writes may already have been lost.
"""

from __future__ import annotations

import errno
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kvnode.latencies import Latencies
from kvnode.log.errors import NoSpaceError
from kvnode.log.files import Files

ADVICE: Final = {
    errno.ENOSPC: "Free up space on that disk",
    errno.EDQUOT: "Free up space or raise the disk quota",
    errno.EFBIG: "Raise the file size limit (ulimit -f)",
}
SLOW_FSYNCS_MAX: Final = 100


@dataclass(slots=True)
class Counters:
    """Write statistics since the log was opened. An append is one write and one fdatasync for any number of records.

    `slow_fsyncs` holds (file name, milliseconds) for the most recent slow fsyncs. Another thread drains it.
    """

    appends: int = 0
    records: int = 0
    bytes_written: int = 0
    fsyncs: int = 0
    fsync_last_us: int = 0
    fsync_max_us: int = 0
    fsync_latencies: Latencies = field(default_factory=Latencies)
    slow_fsyncs: deque[tuple[str, int]] = field(default_factory=lambda: deque(maxlen=SLOW_FSYNCS_MAX))


class TimedFiles:
    """Wraps `files` and records its fsyncs in `counters`. An fsync that takes longer than `warn_ms` counts as slow."""

    def __init__(
        self, files: Files, counters: Counters, warn_ms: int, clock: Callable[[], float] = time.perf_counter
    ) -> None:
        self._files = files
        self._counters = counters
        self._warn_us = warn_ms * 1000
        self._clock = clock
        self._paths: dict[int, Path] = {}

    # Calls that can raise NoSpaceError

    def create(self, path: Path) -> int:
        try:
            fd = self._files.create(path)
        except OSError as error:
            _raise_if_disk_full(error, path)
            raise
        self._paths[fd] = path
        return fd

    def pwrite(self, fd: int, data: bytes, offset: int) -> None:
        try:
            self._files.pwrite(fd, data, offset)
        except OSError as error:
            _raise_if_disk_full(error, self._paths[fd])
            raise

    def rename(self, source: Path, target: Path) -> None:
        try:
            self._files.rename(source, target)
        except OSError as error:
            _raise_if_disk_full(error, target)
            raise

    def mkdir(self, path: Path) -> None:
        try:
            self._files.mkdir(path)
        except OSError as error:
            _raise_if_disk_full(error, path)
            raise

    # Timed calls

    def fsync(self, fd: int) -> None:
        before = self._clock()
        self._files.fsync(fd)
        self._took(before, fd)

    def fdatasync(self, fd: int) -> None:
        before = self._clock()
        self._files.fdatasync(fd)
        self._took(before, fd)

    def fsync_dir(self, path: Path) -> None:
        before = self._clock()
        self._files.fsync_dir(path)
        self._took(before, path)

    def _took(self, before: float, what: int | Path) -> None:
        took_us = int((self._clock() - before) * 1_000_000)
        counters = self._counters
        counters.fsyncs += 1
        counters.fsync_latencies.add(took_us)
        counters.fsync_last_us = took_us
        counters.fsync_max_us = max(counters.fsync_max_us, took_us)
        if took_us > self._warn_us:
            name = f"the directory {what.name}" if isinstance(what, Path) else self._paths[what].name
            counters.slow_fsyncs.append((name.removesuffix(".tmp"), took_us // 1000))

    # Calls that are passed through

    def open_read(self, path: Path) -> int:
        fd = self._files.open_read(path)
        self._paths[fd] = path  # A read-only descriptor can be fsynced too.
        return fd

    def open_write(self, path: Path) -> int:
        fd = self._files.open_write(path)
        self._paths[fd] = path
        return fd

    def lock(self, path: Path) -> int:
        return self._files.lock(path)

    def unlock(self, fd: int) -> None:
        self._files.unlock(fd)

    def close(self, fd: int) -> None:
        # Remove the entry first, because another thread may reuse the descriptor as soon as it is closed.
        self._paths.pop(fd, None)
        self._files.close(fd)

    def size(self, fd: int) -> int:
        return self._files.size(fd)

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        return self._files.pread(fd, count, offset)

    def truncate(self, fd: int, size: int) -> None:
        self._files.truncate(fd, size)

    def truncate_unshared(self, path: Path, size: int) -> bool:
        return self._files.truncate_unshared(path, size)

    def drop_cache(self, fd: int) -> None:
        self._files.drop_cache(fd)

    def unlink(self, path: Path) -> None:
        self._files.unlink(path)

    def listdir(self, path: Path) -> list[str]:
        return self._files.listdir(path)

    def kind(self, path: Path) -> str | None:
        return self._files.kind(path)

    def disk_space(self, path: Path) -> tuple[int, int]:
        return self._files.disk_space(path)


def _raise_if_disk_full(error: OSError, path: Path) -> None:
    """Raise NoSpaceError if `error` reports a full disk, an exhausted quota or a file size limit."""
    advice = ADVICE.get(error.errno or 0)
    if advice is not None:
        name = path.name.removesuffix(".tmp")
        raise NoSpaceError(
            f"Cannot write {name} in {path.parent}: {error.strerror}. {advice}. Writes then resume automatically."
        ) from error
