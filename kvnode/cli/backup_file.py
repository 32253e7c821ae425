"""A backup as `kvnode backup` makes it and `kvnode verify` shows it: one file, under its name only when it is whole."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from kvnode.backup.build import Summary, summarize
from kvnode.cli.common import Failure, Refusal, styled
from kvnode.cli.entries import time_text
from kvnode.cli.progress import Bar
from kvnode.cli.views import count
from kvnode.log.backup_format import is_backup
from kvnode.log.directory import LOCK, lock
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL, read_piece
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.record import BadRecord
from kvnode.parsing import clean

ARCHIVES = {0: (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK\x03\x04"), 257: (b"ustar",)}
"""What stands where in tar, zip and compressed files."""


def path_of(text: str) -> Path:
    """A path as people type it: blanks and quotes around it do not count, unless they are a part of its name. Of a
    link, where it leads. Raises Refusal."""
    try:
        path = Path(text) if text and Path(text).exists() else Path(clean(text)).expanduser()
        return path.resolve() if path.is_symlink() else path
    except (OSError, RuntimeError) as error:  # a name that is too long, a user that there is not
        raise Refusal(f"{text}: {error.strerror if isinstance(error, OSError) else error}") from None


def seems_backup(path: Path) -> bool:
    """Whether a path is that of a backup, be it damaged."""
    try:
        return path.is_file() and is_backup(REAL, path.resolve())
    except OSError:
        return False


def refuse_other_files(path: Path) -> None:
    """Raises Refusal unless it is a backup, be it damaged. Raises OSError."""
    if is_backup(REAL, path):
        return
    head = read_piece(REAL, path, 0, 512)
    if any(head[at:].startswith(signs) for at, signs in ARCHIVES.items()):
        raise Refusal(f"{path} is an archive: unpack it, and give what is in it")
    raise Refusal(f"{path} is not a backup, or damaged at its very beginning")


# Making one


def refuse_bad_target(path: Path) -> None:
    """Raises Refusal where no backup can be put."""
    if path.is_dir():
        raise Refusal(f"{path} is a directory: give the name of a file for the backup")
    if not path.parent.is_dir():
        raise Refusal(f"there is no directory {path.parent} for the backup")
    if (path.parent / IDENTITY).exists():
        raise Refusal(f"{path.parent} is a data directory: put the backup elsewhere")
    try:
        if path.exists() and not (path.is_file() and is_backup(REAL, path.resolve())):
            raise Refusal(f"{path} is there already, and is no backup: it is not replaced")
    except OSError as error:
        raise Refusal(f"can not read {path}: {error.strerror}") from None


@contextmanager
def unfinished(path: Path) -> Iterator[Path]:
    """A directory beside `path` for what is being made. It goes with the block; what an earlier one has left behind,
    whose process was killed, goes first. Raises Refusal, LockedError, OSError."""
    place = path.with_name(f"{path.name}.unfinished")
    place.mkdir(mode=0o700, exist_ok=True)
    if (names := REAL.listdir(place)) and LOCK not in names:
        raise Refusal(f"{place} is in the way, and is not of an earlier backup: it is not removed")
    try:
        lock_fd = lock(REAL, place)
    except LockedError:
        raise LockedError(f"another process is writing {path}") from None
    try:
        for name in REAL.listdir(place):
            if name != LOCK:
                REAL.unlink(place / name)
        yield place
    finally:
        shutil.rmtree(place, ignore_errors=True)
        REAL.unlock(lock_fd)


def told(summary: Summary, path: Path) -> str:
    """For who has just made it."""
    log = summary.log
    since = f", and its log from seq {log[0]:,} on" if log else ""
    return (
        f"{path}: {count(summary.keys, 'key')}, the state at seq {summary.end.seq:,} of {time_text(summary.time_ms)}"
        f"{since}; {count(summary.size, 'byte')}\ndigest {summary.digest}"
    )


# Verifying one


def verify_file(path: Path, *, as_json: bool) -> int:
    """Show what is in a backup, and whether it is whole; the exit code."""
    try:
        size = path.stat().st_size
        with tempfile.TemporaryDirectory(prefix="kvnode-verify-") as place, Bar("verifying", size) as report:
            found = _judge(path, Path(place) / "log", report.add)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Failure(f"can not read {error.filename or path}: {error.strerror}") from None
    click.echo(json.dumps(found, indent=2) if as_json else "\n".join(_lines(found)))
    return 0 if found["status"] == "OK" else 1


def _judge(path: Path, place: Path, report: Callable[[int], None]) -> dict[str, Any]:
    """What --json prints."""
    fields = ("cluster_id", "seq", "term", "time_ms", "keys", "bytes", "digest", "log", "damage")
    try:
        found = summarize(REAL, path, place, report)
    except BadRecord as bad:
        damage = {"offset": bad.offset, "reason": bad.reason}
        return {"file": str(path), "status": "FAILURE", **dict.fromkeys(fields), "damage": damage}
    log = None if found.log is None else {"first_seq": found.log[0], "last_seq": found.log[1]}
    end = found.end.seq, found.end.term, found.time_ms
    values = (found.cluster_id, *end, found.keys, found.size, found.digest, log, None)
    return {"file": str(path), "status": "OK", **dict(zip(fields, values, strict=True))}


def _lines(found: dict[str, Any]) -> Iterator[str]:
    if found["damage"] is not None:
        where = f"damaged at offset {found['damage']['offset']}: {found['damage']['reason']}"
        yield f"{styled('FAILURE ', fg='red')} file       {where}"
        yield ""
        yield "Nothing can be restored from it. Copy it anew, or take another backup."
        return
    log = found["log"]
    state = (
        f"{count(found['keys'], 'key')} at seq {found['seq']:,} of term {found['term']}, {time_text(found['time_ms'])}"
    )
    rows = {
        "file": f"whole, {count(found['bytes'], 'byte')}",
        "cluster": found["cluster_id"],
        "state": state,
        "digest": found["digest"],
        "log": f"from seq {log['first_seq']:,} to {log['last_seq']:,}" if log else "none: this state alone",
    }
    for name, text in rows.items():
        yield f"{styled('OK      ', fg='green')} {name:<10} {text}"
