"""Deletes large files in steps. Freeing a gigabyte at once would hold up appends for longer than an election timeout.

A file waits among the temporary files of the checkpoints. It therefore counts as space for the next checkpoint
(space.py), and the next start deletes it after a crash.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from kvnode.log.checkpoint import DIRECTORY
from kvnode.log.errors import NoSpaceError
from kvnode.log.files import Files, file_size

STEP_BYTES = 16 * 1024 * 1024
"""Freeing this much takes about 10 ms. It is not Final, so that tests can lower it."""


class Trash:
    """The files that compaction has removed from the log, and whose space has yet to be freed."""

    def __init__(self, files: Files, directory: Path) -> None:
        self.paths: list[Path] = []
        self._files = files
        self._place = directory / DIRECTORY

    def take(self, path: Path) -> None:
        """Remove a file's name. Safety: The caller must fsync its directory before `free_some` destroys the data."""
        with suppress(NoSpaceError, OSError):
            if file_size(self._files, path) > STEP_BYTES:
                target = self._place / f"{path.name}.deleted.tmp"
                self._files.rename(path, target)
                self.paths.append(target)
                return
        self._files.unlink(path)

    def free_some(self) -> None:
        if self.paths and not delete_some(self._files, self.paths[-1]):
            self.paths.pop()


def delete_some(files: Files, path: Path) -> bool:
    """Take one step toward deleting a file, and return whether it still exists."""
    with suppress(OSError):  # Deleting it at once may still work.
        size = file_size(files, path)
        if size > STEP_BYTES and files.truncate_unshared(path, size - STEP_BYTES):
            return True
    with suppress(FileNotFoundError):  # Both the node and its checkpoint process delete temporary files.
        files.unlink(path)
    return False
