"""A store in a directory, which several processes may share, also over NFS or SMB. obstore's own does not fsync."""

from __future__ import annotations

import errno
import os
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from kvnode.admin.history.archive.stores.store import StoreFailure, StoreRefusal
from kvnode.log.files import REAL, make_directories
from kvnode.log.identity import NAME as IDENTITY

TEMPORARY = ".kvnode-upload-"
STALE_S = 3600
"""A temporary file of this age was left by a crash. A younger one may belong to another process."""
PAGE_NAMES = 100_000
"""A directory has no order, so each page of a listing reads all its names. A page takes about 13 MiB."""
_MISTAKES = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG)


class DirectoryStore:
    """A `Store` in a directory. The first write creates that, but not its parent. Symbolic links are followed."""

    def __init__(self, path: Path) -> None:
        self.location = str(path)
        self._path = path
        self._has_existed = False
        self._swept_at: dict[Path, float] = {}

    def create(self, name: str, data: bytes) -> bool:
        path = self._path / name
        with self._access("write to"):
            if (self._path / IDENTITY).exists():
                raise StoreRefusal(f"{self.location} is a data directory; keep the archive elsewhere")
            make_directories(REAL, path.parent)
            self._has_existed = True
            self._sweep(path.parent)
            is_new = not path.exists() and _write(path, data)
            REAL.fsync_dir(path.parent)
            return is_new

    def read(self, name: str) -> bytes | None:
        with self._access(f"read {name} in"), suppress(FileNotFoundError):
            return (self._path / name).read_bytes()
        return None

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        path = self._path / folder
        while True:
            with self._access("list"):
                names = _page(path, after)
                # Safety: The caller may rely on an object whose writer was killed just before it synced the folder.
                with suppress(OSError):  # The folder may be absent, or on a read-only medium.
                    REAL.fsync_dir(path)
                for name in names:
                    with suppress(FileNotFoundError):
                        yield name, os.stat(f"{path}/{name}").st_size  # noqa: PTH116 - A Path doubles the cost.
            if len(names) < PAGE_NAMES:
                return
            after = names[-1]

    def folders(self) -> list[str]:
        with self._access("list"):
            return sorted(entry.name for entry in _entries(self._path) if entry.is_dir())

    def delete(self, names: Sequence[str]) -> None:
        paths = [self._path / name for name in names]
        with self._access("delete from"):
            for path in paths:
                path.unlink(missing_ok=True)
            for folder in {path.parent for path in paths}:
                with suppress(FileNotFoundError):
                    REAL.fsync_dir(folder)

    @contextmanager
    def _access(self, action: str) -> Iterator[None]:
        """Translate errors, and check the directory first, so that nothing is written below an empty mount point."""
        failed = f"cannot {action} {self.location}"
        try:
            if self._path.exists():
                self._has_existed = True
            elif self._has_existed:
                raise StoreFailure(f"{failed}: the directory has disappeared. Mount or create it again")
            elif self._path.is_symlink():
                raise StoreRefusal(f"{failed}: it links to {self._path.readlink()}, which does not exist")
            elif not self._path.parent.exists():
                raise StoreRefusal(f"{failed}: the directory {self._path.parent} does not exist")
            yield
        except OSError as error:
            kind = StoreRefusal if error.errno in _MISTAKES else StoreFailure
            raise kind(f"{failed}: {error.strerror}") from None

    def _sweep(self, folder: Path) -> None:
        now = time.time()
        if now - self._swept_at.get(folder, 0) >= STALE_S:
            self._swept_at[folder] = now
            for path in (Path(entry) for entry in _entries(folder) if entry.name.startswith(TEMPORARY)):
                with suppress(OSError):
                    if now - path.lstat().st_mtime >= STALE_S:
                        path.unlink()


def _entries(folder: Path) -> Iterator[os.DirEntry[str]]:
    """Yield the entries of a folder.

    Unlike `Path.glob` and `Path.iterdir`, this does not hold all entries in memory."""
    with suppress(FileNotFoundError), os.scandir(folder) as entries:
        yield from entries


def _page(folder: Path, after: str) -> list[str]:
    """Return the first names of objects after `after`, in order."""
    names: list[str] = []
    last = None  # No later name can be on this page.
    for entry in _entries(folder):
        name = entry.name
        if name > after and (last is None or name < last) and not name.startswith(TEMPORARY) and entry.is_file():
            names.append(name)
            if len(names) == 2 * PAGE_NAMES:
                names = sorted(names)[:PAGE_NAMES]
                last = names[-1]
    return sorted(names)[:PAGE_NAMES]


def _write(path: Path, data: bytes) -> bool:
    """Return False if another process was faster. Safety: The file gets its name only when its content is durable."""
    temporary = path.with_name(TEMPORARY + secrets.token_hex(8))
    try:
        fd = REAL.create(temporary)
        try:
            REAL.pwrite(fd, data, 0)
            REAL.fsync(fd)
        finally:
            REAL.close(fd)
        try:
            os.link(temporary, path)
        except OSError:
            if path.exists():
                return False
            REAL.rename(temporary, path)  # Some file systems have no hard links.
        return True
    finally:
        with suppress(OSError):
            temporary.unlink()
