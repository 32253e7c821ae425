"""Replaces a stopped member's data directory from a restore file, keeps the old one, and can put it back.

The new directory is complete before anything else changes. Then the settings change, and two renames follow. A node
refuses to start after the first or second of these three steps, and repeating the command completes them.
"""

from __future__ import annotations

import glob
import os
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import IO

from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Refusal
from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.data_dir import NoStateError, scan_directory
from kvnode.admin.history.relation import Outline, claims_of
from kvnode.admin.restore.newer_writes import in_directory
from kvnode.admin.restore.restore_file import NewCluster, unpack
from kvnode.log.directory import LOCK, is_ignored_file, lock, owners, read_identity, replacement_of
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL, make_directories
from kvnode.log.identity import Identity, restored_end
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord

_USERS = "Any changes of users or settings among them must be repeated."


def swap_in(
    new: NewCluster, stream: IO[bytes], id: str, directory: Path, switch_settings: Callable[[], None], node: str = ""
) -> str:
    """Return a line for the operator. Its advice names `node`, if given, as the way to the cluster.

    Raises Failure, LogError, BadRecord or OSError."""
    with _stopped(directory) as place:
        found = _cluster_of(place, id, new)
        # Safety: A repeated command must not take back the writes that the new cluster has accepted since.
        if found == new.id and not _was_started_empty(place, new):
            switch_settings()
            left_out = _left_out(new.kept(place), place, new, node)
            return f"{directory} is already restored, so its data is unchanged.{left_out}"
        if found and found == new.continues:
            _refuse_later_entries(place, new)
        moved = [] if found else _moved_directories(place, new)
        with _replacement(place) as made:
            identity = Identity(new.id, id, new.member_ids, may_vote=False, cluster_identity=new.identity)
            former = _former_identities(new.kept(place), place, *moved)
            identity = replace(identity, former_ids=tuple(new.replaces), former_identities=former)
            create_member(REAL, made, identity, lambda: unpack(stream, new, made))
            give_to_owner_of(place, made, *made.rglob("*"))
            switch_settings()
        kept = _vacate(place, new)
        rename_durably(made, place)
    old_places = [kept] if kept else moved
    old_data = "".join(f" The old data is kept in {old}.{_left_out(old, place, new, node)}" for old in old_places)
    return f"Restored {directory} to seq {new.seq}.{old_data}"


def _moved_directories(place: Path, new: NewCluster) -> list[Path]:
    """Return the data directories that earlier restores have moved away.

    An interrupted restore has left the old data under its own name, and another restore may take over."""
    found = []
    for kept in sorted(place.parent.glob(f"{glob.escape(place.name)}.before-*")):
        with suppress(BadRecord, LogError, OSError):
            if read_identity(REAL, kept).cluster_id in new.replaces:
                found.append(kept)
    return found


def _former_identities(*directories: Path) -> tuple[str, ...]:
    """Return the clusters to which a member's data has belonged. Their other members will be told to stop."""
    found: set[str] = set()
    for directory in directories:
        with suppress(BadRecord):
            identity = read_identity(REAL, directory)
            found |= {*identity.former_identities, identity.cluster_identity}
    return tuple(sorted(found - {""}))


def _left_out(kept: Path, place: Path, new: NewCluster, node: str) -> str:
    """Describe the writes in the old directory that the restore leaves out.

    The old cluster may have served since the restore was prepared, or this member did not answer then."""
    restored = Outline(
        restored_end(new.origin),
        new.source_id,
        new.source_identity,
        earlier=[RecordEnd(*each) for each in new.samples],
        claims=lambda: claims_of(scan_directory(REAL, place)),
    )
    writes = in_directory(kept, restored, new.replaces) if new.source_id else None
    if writes is None:
        return ""
    command = f"kvnode recover {shlex.quote(str(kept))} --other-cluster --until-seq {writes.last_seq}"
    command += f" --node {shlex.quote(node)}" if node else ""
    return (
        f" {writes}. Once the cluster serves, `{command}` shows and copies the missing keys. If several servers print "
        f"such a command, start with the highest seq. {_USERS}"
    )


def swap_back(new: NewCluster, id: str, directory: Path, revert_settings: Callable[[], None]) -> str:
    """Undo `swap_in`. To the old cluster, the member has only been down."""
    with _stopped(directory) as place:
        unused = replacement_of(place)
        refuse_undo_after_use(new, id, place)
        if _cluster_of(place, id, new) == new.id:
            shutil.rmtree(unused, ignore_errors=True)
            rename_durably(place, unused)
        revert_settings()
        if new.kept(place).exists() and _is_empty(place):
            (place / LOCK).unlink(missing_ok=True)
            rename_durably(new.kept(place), place)
        shutil.rmtree(unused, ignore_errors=True)
        return f"{directory} is empty." if _is_empty(place) else f"{directory} has its old data."


def refuse_undo_after_use(new: NewCluster, id: str, directory: Path) -> None:
    """Raise Refusal if the restored member has run.

    Safety: Only a directory that has nothing but the contents of the restore file may be deleted."""
    found = _cluster_of(directory, id, new)
    if found == new.id and (_was_started_empty(directory, new) or scan_directory(REAL, directory).known_seq > new.seq):
        raise too_late_to_undo(new)


def too_late_to_undo(new: NewCluster) -> Refusal:
    return Refusal(
        "the restored cluster has already run, and may have accepted writes. Nothing was changed. To return to the old "
        f"data, restore from the kept data directories, {new.kept(Path('*'))}"
    )


@contextmanager
def _stopped(directory: Path) -> Iterator[Path]:
    """Lock the directory, and yield its path without symbolic links."""
    place = directory.resolve()
    if place.is_mount():
        raise Refusal(f"{directory} is a mount point, so it cannot be renamed; set `data` to a directory inside it")
    make_directories(REAL, place)
    if any(name != LOCK and not is_ignored_file(name) for name in REAL.listdir(place)):
        require_data_directory(place)
    try:
        lock_fd = lock(REAL, place)
    except LockedError:
        raise Refusal(f"{directory} is in use. Nothing was changed. Stop the node, and repeat this command") from None
    finally:
        with suppress(FileNotFoundError):
            give_to_owner_of(place, place / LOCK)
    try:
        yield place
    finally:
        REAL.unlock(lock_fd)


def _is_empty(directory: Path) -> bool:
    return not directory.exists() or REAL.listdir(directory) in ([], [LOCK])


def _cluster_of(directory: Path, id: str, new: NewCluster) -> str:
    """Return the cluster id in the directory of member `id`, or "" if no file shows it. Raises Refusal."""
    if _is_empty(directory):
        return ""
    try:
        identity = read_identity(REAL, directory)
        cluster, member = identity.cluster_id, identity.node_id
    except BadRecord:
        cluster, member = next(iter(owners(REAL, directory)), ("", id))
    if member != id:
        raise Refusal(f"{directory} belongs to member {member}, not to {id}. Nothing was changed")
    # Safety: The file of an earlier restore would take back all writes since.
    if cluster not in ("", new.id, *new.replaces):
        raise Refusal(f"{directory} belongs to another cluster or to a later restore. Nothing was changed")
    return cluster


def _was_started_empty(directory: Path, new: NewCluster) -> bool:
    """Whether a node has run here with the new settings, but has never had the restored data."""
    with suppress(BadRecord):
        return read_identity(REAL, directory).origin != new.origin
    return False


def _refuse_later_entries(directory: Path, new: NewCluster) -> None:
    """Raise Refusal if a survivor has more than was restored from it.

    Safety: The quorum may have returned and acknowledged writes since the survivors were read."""
    with suppress(NoStateError):
        end = scan_directory(REAL, directory).end
        if (end.term, end.seq) > (new.term, new.seq):
            raise Refusal(
                f"{directory} has newer entries (up to seq {end.seq}) than this restore (seq {new.seq}). Nothing was "
                "changed. If the quorum has returned, start the node and cancel the restore with --undo on the admin "
                "host. Otherwise repeat the command there, and give it a copy of this directory"
            )


@contextmanager
def _replacement(directory: Path) -> Iterator[Path]:
    """Yield an empty directory. After a failure, it stays only to keep a node without data from starting."""
    made = replacement_of(directory)
    make_directories(REAL, made)
    for left in made.iterdir():
        shutil.rmtree(left) if left.is_dir() else left.unlink()
    try:
        yield made
    except BaseException:
        if not _is_empty(directory):
            shutil.rmtree(made, ignore_errors=True)
        raise


def _vacate(directory: Path, new: NewCluster) -> Path | None:
    """Return where the old data is now, if there was any."""
    first = new.kept(directory)
    if _is_empty(directory):
        (directory / LOCK).unlink()
        return first if first.exists() else None
    names = (Path(f"{first}.{number}") if number else first for number in count())
    rename_durably(directory, kept := next(name for name in names if not os.path.lexists(name)))
    return kept


def rename_durably(path: Path, name: Path) -> None:
    REAL.rename(path, name)
    REAL.fsync_dir(name.parent)


def give_to_owner_of(model: Path, *paths: Path) -> None:
    """The node's user could not read the files that root creates."""
    if os.geteuid() == 0:
        owner = model.stat()
        for path in paths:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
