"""Inspect a data directory apart from its log: the lock holder, unexpected files and discarded records.

This module writes nothing and takes no lock.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode import portability
from kvnode.admin.formatting import named
from kvnode.log.directory import LOCK, contains_data, is_ignored_file, is_kvnode_file, is_unexpected_file, owners
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, read_file
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.reserve import NAME as RESERVE
from kvnode.log.viewing.listing import list_log

TEMPORARY = ".tmp"
SNIFFED_BYTES = 4096


@dataclass(frozen=True, slots=True)
class DirectoryInfo:
    """Facts about a data directory apart from the contents of its log."""

    holder: int | None
    """The id of the process that holds the lock."""
    remarks: tuple[str, ...]
    """Warnings about files, for the operator."""
    discarded: tuple[int, int]
    """The number of files in discarded/ and their total size."""
    owners: tuple[tuple[str, str], ...]
    """The distinct (cluster id, node id) pairs in the segment headers."""
    is_new: bool
    """Whether initialization was interrupted before anything was written."""


def inspect_directory(directory: Path) -> DirectoryInfo:
    """Inspect the directory. Raises OSError."""
    names = REAL.listdir(directory)
    holder = find_holder(directory / LOCK)
    sizes = [status.st_size for _, status in _statuses((directory / DISCARDED).glob("[!.]*"))]
    return DirectoryInfo(
        holder=holder,
        remarks=tuple(_remarks(directory, names, is_open=holder is not None)),
        discarded=(len(sizes), sum(sizes)),
        owners=tuple(sorted(set(owners(REAL, directory)))),
        is_new=IDENTITY not in names and not contains_data(REAL, directory, names),
    )


def _remarks(directory: Path, names: list[str], *, is_open: bool) -> Iterator[str]:
    yield from (f"unexpected file {name!r}" for name in names if is_unexpected_file(name))
    ours = [directory / name for name in names if is_kvnode_file(name) and name != DISCARDED]
    found = dict(_statuses(path for path in ours if path.suffix != TEMPORARY))
    user = directory.stat().st_uid
    if owned := [path.name for path, status in found.items() if status.st_uid != user]:
        yield f"a user other than the directory's owner owns {named(owned)}"
    if zeros := [path.name for path in found if path.name not in (LOCK, RESERVE) and _is_zeros(path)]:
        yield f"only zero bytes found in {named(zeros)}"
    for path, status in found.items():
        if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            yield f"{path.name} has mode {stat.S_IMODE(status.st_mode):04o}, so other users can access it"
    if not is_open:
        yield from (
            f"{path.name} is left over and will be removed at startup" for path in ours if path.suffix == TEMPORARY
        )


def find_holder(lock: Path) -> int | None:
    """Return the id of the process that holds the lock, or None if there is none or the system does not report it."""
    try:
        return portability.lock_holder(lock)
    except OSError:
        return None


def require_data_directory(path: Path) -> None:
    """Raise LogError unless `path` is a data directory, even a corrupt one. May also raise OSError."""
    names = [name for name in REAL.listdir(path) if not is_ignored_file(name)] if path.is_dir() else []
    if path.name == DISCARDED and (path.parent / IDENTITY).exists():
        raise LogError(f"{path} only holds records that were removed from a log. The data directory is {path.parent}.")
    if IDENTITY in names or (names and all(map(is_kvnode_file, names))):
        return
    log = list_log(path)  # This raises a descriptive LogError for anything that is not a log.
    if log.backup:
        raise LogError(f"{path} is a backup or a checkpoint, not a data directory.")
    if not log.is_directory:
        raise LogError(
            f"{path} is a log segment, not a data directory; use {path.parent} instead. "
            "`kvnode inspect-log` reads a single segment."
        )


def _is_zeros(path: Path) -> bool:
    with suppress(OSError):  # The survey reports the read errors that matter.
        data = read_file(REAL, path, SNIFFED_BYTES)
        return bool(data) and not data.strip(b"\0")
    return False


def _statuses(paths: Iterator[Path]) -> Iterator[tuple[Path, os.stat_result]]:
    for path in paths:
        with suppress(FileNotFoundError):  # A running node may have deleted it.
            yield path, path.lstat()
