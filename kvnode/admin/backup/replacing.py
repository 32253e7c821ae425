"""Decides whether a new backup may replace an existing file, and keeps the backup that it replaces.

    The source's history            The replaced backup
    continues the file's            is kept as FILE.previous, until the next one
    contradicts it, or ends before  stays, and the command fails without --replace
    cannot be compared with it      is also kept as FILE.earlier-term, or as FILE.unconfirmed if no term has begun since

Safety: The last case may be a clone, but is every night's for a cluster that compacts its log daily. A clone begins a
term when it boots, so its later backups, which follow each other in that term, do not displace FILE.earlier-term.
"""

from __future__ import annotations

import dataclasses
import os
import shutil
from contextlib import suppress
from itertools import chain
from pathlib import Path

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import count
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.history.conflicts import committed_seq
from kvnode.admin.history.history import History
from kvnode.admin.history.relation import LogProbe, Outline, Relation, outline_of, relate, source_has
from kvnode.admin.reporter import Reporter
from kvnode.log.backup_format import is_backup
from kvnode.log.checkpoint import key_entries
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.mark import RecordEnd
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


def publish(
    made: Path, target: Path, source_log: LogProbe, reporter: Reporter, *, replace: bool, is_leaderless: bool
) -> str:
    """Rename `made`, and return what to say about the backup that was kept, or "". Raises Failure, LogError or OSError.

    `source_log` answers for the log that the source retains, which the new backup may lack."""
    note = _keep_old(made, target, source_log, replace, is_leaderless, reporter) if target.exists() else ""
    REAL.rename(made, target)
    REAL.fsync_dir(target.parent)
    return note


def _keep_old(
    made: Path, target: Path, source_log: LogProbe, replace: bool, is_leaderless: bool, reporter: Reporter
) -> str:
    new = read_backup(REAL, made)
    previous, corrupt = (target.with_name(f"{target.name}.{suffix}") for suffix in ("previous", "corrupt"))

    def check(old: History) -> str:
        """Raise Failure unless `old` may be replaced. If in doubt, keep it, and return a line that says so."""
        if replace or _is_continued(old, new, source_log, is_leaderless, reporter) or _why_dispensable(old, new):
            return ""
        name = target.with_name(f"{target.name}.{'unconfirmed' if old.end.term == new.end.term else 'earlier-term'}")
        _duplicate(Path(old.path), name, made.parent)
        return f"the source's log does not show that it continues the last backup, so {name} keeps that too"

    try:
        old = read_backup(REAL, target)
    except BadRecord as bad:  # Safety: It must not displace an intact backup.
        doubt = check(earlier) if not replace and (earlier := _intact(previous)) else ""
        _duplicate(target, corrupt, made.parent)
        reporter.warn(f"the replaced file is corrupt ({bad.reason}), and is kept as {corrupt}")
        return doubt
    except LogError as error:
        if not replace:
            raise Refusal(f"{error} To replace that file, pass --replace") from None
        _duplicate(target, previous, made.parent)
        return f"the replaced backup is kept as {previous}"
    doubt = check(old)
    if (why := _why_dispensable(old, new)) and (earlier := _intact(previous)):
        return f"the replaced backup ({_describe(old)}) {why}, so {previous} is unchanged: {_describe(earlier)}"
    _duplicate(target, previous, made.parent)
    return f"the replaced backup is kept as {previous}: {_describe(old)}\n{doubt}".rstrip()


def _is_continued(old: History, new: History, source_log: LogProbe, is_leaderless: bool, reporter: Reporter) -> bool:
    """Return whether the source is known to have all of `old`. Raises Failure if it must not replace that backup."""

    def in_log(position: RecordEnd) -> bool | None:
        return source_log(position) if position.seq < new.begin.seq else source_has(new, position)

    source, kept = dataclasses.replace(outline_of(new), in_log=in_log), outline_of(old)
    relation = relate(source, kept)
    # A backup without an identity may come from the same cluster, before its upgrade to cluster version 3.
    if relation is Relation.OTHER_CLUSTER or (kept.identity and not source.identity):
        raise Refusal(f"{old.path} is a backup of another cluster ({_describe(old)}), so nothing was written. {ADVICE}")
    if old.end.seq > new.end.seq:
        _refuse_earlier(old, new, bool(kept.identity), is_leaderless, reporter)
    elif relation is Relation.DIVERGED and not _may_be_truncated(old, source):
        raise Refusal(
            f"{old.path} has another history of this cluster ({_describe(old)}), so nothing was written. That happens "
            f"when a cluster is cloned or rolled back from snapshots. {ADVICE}"
        )
    return relation in (Relation.SAME, Relation.AHEAD)


def _may_be_truncated(old: History, source: Outline) -> bool:
    """Whether the source may differ only because a later leader has truncated the backup's uncommitted records."""
    committed = outline_of(old, committed_seq(old))
    return source.end.term > old.end.term and relate(source, committed) is not Relation.DIVERGED


def _refuse_earlier(old: History, new: History, has_identity: bool, is_leaderless: bool, reporter: Reporter) -> None:
    """Raise Failure for a new backup that ends before the old one, or warn if they may be of different clusters."""
    if is_leaderless:
        raise Failure(
            f"backup failed: the node has no leader and its log ends at seq {new.end.seq}, but {old.path} goes "
            f"up to seq {old.end.seq}. Use another file name"
        )
    if has_identity:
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
    staged = staging / f"replaced{name.suffix}"  # A rename between two links of one file leaves both.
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
