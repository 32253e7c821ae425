"""Creates a backup: reads a data directory or fetches from a running node, verifies the result and renames it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.admin.backup.replacing import publish, refuse_bad_target
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import ask_each, pinned_to_view
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Failure, OtherCluster, Refusal
from kvnode.admin.fetching.errors import (
    FetchError,
    NoMemberLeft,
    TlsRefused,
)
from kvnode.admin.history.backup_file import BackupWriter, VerifiedBackup
from kvnode.admin.history.build import Summary, summarize, write_backup
from kvnode.admin.history.choose_node import CERTIFICATE, CLIENT_PORT_ADVICE, REQUEST_TIMEOUT_S, BackupPlan, choose_node
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.history.download import fetch_backup
from kvnode.admin.logged_members import why_no_voter
from kvnode.admin.reporter import Reporter
from kvnode.config.members import Address
from kvnode.log.checkpoint import Checkpoint
from kvnode.log.directory import LOCK, lock
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord

NICENESS = 10
TRIES = 3
"""The number of attempts if a running node deletes files while its directory is read."""


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup that has been written and verified."""

    summary: Summary
    kept: str
    """A line about the backup that it replaced, or ""."""
    warning: str
    """Not empty if its log starts later than the node reported."""


def back_up_directory(directory: Path, file: Path, reporter: Reporter, *, with_log: bool, replace: bool) -> Backup:
    """Back up one node's log. Raises Refusal if the backup cannot start, or Failure if it fails later."""
    refuse_bad_target(file)
    return _back_up(Connector(), directory, file, reporter, with_log=with_log, replace=replace)


def back_up_cluster(
    connector: Connector, addresses: Sequence[Address], file: Path, reporter: Reporter, *, with_log: bool, replace: bool
) -> Backup:
    """Back up through the first of `addresses` that can provide a backup. Raises Refusal or Failure."""
    refuse_bad_target(file)
    plan = _choose_among(connector, addresses, reporter)
    return _back_up(connector, plan, file, reporter, with_log=with_log, replace=replace)


def fetch_committed_log(connector: Connector, addresses: Sequence[Address], file: Path, reporter: Reporter) -> None:
    """Write a backup with the log to a temporary file, without verifying it. Raises Refusal, Failure or OSError."""
    plan = _choose_among(connector, addresses, reporter)
    if not plan.is_committed:
        raise Failure("the cluster has lost its leader; repeat the command")
    with _fetching(connector, plan):
        _download(plan, file, reporter, from_oldest=True)


def fetch_log(
    connector: Connector, addresses: Sequence[Address], file: Path, reporter: Reporter, *, from_oldest: bool
) -> bool:
    """Like `fetch_committed_log`, but accept one member's log if there is no leader. Return whether it is committed."""
    plan = _choose_among(connector, addresses, reporter)
    with _fetching(connector, plan):
        _download(plan, file, reporter, from_oldest=from_oldest)
    return plan.is_committed


def _choose_among(connector: Connector, addresses: Sequence[Address], reporter: Reporter) -> BackupPlan:
    if len(addresses) > 1:
        connector = pinned_to_view(connector, ask_each(connector, map(str, addresses), REQUEST_TIMEOUT_S))
    problems = []
    for address in addresses:
        try:
            return choose_node(connector, address, addresses, reporter)
        except OtherCluster:
            raise
        except Refusal as error:
            problems.append(str(error))
    raise Refusal("\nkvnode: ".join(dict.fromkeys(problems)))


def _back_up(
    connector: Connector, source: Path | BackupPlan, file: Path, reporter: Reporter, *, with_log: bool, replace: bool
) -> Backup:
    plan = source if isinstance(source, BackupPlan) else None
    with suppress(OSError):  # Give priority to any nodes on this machine.
        os.nice(NICENESS)
    target = file.resolve()
    try:
        with staging_directory(target) as place:
            made = place / "backup"
            if isinstance(source, Path):
                _read(source, made, reporter, with_log=with_log)
            else:
                with _fetching(connector, source):
                    _fetch(source, made, place / "fetched", reporter, with_log=with_log)
            with reporter.progress("verifying", made.stat().st_size) as progress:
                summary = summarize(REAL, made, made, progress.add)
            is_leaderless = plan is not None and not plan.is_committed
            kept = publish(made, target, reporter, replace=replace, is_leaderless=is_leaderless)
    except LogError as error:
        raise Refusal(str(error)) from None
    except BadRecord as error:
        raise Failure(f"backup failed: {error}") from None
    except OSError as error:
        raise Failure(f"backup failed: {error.filename or target}: {error.strerror or error}") from None
    warning = ""
    if plan and summary.log and 0 < plan.restorable_seq < summary.log[0] - 1:
        warning = (
            f"the backup can be restored only from seq {summary.log[0] - 1}, although the node reported seq "
            f"{plan.restorable_seq}. If you need the earlier entries, try again or back up a data directory"
        )
    return Backup(summary, kept, warning)


@contextmanager
def _fetching(connector: Connector, plan: BackupPlan) -> Iterator[None]:
    try:
        yield
    except FetchError as error:
        if isinstance(error, NoMemberLeft) and error.has(TlsRefused):
            raise Refusal(f"{error}. {connector.certificate_advice(CERTIFICATE)}") from None
        advice = "" if plan.uses_client_port else f". {CLIENT_PORT_ADVICE}"
        raise Failure(f"backup failed: {error}{advice}") from None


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
                (shutil.rmtree if (place / name).is_dir() else REAL.unlink)(place / name)
        yield place
    finally:
        shutil.rmtree(place, ignore_errors=True)
        REAL.unlock(lock_fd)


def _read(directory: Path, made: Path, reporter: Reporter, *, with_log: bool) -> None:
    require_data_directory(directory)
    for tries_left in reversed(range(TRIES)):
        try:
            with reporter.progress("reading") as progress:
                copy = scan_directory(REAL, directory, progress=progress.of, from_oldest=with_log)
            if role := why_no_voter(copy.membership, copy.node_id):
                raise Refusal(
                    f"{directory} belongs to {copy.node_id}, which is {role}; back up a voter. If none is left, pass "
                    "this directory to `kvnode restore`"
                )
            with reporter.progress("saving", copy.size) as progress:
                write_backup(REAL, made, copy, with_log=with_log, report=progress.add)
        except (BadRecord, FileNotFoundError):
            if not tries_left:
                raise
        else:
            break
    if copy.why_no_older:
        reporter.warn(
            f"the backup can be restored only from seq {copy.begin.seq}, because {directory} has a gap: "
            f"{copy.why_no_older}. Other members may have the earlier entries"
        )
    if copy.why:
        reporter.note(
            f"the backup ends at seq {copy.end.seq} because {directory} has a gap: {copy.why}. Other "
            "members may have later entries"
        )


def _fetch(plan: BackupPlan, made: Path, fetched: Path, reporter: Reporter, *, with_log: bool) -> None:
    state = _download(plan, made if with_log else fetched, reporter, from_oldest=with_log)
    if not with_log:
        source = VerifiedBackup(REAL, fetched, state).source(fetched)
        with reporter.progress("saving", source.size) as progress:
            write_backup(REAL, made, source, with_log=False, report=progress.add)


def _download(plan: BackupPlan, path: Path, reporter: Reporter, *, from_oldest: bool) -> Checkpoint | None:
    """Write a backup with the whole retained log, or only with the log after the newest checkpoint.

    Return the checkpoint that was fetched and verified, if any."""
    fd = REAL.create(path)
    writers: list[BackupWriter] = []

    def begin() -> BackupWriter:
        REAL.truncate(fd, 0)
        writers.append(BackupWriter(REAL, path, fd))
        return writers[-1]

    try:
        with closing(plan.fetcher) as members, reporter.progress("fetching") as progress:
            about = {"from_oldest": from_oldest, "has_all": plan.has_all, "is_committed": plan.is_committed}
            fetch_backup(
                members,
                plan.cluster_id,
                begin,
                plan.target,
                restorable_seq=plan.restorable_seq,
                report=progress.of,
                **about,
            )
        REAL.fsync(fd)
    finally:
        REAL.close(fd)
    return writers[-1].verified_state
