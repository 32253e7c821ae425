"""Writes keys, certificates and passwords: all of the files or none, and readable only by their owner."""

from __future__ import annotations

import os
import secrets
import signal
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from kvnode import portability
from kvnode.admin.errors import Failure, Refusal
from kvnode.log.files import RealFiles

GITIGNORE: Final = b"# This folder contains secrets.\n*\n"
_SIGNALS: Final = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


def write_files(files: Mapping[Path, bytes], replace: Collection[Path] = ()) -> None:
    """Write `files` and create their folders. Raises Refusal if one exists and is not in `replace`, or Failure.

    A replaced file keeps its owner and mode. It is replaced by a rename, after everything else has been written.
    """
    refuse_existing([path for path in files if path not in replace])
    created: list[Path] = []
    renames: dict[Path, Path] = {}
    path = Path()
    with _signals_deferred():
        try:
            for path, data in files.items():
                if _make_folder(path.parent, created):
                    hide_from_git(path.parent, created)
                if path in replace and path.exists():
                    target = path.resolve()
                    temporary = target.with_name(f".kvnode-{secrets.token_hex(8)}.tmp")
                    _create(temporary, data, created, like=target.stat())
                    renames[temporary] = target
                else:
                    _create(path, data, created)
            if _SIGNALS & signal.sigpending():
                raise Failure("interrupted; nothing was written")
            for temporary, path in renames.items():
                temporary.replace(path)
            for path in {each.parent for each in created}:
                with suppress(PermissionError):  # The parent of a new folder need not be readable.
                    RealFiles().fsync_dir(path)
        except BaseException as error:
            for each in reversed(created):
                with suppress(OSError):
                    each.rmdir() if each.is_dir() else each.unlink()
            if isinstance(error, OSError):
                raise Failure(f"cannot write {path}: {error.strerror}") from None
            raise


def hide_from_git(folder: Path, created: list[Path] | None = None) -> None:
    """Make git ignore a folder, unless it has its own rules. A new file is added to `created`. Raises OSError."""
    with suppress(FileExistsError):
        _create(folder / ".gitignore", GITIGNORE, [] if created is None else created)


def refuse_existing(paths: Collection[Path]) -> None:
    """Raise Refusal if one of the paths exists.

    Safety: An overwritten key or password cannot be recovered, and a running cluster may depend on it."""
    for path in paths:
        if os.path.lexists(path):
            raise Refusal(f"{path} already exists; nothing was written")


@contextmanager
def _signals_deferred() -> Iterator[None]:
    """Keep a signal from arriving between the creation of a file and its entry in the list for the cleanup."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def _make_folder(path: Path, created: list[Path]) -> bool:
    """Create a folder and its parents. Return False if it exists."""
    if path.exists():
        return False
    _make_folder(path.parent, created)
    path.mkdir(mode=0o700)
    created.append(path)
    path.chmod(0o700)  # The umask may have removed the owner's permissions.
    return True


def _create(path: Path, data: bytes, created: list[Path], like: os.stat_result | None = None) -> None:
    # Safety: The mode is restricted from the start, because a reader that has opened a file survives a chmod.
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    created.append(path)
    with os.fdopen(descriptor, "wb") as file:
        if like is not None:
            os.fchown(descriptor, like.st_uid, like.st_gid)
        os.fchmod(descriptor, 0o600 if like is None else stat.S_IMODE(like.st_mode))
        file.write(data)
        file.flush()
        portability.fsync(descriptor)
