"""Backup files on the command line: path checks, the staging directory, and the report of `kvnode verify FILE`."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kvclient.cli.terminal import echo, joined, styled
from kvnode.admin.backup.build import Summary, summarize
from kvnode.cli.common import Failure, Refusal
from kvnode.cli.inspect_log.entries import time_text
from kvnode.cli.inspect_log.views import count
from kvnode.cli.progress import Bar
from kvnode.config.parsing import clean
from kvnode.log.backup_format import is_backup
from kvnode.log.directory import LOCK, lock
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL, read_piece
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.record import BadRecord

ARCHIVES = {0: (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK\x03\x04"), 257: (b"ustar",)}
"""The magic numbers of tar, zip and compressed files, by offset."""


def path_of(text: str) -> Path:
    """Resolve a path argument, following a symbolic link. Raises Refusal.

    Surrounding whitespace and quotes are stripped unless a file with the literal name exists.
    """
    try:
        path = Path(text) if text and Path(text).exists() else Path(clean(text)).expanduser()
        return path.resolve() if path.is_symlink() else path
    except (OSError, RuntimeError) as error:  # The name is too long, or ~user does not exist.
        raise Refusal(f"{text}: {error.strerror if isinstance(error, OSError) else error}") from None


def seems_backup(path: Path) -> bool:
    """Whether `path` is a backup file, even a corrupt one."""
    try:
        return path.is_file() and is_backup(REAL, path.resolve())
    except OSError:
        return False


def refuse_other_files(path: Path) -> None:
    """Raise Refusal unless `path` is a backup file, even a corrupt one. May also raise OSError."""
    if is_backup(REAL, path):
        return
    head = read_piece(REAL, path, 0, 512)
    if any(head[at:].startswith(signs) for at, signs in ARCHIVES.items()):
        raise Refusal(f"{path} is an archive; unpack it first")
    raise Refusal(f"{path} is not a backup, or its header is corrupt")


# Writing a backup


def refuse_bad_target(path: Path) -> None:
    """Raise Refusal if a backup cannot be written to `path`."""
    if path.is_dir():
        raise Refusal(f"{path} is a directory; expected a file name for the backup")
    if not path.parent.is_dir():
        raise Refusal(f"the target directory {path.parent} does not exist")
    if (path.parent / IDENTITY).exists():
        raise Refusal(f"{path.parent} is a data directory; write the backup elsewhere")
    try:
        if path.exists() and not (path.is_file() and is_backup(REAL, path.resolve())):
            raise Refusal(f"{path} exists and is not a backup; refusing to overwrite it")
    except OSError as error:
        raise Refusal(f"cannot read {path}: {error.strerror}") from None


@contextmanager
def staging_directory(path: Path) -> Iterator[Path]:
    """Yield a locked staging directory next to `path`, and remove it afterwards.

    Files left there by a killed process are removed first. Raises Refusal, LockedError or OSError.
    """
    place = path.with_name(f"{path.name}.unfinished")
    place.mkdir(mode=0o700, exist_ok=True)
    if (names := REAL.listdir(place)) and LOCK not in names:
        raise Refusal(f"{place} exists and was not created by `kvnode backup`; move it away or use another file name")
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


def describe_backup(summary: Summary, path: Path, kept: str) -> str:
    """Describe a backup that was just written. `kept` is a line about the one that it replaced, or ""."""
    log = summary.log
    since = f", with the log from seq {log[0]:,}" if log else ""
    written = (
        f"{path}: {count(summary.keys, 'key')} at seq {summary.end.seq} ({time_text(summary.time_ms)})"
        f"{since}; {count(summary.size, 'byte')}"
    )
    return "\n".join(filter(None, [written, kept, f"digest {summary.digest}"]))


# Verifying a backup


def verify_file(path: Path, *, as_json: bool) -> int:
    """Verify a backup, print the report and return the exit code."""
    try:
        size = path.stat().st_size
        with tempfile.TemporaryDirectory(prefix="kvnode-verify-") as place, Bar("verifying", size) as report:
            found = _check(path, Path(place) / "log", report.add)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Failure(f"cannot read {error.filename or path}: {error.strerror}") from None
    echo(json.dumps(found, indent=2) if as_json else joined(_lines(found)))
    return 0 if found["status"] == "OK" else 1


def _check(path: Path, place: Path, report: Callable[[int], None]) -> dict[str, Any]:
    """Build the JSON report."""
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
        where = f"corrupt at offset {found['damage']['offset']}: {found['damage']['reason']}"
        yield styled("FAILURE ", f" file       {where}", fg="red")
        yield ""
        yield "This backup cannot be restored. Copy the file again or take a new backup."
        return
    log = found["log"]
    state = (
        f"{count(found['keys'], 'key')} at seq {found['seq']} of term {found['term']}, {time_text(found['time_ms'])}"
    )
    rows = {
        "file": f"intact, {count(found['bytes'], 'byte')}",
        "cluster": found["cluster_id"],
        "state": state,
        "digest": found["digest"],
        "log": f"from seq {log['first_seq']} to {log['last_seq']}" if log else "not included",
    }
    for name, text in rows.items():
        yield styled("OK      ", f" {name:<10} {text}", fg="green")
