"""Real nodes on separate small disks. `fill("A", room_bytes)` fills a disk, and `free_space("A")` frees the space.

Each disk is a tmpfs or an ext4 image. On ext4, space is reserved by the write and allocated in whole blocks by the
fsync.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from tests.support.faults.cluster import FaultyCluster

DISK_BYTES = 16 * 1024 * 1024
PIECE_BYTES = 8192


class MountError(Exception):
    """A disk could not be mounted, usually for lack of privileges."""


def _run(*command: str) -> None:
    try:
        subprocess.run(command, capture_output=True, text=True, check=True)
    except FileNotFoundError:
        raise MountError(f"there is no {command[0]}") from None
    except subprocess.CalledProcessError as error:
        raise MountError(error.stderr.strip()) from None


class SmallDisks(FaultyCluster):
    """A cluster with a separate disk for each node. `kind` is tmpfs or ext4. Call `unmount` after `close`."""

    def __init__(
        self, directory: Path, ids: Iterable[str], options: Mapping[str, object] | None, library: Path, kind: str
    ) -> None:
        super().__init__(directory, ids, options, library)
        self._kind = kind
        self._mounted: list[Path] = []
        try:
            for id in self.ids:
                self._mount(self._disk(id))
        except BaseException:
            self.unmount()
            raise

    def _disk(self, id: str) -> Path:
        return self.directory / "disks" / id

    def data(self, id: str) -> Path:
        return self._disk(id) / "data"

    def _mount(self, disk: Path) -> None:
        disk.mkdir(parents=True)
        if self._kind == "tmpfs":
            _run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "kvnode-test", str(disk))
        else:
            image = disk.with_suffix(".img")
            with image.open("wb") as file:
                file.truncate(DISK_BYTES)
            _run("mkfs.ext4", "-q", "-m", "0", str(image))
            _run("mount", "-o", "loop", str(image), str(disk))
        self._mounted.append(disk)

    def resize(self, id: str, size: int) -> None:
        """Change the size of a tmpfs disk."""
        _run("mount", "-o", f"remount,size={size}", str(self._disk(id)))

    def fail(self, id: str) -> None:
        """Abort an ext4 file system, as its driver does after a device failure. It becomes read-only."""
        _run("mount", "-o", "remount,abort", str(self._disk(id)))

    def remount(self, id: str) -> None:
        """Remount a failed disk to make it writable again. The disk must not be in use."""
        _run("umount", str(self._disk(id)))
        _run("mount", "-o", "loop", str(self._disk(id).with_suffix(".img")), str(self._disk(id)))

    def unmount(self) -> None:
        while self._mounted:
            subprocess.run(["umount", str(self._mounted.pop())], check=True)

    def _ballast(self, id: str) -> Path:
        return self._disk(id) / "ballast"

    def fill(self, id: str, free_bytes: int = 0) -> None:
        """Fill the disk until about `free_bytes` remain. The node may use some of that space meanwhile."""
        with self._ballast(id).open("wb") as ballast:
            size = 0
            while (left := self._free_bytes(id) - free_bytes) >= PIECE_BYTES:
                with suppress(OSError):  # The node took the space first.
                    os.posix_fallocate(ballast.fileno(), size, min(left, DISK_BYTES // 8))
                    size += min(left, DISK_BYTES // 8)

    def _free_bytes(self, id: str) -> int:
        state = os.statvfs(self._disk(id))
        return state.f_bavail * state.f_frsize

    def free_space(self, id: str) -> None:
        self._ballast(id).unlink()

    def is_full(self, id: str) -> bool:
        """Whether the node reports that its disk is full."""
        return bool(self.info(id, "persistence")["disk_full"])
