"""An in-memory disk that simulates crashes, I/O errors and a full disk. It implements `kvnode.log.files.Files`.

Writes go to a simulated page cache and become durable only when they are fsynced. A failed fsync marks the dirty pages
as clean without writing them. They stay readable until the cache is dropped, but no later fsync writes them (Rebello et
al., "Can Applications Recover from fsync Failures?", ATC 2020).

`after_crash(model)` returns the disk that a node finds when it restarts. The crash model decides what survives:

    kept             everything, because only the process was killed and the page cache is intact
    synced           only file contents and directory entries that were fsynced
    torn_512         a random mix of old and new 512-byte sectors for each unsynced write
    torn_4096        the same with 4096-byte pages
    renames_first    all directory entries, but only fsynced file contents
    entries_missing  all file contents, but only fsynced directory entries
    zero_tail        the new file sizes, with the fsynced contents padded with zeros
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Hashable
from pathlib import Path
from random import Random

PAGE_BYTES = 4096
MODELS = ("kept", "synced", "torn_512", "torn_4096", "renames_first", "entries_missing", "zero_tail")


class PowerFailure(BaseException):
    """Simulates a power failure just before a disk operation takes effect."""


class MemoryFile:
    """A file's cached contents (`data`) and durable contents (`synced`). Reads fail at the `unreadable` offsets."""

    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)
        self.synced = bytes(data)
        self.unreadable: set[int] = set()
        self.lost_pages: set[int] = set()
        """Pages that a failed fsync marked as clean without writing them."""

    def write(self, data: bytes, offset: int) -> None:
        self.data.extend(bytes(max(0, offset - len(self.data))))
        self.data[offset : offset + len(data)] = data
        if self.lost_pages:  # A write makes the whole page dirty again.
            self.lost_pages.difference_update(range(offset // PAGE_BYTES, (offset + len(data)) // PAGE_BYTES + 1))
        if self.unreadable:  # Overwritten bytes become readable again.
            self.unreadable.difference_update(range(offset, offset + len(data)))

    def syncable_data(self) -> bytes:
        """Return the contents that a successful fsync would make durable: the cache without the lost pages."""
        if not self.lost_pages:
            return bytes(self.data)
        found = bytearray(self.data)
        for start in (page * PAGE_BYTES for page in self.lost_pages):
            size = min(PAGE_BYTES, len(found) - start)
            found[start : start + size] = self.synced[start : start + size].ljust(size, b"\0")
        return bytes(found)

    def sync(self) -> None:
        self.synced = self.syncable_data()

    def fail_to_sync(self) -> None:
        for page in range(-(-len(self.data) // PAGE_BYTES)):
            place = slice(page * PAGE_BYTES, (page + 1) * PAGE_BYTES)
            if self.data[place] != self.synced[place]:
                self.lost_pages.add(page)

    def drop_cache(self) -> None:
        self.data[:] = self.syncable_data()
        self.lost_pages.clear()

    def truncate(self, size: int) -> None:
        del self.data[size:]
        self.unreadable = {at for at in self.unreadable if at < size}
        self.lost_pages = {page for page in self.lost_pages if page * PAGE_BYTES < size}


Directory = dict[str, "MemoryFile | None"]  # None stands for a subdirectory.


def _split(path: Path | str) -> tuple[str, str]:
    """Return the parent directory and the name. They are strings because creating and hashing a Path is slow."""
    directory, slash, name = str(path).rpartition("/")
    return directory or slash, name


class MemoryDisk:
    """A file system in memory that records every modifying operation and can inject a fault at any of them.

    `calls` lists those operations as (operation, file name). The faults refer to them by their index in that list:

    - `stop_at`: this call raises PowerFailure.
    - `fail_at`: these calls raise the given errors. A failed write still stores the fraction `part_written` of its
      data.
    - `on_call`: a callback that runs before each call takes effect.

    `capacity` limits the total size of all files, in bytes. A write that exceeds it stores what fits and raises ENOSPC.
    Creating a file needs at least 1 free byte.
    """

    def __init__(self) -> None:
        self.cached: dict[str, Directory] = {"/": {}}
        self.synced: dict[str, Directory] = {"/": {}}
        self.calls: list[tuple[str, str]] = []
        self.stop_at: int | None = None
        self.on_call: Callable[[], object] | None = None
        self.fail_at: dict[int, OSError] = {}
        self.part_written = 0.0
        self.capacity: int | None = None
        self.reported_size = 0  # The total disk size that `disk_space` reports.
        self._open: dict[int, tuple[Path, MemoryFile]] = {}
        self._next_fd = 100
        self._locks: dict[int, Path] = {}

    def __repr__(self) -> str:
        return f"disk after {len(self.calls)} calls"

    # Methods for tests.

    def after_crash(self, model: str, seed: int = 0) -> MemoryDisk:
        """Return a new disk with the contents that would survive a crash now, under the given crash model."""
        disk = MemoryDisk()
        names = self.synced if model in ("synced", "entries_missing") else self.cached
        for path, directory in names.items():
            entries: Directory = {}
            for name, file in directory.items():
                entries[name] = None if file is None else _file_after_crash(file, model, Random(f"{seed}{name}"))
            disk.cached[path] = entries
            disk.synced[path] = dict(entries)
        return disk

    def copy(self) -> MemoryDisk:
        """Return a copy of the disk with everything synced and no open files."""
        return self.after_crash("kept")

    def contents(self) -> dict[str, bytes]:
        """Return the contents of every file except lock files, by path."""
        return {
            f"{path.rstrip('/')}/{name}": bytes(file.data)
            for path, directory in self.cached.items()
            for name, file in directory.items()
            if file is not None and name != "lock"
        }

    def state(self) -> Hashable:
        """Return a key for deduplicating crashed disks. Recovery behaves the same on disks with equal keys."""
        return tuple(
            (path, name, file and (bytes(file.data), file.synced, *map(frozenset, (file.lost_pages, file.unreadable))))
            for path, directory in sorted(self.cached.items())
            for name, file in [("", None), *sorted(directory.items())]
        )

    def file(self, path: Path | str) -> MemoryFile:
        directory, name = _split(path)
        file = self.cached.get(directory, {}).get(name)
        if file is None:
            raise FileNotFoundError(2, "No such file or directory", str(path))
        return file

    def put(self, path: Path | str, data: bytes) -> None:
        """Durably replace a file's contents, as bit rot or an operator would."""
        directory, name = _split(path)
        self.cached[directory][name] = self.synced[directory][name] = MemoryFile(data)

    def remove(self, path: Path | str) -> None:
        directory, name = _split(path)
        del self.cached[directory][name], self.synced[directory][name]

    @property
    def bytes_used(self) -> int:
        files = {id(file): file for directory in self.cached.values() for file in directory.values()}
        return sum(len(file.data) for file in files.values() if file is not None)

    # The Files interface.

    def open_read(self, path: Path) -> int:
        return self._opened(path, self.file(path))

    def open_write(self, path: Path) -> int:
        return self._opened(path, self.file(path))

    def create(self, path: Path) -> int:
        directory, name = _split(path)
        self._call("create", name)
        if self.capacity is not None and name not in self.cached[directory] and self.bytes_used >= self.capacity:
            raise OSError(errno.ENOSPC, "No space left on device", str(path))
        file = self.cached[directory].setdefault(name, MemoryFile())
        assert file is not None
        file.truncate(0)
        return self._opened(path, file)

    def lock(self, path: Path) -> int:
        if path in self._locks.values():
            raise BlockingIOError(11, "Resource temporarily unavailable", str(path))
        directory, name = _split(path)
        file = self.cached[directory].setdefault(name, MemoryFile(b"4711\n"))
        assert file is not None
        fd = self._opened(path, file)
        self._locks[fd] = path
        return fd

    def unlock(self, fd: int) -> None:
        self.close(fd)

    def close(self, fd: int) -> None:
        del self._open[fd]
        self._locks.pop(fd, None)

    def size(self, fd: int) -> int:
        return len(self._open[fd][1].data)

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        path, file = self._open[fd]
        if any(offset <= at < offset + count for at in file.unreadable):
            raise OSError(errno.EIO, "Input/output error", str(path))
        return bytes(file.data[offset : offset + count])

    def pwrite(self, fd: int, data: bytes, offset: int) -> None:
        path, file = self._open[fd]
        try:
            self._call("pwrite", path.name)
        except OSError:
            file.write(data[: int(len(data) * self.part_written)], offset)
            raise
        growth = offset + len(data) - len(file.data)
        if self.capacity is not None and growth > 0 and (lacking := self.bytes_used + growth - self.capacity) > 0:
            file.write(data[: max(0, len(data) - lacking)], offset)
            raise OSError(errno.ENOSPC, "No space left on device", str(path))
        file.write(data, offset)

    def truncate(self, fd: int, size: int) -> None:
        path, file = self._open[fd]
        self._call("truncate", path.name)
        file.truncate(size)

    def truncate_unshared(self, path: Path, size: int) -> bool:
        file = self.file(path)
        if any(other is file for _, other in self._open.values()):
            return False
        self._call("truncate", path.name)
        file.truncate(size)
        return True

    def fsync(self, fd: int) -> None:
        self._sync("fsync", fd)

    def fdatasync(self, fd: int) -> None:
        self._sync("fdatasync", fd)

    def fsync_dir(self, path: Path) -> None:
        self._call("fsync_dir", path.name)
        self.synced[str(path)] = dict(self.cached[str(path)])

    def drop_cache(self, fd: int) -> None:
        path, file = self._open[fd]
        self._call("drop_cache", path.name)
        file.drop_cache()

    def rename(self, source: Path, target: Path) -> None:
        self._call("rename", f"{source.name} {target.name}")
        (source_directory, source_name), (target_directory, target_name) = _split(source), _split(target)
        self.cached[target_directory][target_name] = self.cached[source_directory].pop(source_name)

    def unlink(self, path: Path) -> None:
        directory, name = _split(path)
        self.file(path)
        self._call("unlink", name)
        del self.cached[directory][name]

    def mkdir(self, path: Path) -> None:
        directory, name = _split(path)
        self._call("mkdir", name)
        self.cached[directory][name] = None
        self.cached.setdefault(str(path), {})
        self.synced.setdefault(str(path), {})

    def listdir(self, path: Path) -> list[str]:
        return sorted(self.cached[str(path)])

    def kind(self, path: Path) -> str | None:
        directory, name = _split(path)
        if not name:
            return "directory"
        names = self.cached.get(directory, {})
        if name not in names:
            return None
        return "directory" if names[name] is None else "file"

    def disk_space(self, path: Path) -> tuple[int, int]:
        return 1 << 60 if self.capacity is None else self.capacity - self.bytes_used, self.reported_size

    def _sync(self, name: str, fd: int) -> None:
        path, file = self._open[fd]
        try:
            self._call(name, path.name)
        except OSError:
            file.fail_to_sync()
            raise
        file.sync()

    def _opened(self, path: Path, file: MemoryFile) -> int:
        self._next_fd += 1
        self._open[self._next_fd] = (path, file)
        return self._next_fd

    def _call(self, name: str, what: str) -> None:
        if len(self.calls) == self.stop_at:
            raise PowerFailure
        if self.on_call is not None:
            self.on_call()
        self.calls.append((name, what))
        error = self.fail_at.get(len(self.calls) - 1)
        if error is not None:
            raise error


def crashes(disk: MemoryDisk, act: Callable[[MemoryDisk], object]) -> list[tuple[MemoryDisk, str]]:
    """Run `act` and return the disks that a crash could leave, each with a description of the crash.

    A crash is simulated before each disk operation and after the last one, under every crash model. Duplicates are
    dropped, because most models leave the same state at every point between two fsyncs.
    """
    found: dict[Hashable, tuple[MemoryDisk, str]] = {}

    def crash() -> None:
        stop_at = len(disk.calls)
        for model in MODELS:
            left = disk.after_crash(model, stop_at)
            found.setdefault(left.state(), (left, f"crash before call {stop_at} {disk.calls[-1:]}, model {model}"))

    disk.on_call = crash
    act(disk)
    crash()
    disk.on_call = None
    return [*found.values()]


def _file_after_crash(file: MemoryFile, model: str, random: Random) -> MemoryFile:
    """Return the file as it is after a crash under `model`."""
    if model != "kept":
        return MemoryFile(_content(file, model, random))
    found = MemoryFile(bytes(file.data))
    found.synced, found.lost_pages = file.syncable_data(), set(file.lost_pages)
    return found


def _content(file: MemoryFile, model: str, random: Random) -> bytes:
    new, old = file.syncable_data(), file.synced
    if model == "entries_missing" or new == old:
        return new
    if model in ("synced", "renames_first"):
        return old
    if model == "zero_tail":
        return old[: len(new)].ljust(len(new), b"\0")
    return _torn(old, new, int(model.removeprefix("torn_")), random)


def _torn(old: bytes, new: bytes, sector: int, random: Random) -> bytes:
    size = random.choice((len(old), len(new)))
    old, new = old.ljust(size, b"\0")[:size], new.ljust(size, b"\0")[:size]
    return b"".join(random.choice((old, new))[at : at + sector] for at in range(0, size, sector))
