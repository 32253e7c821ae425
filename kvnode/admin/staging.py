"""A locked directory in which a tool prepares files, so that an interrupted run leaves nothing that looks complete."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.log.directory import LOCK, lock
from kvnode.log.errors import LockedError
from kvnode.log.files import REAL


@contextmanager
def staging_directory(path: Path) -> Iterator[Path]:
    """Yield a locked staging directory next to `path`, and remove it afterwards.

    Files left there by a killed process are removed first. Raises Refusal, LockedError or OSError.
    """
    place = path.with_name(f"{path.name}.unfinished")
    place.mkdir(mode=0o700, exist_ok=True)
    if (names := REAL.listdir(place)) and LOCK not in names:
        raise Refusal(f"{place} exists and was not created by kvnode; move it away or use another file name")
    try:
        lock_fd = lock(REAL, place)
    except LockedError:
        raise LockedError(f"another process is writing {path}") from None
    try:
        for name in REAL.listdir(place):
            if name != LOCK:
                (shutil.rmtree if (place / name).is_dir() else REAL.unlink)(place / name)
        yield place
    finally:
        shutil.rmtree(place, ignore_errors=True)
        REAL.unlock(lock_fd)
