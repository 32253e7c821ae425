"""Chooses the name and identity of a restored cluster, and writes its restore file."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.admin.backup.build import Summary, write_initial_checkpoint
from kvnode.admin.backup.source import LogSource, identity_of
from kvnode.admin.errors import Refusal
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.bootstrap import origin_of
from kvnode.admin.restore.restore import Plan
from kvnode.admin.restore.restore_file import NewCluster, read_header, write_restore_file
from kvnode.admin.sources.places import Place
from kvnode.config.members import Member, generate_name
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The options of a restore of a whole cluster. `members` is empty if all current ones are meant."""

    sources: Sequence[Place]
    until_seq: int | None
    time_ms: int | None
    members: Sequence[str]
    is_quorum_lost: bool
    again: bool
    other_cluster: bool


@dataclass(frozen=True, slots=True)
class Lineage:
    """A cluster and the earlier ones that restores have replaced, whose data it may be restored from.

    `identities` has the id of the cluster and of those that it has replaced, each with its identity or "".

    `current` has several ids while a restore is unfinished."""

    identities: Mapping[str, str]
    current: Collection[str]

    def accepts(self, new: NewCluster) -> bool:
        return {*self.current} <= {new.id, *new.replaces}

    def has(self, source: LogSource) -> bool:
        known = self.identities.get(source.cluster_id)
        return known is not None and (not known or identity_of(source) in ("", known))


@dataclass(frozen=True, slots=True)
class Prepared:
    """A restore whose file is written. If it `is_repeated`, the last one's file was kept."""

    new: NewCluster
    plan: Plan
    state: Summary
    is_repeated: bool


def prepare(
    request: RestoreRequest,
    plan: Plan,
    members: Sequence[Member],
    lineage: Lineage,
    path: Path,
    work: Path,
    reporter: Reporter,
) -> Prepared:
    """Write the restore file `path`, with temporary files in `work`. Raises Refusal, LogError, BadRecord or OSError."""
    source, name = plan.source, generate_name()
    if lineage.identities and not (request.other_cluster or lineage.has(source)):
        raise Refusal(
            f"{source.path} comes from another cluster. Nothing was changed. To replace this cluster's data with it, "
            "pass --other-cluster"
        )
    new_id = cluster_id([member.id for member in members], name)
    with reporter.progress("restoring", source.size) as progress:
        state = write_initial_checkpoint(REAL, work, new_id, source, plan.until_seq, progress.add, plan.users)
    new = NewCluster(
        name=name,
        identity=secrets.token_hex(16),
        member_list=",".join(map(str, members)),
        origin=origin_of(state),
        seq=state.end.seq,
        term=state.end.term,
        replaces=sorted(lineage.identities),
        continues=source.cluster_id if request.is_quorum_lost and state.end.seq == source.end.seq else "",
    )
    with suppress(FileNotFoundError, Refusal), path.open("rb") as file:
        last = read_header(file)
        # Safety: With another name, a repeated command would split the members, or take back the writes made since.
        is_same = (last.origin, last.members, last.continues) == (new.origin, new.members, new.continues)
        if is_same and lineage.accepts(last) and not request.again:
            return Prepared(last, plan, state, is_repeated=True)
    write_restore_file(path, new, state.path)
    return Prepared(new, plan, state, is_repeated=False)
