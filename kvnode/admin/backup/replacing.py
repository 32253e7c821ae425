"""Decides whether a new backup may replace an existing file, and keeps the backup that it replaces."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from itertools import chain
from pathlib import Path

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import count
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.history.history import History, identity_of
from kvnode.admin.reporter import Reporter
from kvnode.log.backup_format import is_backup
from kvnode.log.checkpoint import key_entries
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.record import BadRecord

ADVICE = "Check the source, use another file name, or pass --replace"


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


def publish(made: Path, target: Path, reporter: Reporter, *, replace: bool, is_leaderless: bool) -> str:
    """Rename `made`, and return a line about the backup that was kept, or "". Raises Failure, LogError or OSError."""
    note = _keep_old(made, target, replace, is_leaderless, reporter) if target.exists() else ""
    REAL.rename(made, target)
    REAL.fsync_dir(target.parent)
    return note


def _keep_old(made: Path, target: Path, replace: bool, is_leaderless: bool, reporter: Reporter) -> str:
    new = read_backup(REAL, made)
    previous, corrupt = (target.with_name(f"{target.name}.{suffix}") for suffix in ("previous", "corrupt"))
    try:
        old = read_backup(REAL, target)
    except BadRecord as bad:  # Safety: It must not displace an intact backup.
        if not replace and (earlier := _intact(previous)):
            _check_succession(earlier, new, is_leaderless, reporter)
        _duplicate(target, corrupt, made.parent)
        reporter.warn(f"the replaced file is corrupt ({bad.reason}), and is kept as {corrupt}")
        return ""
    except LogError as error:
        if not replace:
            raise Refusal(f"{error} To replace that file, pass --replace") from None
        _duplicate(target, previous, made.parent)
        return f"the replaced backup is kept as {previous}"
    if not replace:
        _check_succession(old, new, is_leaderless, reporter)
    if (why := _why_dispensable(old, new)) and (earlier := _intact(previous)):
        return f"the replaced backup ({_describe(old)}) {why}, so {previous} is unchanged: {_describe(earlier)}"
    _duplicate(target, previous, made.parent)
    return f"the replaced backup is kept as {previous}: {_describe(old)}"


def _check_succession(old: History, new: History, is_leaderless: bool, reporter: Reporter) -> None:
    """A backup without an identity may come from the same cluster, before its upgrade to cluster version 3."""
    if old.cluster_id != new.cluster_id or identity_of(old) not in ("", identity_of(new)):
        raise Refusal(f"{old.path} is a backup of another cluster ({_describe(old)}), so nothing was written. {ADVICE}")
    if old.end.seq <= new.end.seq:
        return
    if is_leaderless:
        raise Failure(
            f"backup failed: the node has no leader and its log ends at seq {new.end.seq}, but {old.path} goes "
            f"up to seq {old.end.seq}. Use another file name"
        )
    if identity_of(old):
        raise Failure(
            f"backup failed: the source ends at seq {new.end.seq}, but {old.path} has the same cluster up to seq "
            f"{old.end.seq}. {ADVICE}"
        )
    reporter.warn("the new backup ends before the one that it replaces, so its source is behind or is another cluster")


def _why_dispensable(old: History, new: History) -> str:
    """Return why `old` is not worth displacing an earlier backup, as when a mistake is repeated, or ""."""
    if (old.cluster_id, old.begin, old.end) == (new.cluster_id, new.begin, new.end):
        return "equals the new one"
    keys = key_entries(chain.from_iterable(old.state.blocks() if old.state else ()))
    return "" if old.has_log or next(keys, None) else "has no keys"


def _intact(path: Path) -> History | None:
    with suppress(BadRecord, LogError):
        if path.is_file():
            return read_backup(REAL, path.resolve())
    return None


def _duplicate(path: Path, name: Path, staging: Path) -> None:
    """Give a file a second name durably. After a rename, a crash could leave no backup under the first one."""
    refuse_bad_target(name)
    staged = staging / "replaced"
    try:
        os.link(path, staged)
    except OSError:  # Some file systems have no hard links.
        with path.open("rb") as source, os.fdopen(REAL.create(staged), "wb") as copy:
            shutil.copyfileobj(source, copy)
            copy.flush()
            REAL.fsync(copy.fileno())
    REAL.rename(staged, name)
    REAL.fsync_dir(name.parent)


def _describe(backup: History) -> str:
    return f"seq {backup.end.seq}{', with the log' if backup.has_log else ''}; {count(backup.size, 'byte')}"
