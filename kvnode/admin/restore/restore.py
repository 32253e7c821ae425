"""Restores one member. `plan_restore` only reads the sources and decides, and `restore_member` writes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.admin.directory_info import find_holder
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.bootstrap import create_member, require_empty_directory
from kvnode.admin.history.build import Summary, write_initial_checkpoint
from kvnode.admin.history.conflicts import choose_source, committed_seq, latest
from kvnode.admin.history.data_dir import DirectoryScan, NoStateError
from kvnode.admin.history.history import History, identity_of, membership_after, users_of
from kvnode.admin.history.places import Place
from kvnode.admin.history.point import Point
from kvnode.admin.history.restore_point import record_after
from kvnode.admin.logged_members import why_no_voter
from kvnode.admin.reporter import Reporter
from kvnode.config.config import Config
from kvnode.log.backup_format import refuse_imports
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.directory import LOCK
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL
from kvnode.log.identity import Identity, cluster_id
from kvnode.log.record import SEQ_MAX, BadRecord, Record
from kvnode.membership import Membership


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The options of a restore of a whole cluster. `members` is empty if all current ones are meant."""

    sources: Sequence[Place]
    point: Point
    members: Sequence[str]
    is_quorum_lost: bool
    again: bool
    other_cluster: bool
    newest: bool


@dataclass(frozen=True, slots=True)
class Plan:
    """What a restore will write."""

    source: History
    until_seq: int
    """The last entry to restore, or SEQ_MAX for all of them."""
    left_out: Record | None
    """The record with the entry after `until_seq`, if the source has one."""
    copies: tuple[DirectoryScan, ...]
    """The data directories among all usable sources."""
    membership: Membership
    """The old cluster's members, by which the copies are judged."""
    users: Mapping[bytes, bytes] | None
    """The newest cluster users, or None if all entries are restored."""
    commit_seq: int
    """The source is known to be committed up to this seq."""


def refuse_import_files(paths: Sequence[Path]) -> None:
    """Raise Refusal for a source that needs `kvclient import`, before the user is asked for any missing option."""
    for path in paths:
        try:
            with suppress(OSError):  # `plan_restore` reports an unreadable source.
                if path.is_file():
                    refuse_imports(REAL, path)
        except LogError as error:
            raise Refusal(str(error)) from None


def new_member(config: Config) -> Identity:
    """Return the member that these settings describe. Raises Refusal unless it can be restored."""
    if not config.cluster_name:
        raise Refusal("--cluster-name is missing: the new cluster needs a different name from the old one")
    if config.join:
        raise Refusal(
            f"the setting `join` names an existing cluster ({config.join}), but a restore creates a new one. Remove "
            "`join` from the config file, or unset KVNODE_JOIN, and list only the new cluster's members in `cluster`"
        )
    if (holder := find_holder(config.data / LOCK)) is not None:
        raise Refusal(
            f"{config.data} is in use by process {holder}. Nothing was changed. To restore a running cluster, see "
            "`kvnode restore --help`"
        )
    with _reading(config.data):
        require_empty_directory(REAL, config.data)
    return Identity(cluster_id(config.member_ids, config.cluster_name), config.id, config.member_ids, may_vote=False)


def plan_restore(places: Sequence[Place], new_id: str, point: Point, reporter: Reporter) -> Plan:
    """Choose the source and the restore point. Raises Refusal, or Failure if a source changes while it is read."""
    with _reading(places[0]):
        histories = _read_usable(places, point, reporter)
        best = choose_source(histories, new_id)
        seq = best.until_seq
        left_out = record_after(best, seq)
        copies = tuple(each for each in histories if isinstance(each, DirectoryScan))
        users = None if seq == SEQ_MAX else _newest_users(places, best)
        return Plan(best, seq, left_out, copies, _old_membership(best, copies), users, committed_seq(best))


def _read_usable(places: Sequence[Place], point: Point, reporter: Reporter) -> list[History]:
    """Read all places, skipping those without a restorable state. Raises NoStateError if none has one."""
    found: list[History] = []
    errors: list[NoStateError] = []
    for place in places:
        try:
            found.append(place.read(point))
        except NoStateError as error:
            errors.append(error)
    if not found:
        raise errors[0]
    for each in errors:
        reporter.note(f"{each} This source is ignored.")
    return found


def _newest_users(places: Sequence[Place], best: History) -> dict[bytes, bytes]:
    """Return the cluster users of the newest state in any place.

    Safety: Going back in time must not revive a password or a right that has been revoked.

    The sources are read again, because the newest state may follow a gap, or be in one that lacks the restore point."""
    sources, identity = [best], identity_of(best)
    for place in places:
        with suppress(NoStateError):
            source = place.read_newest()
            if source.cluster_id == best.cluster_id and identity in ("", identity_of(source)):
                sources.append(source)
    return users_of(latest(sources))


@contextmanager
def _reading(path: Place | Path) -> Iterator[None]:
    try:
        yield
    except BadRecord as bad:
        raise Failure(f"nothing was restored: {bad}") from None
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"cannot read {error.filename or path}: {error.strerror or error}") from None


def _old_membership(best: History, copies: Sequence[DirectoryScan]) -> Membership:
    """Return the members at the end of the most up-to-date source.

    Safety: As in an election, its last change counts even if it is not known to be committed. A quorum of the voters
    before that change could have missed the next change, and every write since.
    """
    logged = best.membership if isinstance(best, DirectoryScan) else None
    if logged is None and copies:
        logged = membership_after(best.state, best.records())
    if logged is not None and logged.voters:
        return logged
    return Membership(max((copy.membership.voters for copy in copies if not copy.membership.seq), default=()))


def restore_member(plan: Plan, directory: Path, identity: Identity, report: Callable[[int], None]) -> Summary:
    """Create the data directory. `report` gets the size of each piece processed. Raises Refusal or Failure."""
    new_id = identity.cluster_id

    def write() -> Summary:
        return write_initial_checkpoint(REAL, directory, new_id, plan.source, plan.until_seq, report, plan.users)

    with writing(directory), _remove_on_failure(directory):
        return create_member(REAL, directory, identity, write)


@contextmanager
def writing(directory: Path) -> Iterator[None]:
    """Turn the errors of a block that writes to `directory` into Refusal or Failure."""
    try:
        yield
    except LogError as error:
        raise Refusal(str(error)) from None
    except BadRecord as bad:
        raise Failure(f"nothing was restored: {bad}") from None
    except OSError as error:
        raise Failure(f"nothing was restored: {error.filename or directory}: {error.strerror or error}") from None


def possible_losses(plan: Plan) -> Iterator[str]:
    """Describe the writes that a restore from copied directories may lack. `plan.copies` must not be empty."""
    copies, source, seq = plan.copies, plan.source, plan.source.end.seq
    known_seq = max(copy.known_seq for copy in copies)
    if known_seq > seq:
        yield f"entries after seq {seq}: the log reached at least seq {known_seq}, but no copy has them"
    voters = set(plan.membership.voters)
    # Safety: a learner or a removed member may have the right to vote, but belongs to no quorum.
    counted = {copy.node_id for copy in copies if copy.may_vote} & voters
    if len(counted) >= plan.membership.quorum:
        yield "writes acknowledged after the copying began"
        yield (
            f"all writes after {moment(source.end_ms)}, even those acknowledged before the copying began, if "
            "files vanished during the copy (rsync and tar report this). In that case, copy again or use "
            "`kvnode backup`"
        )
        return
    agreed_seq = source.commit_seq if isinstance(source, DirectoryScan) else seq
    here = {copy.node_id for copy in copies}
    absent = ", ".join(sorted(voters - here)) if voters else "other members"
    reasons = [f"no copy of {absent} was given"] if absent else []
    for node_id in sorted(here - counted):
        if role := why_no_voter(plan.membership, node_id):
            reasons.append(f"{node_id} was {role}")
        elif not any(copy.may_vote for copy in copies if copy.node_id == node_id):
            reasons.append(f"{node_id} was a non-voter (it was new or had lost data)")
    yield f"writes committed after seq {agreed_seq}: {'; '.join(reasons)}"


@contextmanager
def _remove_on_failure(directory: Path) -> Iterator[None]:
    """Remove `directory` if the block created it and then failed, unless another process has locked it.

    `create_member` has already deleted the files that it wrote.
    """
    was_there = directory.exists()
    try:
        yield
    except LockedError:
        raise
    except BaseException:
        if not was_there:
            with suppress(OSError):
                for name in (CHECKPOINTS, DISCARDED):
                    if (directory / name).exists():
                        (directory / name).rmdir()
                if REAL.listdir(directory) == [LOCK]:
                    (directory / LOCK).unlink()
                directory.rmdir()
        raise
