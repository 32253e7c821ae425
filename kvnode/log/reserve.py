"""The `reserve` file, which holds disk space that can be freed when the disk is full.

A node with a full disk must still be able to save its hard state, or the cluster might be unable to elect a leader. The
file is filled with random bytes, so that the file system cannot compress it or store it sparsely. Deleting the file
releases the space.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

from kvnode.log.errors import NoSpaceError
from kvnode.log.files import Files, file_size, replace_durably

NAME = "reserve"


class Reserve:
    """A reserve of `size` bytes in `directory`, or none if `size` is 0. Only `refill` creates the file."""

    def __init__(self, files: Files, directory: Path, size: int) -> None:
        self._files = files
        self._path = directory / NAME
        self._size = size
        self._is_there = self._size_there() == size

    def release(self) -> bool:
        """Delete the file to free its space. Return False if it did not exist."""
        if self._size_there() is None:
            return False
        self._files.unlink(self._path)
        # Some file systems free the space only once the deletion is durable.
        self._files.fsync_dir(self._path.parent)
        self._is_there = False
        return True

    def refill(self) -> bool:
        """Create the file if necessary. If the disk is full, leave no partial file and return False."""
        if not self._is_there and self._size:
            try:
                replace_durably(self._files, self._path, Random(self._size).randbytes(self._size))
            except NoSpaceError:
                return False
            self._is_there = True
        return True

    def _size_there(self) -> int | None:
        return file_size(self._files, self._path) if self._files.kind(self._path) == "file" else None
