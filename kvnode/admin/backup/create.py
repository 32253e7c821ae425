"""Creates a backup: reads a data directory or fetches from a running node, verifies the result and renames it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kvnode.admin.backup.replacing import publish, refuse_bad_target
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import ask_each, pinned_to_view
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.fetching.errors import FetchError
from kvnode.admin.history.backup_file import VerifiedBackup
from kvnode.admin.history.build import Summary, summarize, write_backup
from kvnode.admin.history.choose_node import (
    REQUEST_TIMEOUT_S,
    BackupPlan,
    choose_among,
)
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.history.download import download
from kvnode.admin.history.relation import directory_has, member_has
from kvnode.admin.logged_members import why_no_voter
from kvnode.admin.reporter import Reporter
from kvnode.admin.staging import staging_directory
from kvnode.config.members import Address
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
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
    return _back_up(directory, file, reporter, with_log=with_log, replace=replace)


def back_up_cluster(
    connector: Connector, addresses: Sequence[Address], file: Path, reporter: Reporter, *, with_log: bool, replace: bool
) -> Backup:
    """Back up through the first of `addresses` that can provide a backup. Raises Refusal or Failure."""
    refuse_bad_target(file)
    if len(addresses) > 1:
        connector = pinned_to_view(connector, ask_each(connector, map(str, addresses), REQUEST_TIMEOUT_S))
    plan = choose_among(connector, addresses, reporter)
    return _back_up(plan, file, reporter, with_log=with_log, replace=replace)


def _back_up(source: Path | BackupPlan, file: Path, reporter: Reporter, *, with_log: bool, replace: bool) -> Backup:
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
                _fetch(source, made, place / "fetched", reporter, with_log=with_log)
            with reporter.progress("verifying", made.stat().st_size) as progress:
                summary = summarize(REAL, made, made, progress.add)
            is_leaderless = plan is not None and not plan.is_committed
            source_log = partial(_source_has, source)
            kept = publish(made, target, source_log, reporter, replace=replace, is_leaderless=is_leaderless)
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


def _source_has(source: Path | BackupPlan, position: RecordEnd) -> bool | None:
    """The LogProbe of the directory or the member that has supplied the backup."""
    if isinstance(source, Path):
        return directory_has(source, position)
    with suppress(FetchError), closing(source.fetcher) as members:
        return members.ask(lambda member: member_has(member.fetch, position), is_patient=False)
    return None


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
    state = download(plan, made if with_log else fetched, reporter, from_oldest=with_log)
    if not with_log:
        source = VerifiedBackup(REAL, fetched, state).source(fetched)
        with reporter.progress("saving", source.size) as progress:
            write_backup(REAL, made, source, with_log=False, report=progress.add)
