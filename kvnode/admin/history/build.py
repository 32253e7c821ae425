"""Writes the state of a history as a backup or as the first checkpoint of a new cluster, and summarizes such a file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from kvnode import versions
from kvnode.admin.history.backup_file import BackupWriter, read_backup
from kvnode.admin.history.history import (
    History,
    Report,
    State,
    first_identity,
    ignore_progress,
    settings_in,
    split_preamble,
)
from kvnode.admin.logged_members import last_membership
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.checkpoint import write_checkpoint, write_state
from kvnode.log.errors import LogError
from kvnode.log.files import Files, make_directories
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord
from kvnode.membership import Membership
from kvnode.node.checkpoint_builder.changes import Preamble
from kvnode.store.commands import pause
from kvnode.store.effects import Entry
from kvnode.store.setting_names import USER
from kvnode.store.stored_digest import digest_of_log


@dataclass(frozen=True, slots=True)
class Summary:
    """A description of a backup.

    `digest` matches the output of DEBUG DIGEST. `log` is the first and last seq of the backup's log, or None if it has
    no log. `cluster_identity` may be "", and `membership` is None if the members have never changed.
    """

    path: Path
    cluster_id: str
    end: RecordEnd
    time_ms: int
    keys: int
    size: int
    digest: str
    log: tuple[int, int] | None
    cluster_identity: str
    membership: Membership | None
    settings: Mapping[bytes, bytes] = field(repr=False)


def state_to_write(
    files: Files, source: History, place: Path, until_seq: int = SEQ_MAX, report: Report = ignore_progress
) -> State:
    """Replay a history as `History.state_at` does, but raise LogError for the state before the first entry."""
    state = source.state_at(until_seq, place=place, report=report, files=files)
    if state.end == BEGINNING:
        raise LogError(f"{source.path}: there are no entries to back up or restore.")
    return state


def summarize(files: Files, path: Path, place: Path, report: Report = ignore_progress) -> Summary:
    """Verify a backup by reading it from disk rather than the page cache, and return its summary.

    `place` and `report` are passed to `state_to_write`. Raises BadRecord, ForeignLogError or OSError.
    """
    fd = files.open_read(path)
    try:
        files.drop_cache(fd)
        size = files.size(fd)
    finally:
        files.close(fd)
    source = read_backup(files, path)
    preamble, entries = split_preamble(state_to_write(files, source, place, report=report).entries())
    keys, digest = digest_of_log(entries)
    log = (source.begin.seq + 1, source.end.seq) if source.has_log else None
    cluster = first_identity(preamble), last_membership(preamble), settings_in(preamble)
    return Summary(path, source.cluster_id, source.end, source.end_ms, keys, size, digest, log, *cluster)


def write_backup(
    files: Files, path: Path, source: History, *, with_log: bool, report: Report = ignore_progress
) -> None:
    """Write and fsync a backup at `path`, which should be a temporary name. Raises the errors of `state_to_write`."""
    state = None if with_log else state_to_write(files, source, path, report=report)
    fd = files.create(path)
    try:
        if state is not None:
            write_state(files, path, fd, source.cluster_id, state.end, state.time_ms, state.entries())
        else:
            writer = BackupWriter(files, path, fd)
            end = writer.write_state(source)
            for record in source.records():
                writer.add(record.raw)
                report(record.size)
                end = RecordEnd(record.last_seq, record.term, record.checksum)
            writer.finish(end)
        files.fsync(fd)
    finally:
        files.close(fd)


def write_initial_checkpoint(
    files: Files,
    directory: Path,
    cluster_id: str,
    source: History,
    until_seq: int,
    report: Report = ignore_progress,
    users: Mapping[bytes, bytes] | None = None,
) -> Summary:
    """Write the first checkpoint of a restored data directory, and verify it. `users` replace those at `until_seq`.

    Raises the same errors as `state_to_write`, and BadRecord if the checkpoint does not read back correctly.
    """
    place = directory / CHECKPOINTS
    make_directories(files, place)
    state = state_to_write(files, source, place / "restore", until_seq, report)
    return write_first_state(files, directory, cluster_id, state, state.entries(), users)


def write_first_state(
    files: Files,
    directory: Path,
    cluster_id: str,
    state: State,
    entries: Iterator[Entry],
    users: Mapping[bytes, bytes] | None = None,
) -> Summary:
    """Write and verify that checkpoint from the `entries` of a state, which the caller may have changed."""
    place = directory / CHECKPOINTS
    # Safety: the new cluster chooses its own identity, so that two clusters from one backup refuse each other.
    # Safety: it also has its own members. With the old ones, it would wait for their votes.
    entries = (entry for entry in entries if entry[0] not in ("IDENTITY", "MEMBERS"))
    # A backup that was made during CLIENT PAUSE must not pause the new cluster.
    entries = (entry for entry in entries if entry[0] != "SETTING" or entry[1] != pause.SETTING)
    made = write_checkpoint(files, directory, cluster_id, state.end, state.time_ms, _with_users(entries, users))
    for name in files.listdir(place):
        if name.endswith(".tmp"):
            files.unlink(place / name)
    summary = summarize(files, made.path, made.path)
    if summary.end != made.end:
        raise BadRecord(f"{made.path} was corrupt when read back after writing; check the disk")
    return summary


def _with_users(entries: Iterator[Entry], users: Mapping[bytes, bytes] | None) -> Iterator[Entry]:
    if users is None:
        return entries
    changes = Preamble()
    for name, rules in users.items():
        changes.add(("VERSION", versions.CLUSTER_USERS))  # The restore point may precede the upgrade.
        changes.add(("SETTING", name, rules))
    return chain(*changes.fold(entry for entry in entries if entry[0] != "SETTING" or not entry[1].startswith(USER)))
