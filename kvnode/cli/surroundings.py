"""What stands around the log in a data directory: who holds the lock, what does not belong there, what is kept aside.

Nothing is written and no lock is taken: who holds it stands in /proc/locks.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.log.directory import LOCK, has_remains, is_harmless, is_ours, is_strange, owners
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, read_file
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.reserve import NAME as RESERVE
from kvnode.log.viewing.listing import look_at

LOCKS = Path("/proc/locks")
TEMPORARY = ".tmp"
SNIFFED_BYTES = 4096


@dataclass(frozen=True, slots=True)
class Surroundings:
    """`holder`: the process that has the directory open. `remarks`: what somebody should have a look at. `discarded`:
    how many files are kept there, and their bytes. `owners`: (cluster id, node id) as the headers of the segments name
    them, each once. `is_new`: nothing was ever recorded there, its making was interrupted."""

    holder: int | None
    remarks: tuple[str, ...]
    discarded: tuple[int, int]
    owners: tuple[tuple[str, str], ...]
    is_new: bool


def look_around(directory: Path) -> Surroundings:
    """Raises OSError."""
    names = REAL.listdir(directory)
    holder = find_holder(directory / LOCK)
    sizes = [status.st_size for _, status in _statuses((directory / DISCARDED).glob("*"))]
    return Surroundings(
        holder=holder,
        remarks=tuple(_remarks(directory, names, is_open=holder is not None)),
        discarded=(len(sizes), sum(sizes)),
        owners=tuple(sorted(set(owners(REAL, directory)))),
        is_new=IDENTITY not in names and not has_remains(REAL, directory, names),
    )


def _remarks(directory: Path, names: list[str], *, is_open: bool) -> Iterator[str]:
    yield from (f"{name!r} is none of kvnode's files" for name in names if is_strange(name))
    ours = [directory / name for name in names if is_ours(name) and name != DISCARDED]
    found = dict(_statuses(path for path in ours if path.suffix != TEMPORARY))
    user = directory.stat().st_uid
    if owned := [path.name for path, status in found.items() if status.st_uid != user]:
        yield f"another user than the directory's owns {named(owned)}"
    if zeros := [path.name for path in found if path.name not in (LOCK, RESERVE) and _is_zeros(path)]:
        yield f"nothing but zeros stands in {named(zeros)}"
    for path, status in found.items():
        if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            yield f"{path.name} has mode {stat.S_IMODE(status.st_mode):04o}, so others can touch it"
    if not is_open:
        yield from (f"{path.name} was left behind, a start removes it" for path in ours if path.suffix == TEMPORARY)


def find_holder(lock: Path) -> int | None:
    """The id of the process that has locked the file, None where nobody has or the system does not tell."""
    try:
        status = lock.stat()
        owner = lock.read_text("ascii", "replace").strip()
        locks = LOCKS.read_text("ascii", "replace")  # 1: FLOCK  ADVISORY  WRITE 4711 fe:00:2146330 0 EOF
    except OSError:
        return None
    device = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}"
    for process, place in re.findall(rf"^\d+: FLOCK +\w+ +\w+ +(\d+) (\S+):{status.st_ino} ", locks, re.MULTILINE):
        # Some file systems (overlay, btrfs) show one device to stat and another one here.
        if place == device or process == owner:
            return int(process)
    return None


def refuse_no_directory(path: Path) -> None:
    """Raise LogError unless this is a data directory, in whatever state. Raises OSError."""
    names = [name for name in REAL.listdir(path) if not is_harmless(name)] if path.is_dir() else []
    if path.name == DISCARDED and (path.parent / IDENTITY).exists():
        raise LogError(
            f"{path} holds what was cut off a log, and nothing reads it. The data directory is {path.parent}."
        )
    if IDENTITY in names or (names and all(map(is_ours, names))):
        return
    log = look_at(path)  # which says of anything else what it is
    if log.backup:
        raise LogError(f"{path} is a backup or a checkpoint, not a data directory.")
    if not log.is_directory:
        raise LogError(
            f"{path} is one segment of a log, not a data directory: give {path.parent}. "
            "`kvnode inspect-log` reads a single segment."
        )


def named(things: list[str], separator: str = ", ") -> str:
    """The first ten of them, and how many more there are."""
    more = [f"and {len(things) - 10} more"] if len(things) > 10 else []
    return separator.join(things[:10] + more)


def _is_zeros(path: Path) -> bool:
    with suppress(OSError):  # the survey says so where it matters
        data = read_file(REAL, path, SNIFFED_BYTES)
        return bool(data) and not data.strip(b"\0")
    return False


def _statuses(paths: Iterator[Path]) -> Iterator[tuple[Path, os.stat_result]]:
    for path in paths:
        with suppress(FileNotFoundError):  # a running node has taken it away
            yield path, path.lstat()
