"""Writes the files of a branch."""

from __future__ import annotations

import errno
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from kvnode.admin.branch.folder import CONFIG, DATA, PASSWORD, SPACE_ADVICE, building_in, config_text
from kvnode.admin.branch.rewriting import Counts, rewrite
from kvnode.admin.branch.snapshot import Production, Snapshot, snapshot_of_cluster, snapshot_of_place
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import Summary, state_to_write, write_first_state
from kvnode.admin.history.places import LocalPlace, open_place
from kvnode.admin.history.point import NEWEST, Point
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.reporter import Reporter
from kvnode.admin.system import System
from kvnode.config import single_node
from kvnode.log.backup_format import refuse_imports
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import Identity, cluster_id
from kvnode.log.record import BadRecord, Record


@dataclass(frozen=True, slots=True)
class BranchRequest:
    """The options of `kvnode branch`. A `source` that is a string names an archive, a backup or a data directory."""

    source: str | Production
    folder: Path
    point: Point = NEWEST
    shifts_expiry: bool = False


@dataclass(frozen=True, slots=True)
class Branch:
    """A branch whose files are complete. Its node has the id of a single node."""

    folder: Path
    cluster_name: str
    identity: str
    password: str = field(repr=False)
    source_name: str
    state: Summary
    left_out: Record | None
    """The record with the first entry that the branch lacks, if the source has one."""
    shift_ms: int
    counts: Counts


def build_branch(request: BranchRequest, system: System, reporter: Reporter) -> Branch:
    """Read the requested point, and write the branch. Raises Refusal or Failure, after deleting what it has written."""
    source, point, started_ms = request.source, request.point, system.wall_ms()
    with _explained(request.folder), building_in(request.folder, source if isinstance(source, str) else None) as work:
        if isinstance(source, Production):
            return _write(request, snapshot_of_cluster(source, point, work / "log", reporter), work, system, reporter)
        with open_place(source, reporter, system) as place:
            if isinstance(place, LocalPlace) and place.path.is_file():
                refuse_imports(REAL, place.path)
            return _write(request, snapshot_of_place(place, point, started_ms, reporter), work, system, reporter)


def _write(request: BranchRequest, snapshot: Snapshot, work: Path, system: System, reporter: Reporter) -> Branch:
    # Safety: With a name and an identity of its own, and no record of the source's, it is a stranger to every member.
    # The name is also a secret, without which the peer port serves nobody.
    name, identity = f"branch-{secrets.token_hex(16)}", secrets.token_hex(16)
    ids, data, counts = (single_node.ID,), work / DATA, Counts()
    member = Identity(cluster_id(ids, name), single_node.ID, ids, may_vote=False, cluster_identity=identity)
    with reporter.progress("building the branch", snapshot.history.size) as progress:
        state = state_to_write(REAL, snapshot.history, work / "state", snapshot.history.until_seq, progress.add)
        now_ms = system.wall_ms()
        shift_ms = max(0, now_ms - (snapshot.time_ms or state.time_ms)) if request.shifts_expiry else 0
        entries = rewrite(state.entries(), shift_ms, now_ms, counts)
        summary = create_member(
            REAL, data, member, lambda: write_first_state(REAL, data, member.cluster_id, state, entries)
        )
    # Safety: Every branch has a password. A file does not show whether its cluster had one, and production's clients
    # must not write to a branch that has the port of a stopped member.
    password = secrets.token_hex(16)
    write_files({work / PASSWORD: f"{password}\n".encode(), work / CONFIG: config_text(request.folder, name)})
    for part in (DATA, PASSWORD, CONFIG):
        REAL.rename(work / part, request.folder / part)
        REAL.fsync_dir(request.folder)
    return Branch(request.folder, name, identity, password, snapshot.name, summary, state.left_out, shift_ms, counts)


@contextmanager
def _explained(folder: Path) -> Iterator[None]:
    try:
        yield
    except LogError as error:
        raise Refusal(str(error)) from None
    except BadRecord as bad:
        raise Failure(f"the source cannot be read: {bad}") from None
    except OSError as error:
        problem = f"{error.filename or folder}: {error.strerror or error}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise Failure(f"{problem}; {SPACE_ADVICE}") from None
        raise (Refusal if error.filename else Failure)(problem) from None
