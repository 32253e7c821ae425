"""Chooses the name and identity of a restored cluster, and writes its restore file."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.admin.history.bootstrap import origin_of
from kvnode.admin.history.build import Summary, write_initial_checkpoint
from kvnode.admin.history.history import identity_of
from kvnode.admin.history.point import NEWEST
from kvnode.admin.history.relation import samples_of
from kvnode.admin.installation.lineage import Lineage
from kvnode.admin.restore.comparison import Comparison
from kvnode.admin.restore.newer_writes import NewerWrites
from kvnode.admin.restore.restore import Plan, RestoreRequest, plan_restore
from kvnode.admin.restore.restore_file import NewCluster, read_header, write_restore_file
from kvnode.config.members import Member, generate_name
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id


@dataclass(frozen=True, slots=True)
class Prepared:
    """A restore whose file is about to be written. If it `is_repeated`, the last one's file is kept."""

    new: NewCluster
    plan: Plan
    state: Summary
    is_repeated: bool
    newer: Sequence[NewerWrites]
    unchecked: Sequence[str]
    """The warnings about places that may have newer writes too."""


Review = Callable[[Prepared], None]
"""Shows the restore to the operator before anything changes. It cancels the restore by raising Failure."""


def prepare(
    request: RestoreRequest, members: Sequence[Member], comparison: Comparison, path: Path, review: Review
) -> Prepared:
    """Write the restore file `path`. Raises Failure, LogError, BadRecord or OSError."""
    lineage, plan, name = comparison.lineage, _plan(request, comparison), generate_name()
    source, new_id = plan.source, cluster_id([member.id for member in members], name)
    with comparison.reporter.progress("restoring", source.size) as progress:
        state = write_initial_checkpoint(
            REAL, comparison.work, new_id, source, plan.until_seq, progress.add, plan.users
        )
    new = NewCluster(
        name=name,
        identity=secrets.token_hex(16),
        member_list=",".join(map(str, members)),
        origin=origin_of(state),
        seq=state.end.seq,
        term=state.end.term,
        replaces=sorted(lineage.identities),
        continues=source.cluster_id if request.is_quorum_lost and state.end.seq == source.end.seq else "",
        source_id=source.cluster_id,
        source_identity=identity_of(source),
        samples=[[each.seq, each.term, each.checksum] for each in samples_of(source, state.end)],
    )
    last = None if request.again else _same_restore(new, path, lineage)
    newer = (comparison.without(last) if last else comparison).newer_writes(plan, state)
    review(made := Prepared(last or new, plan, state, last is not None, newer, comparison.unchecked))
    if last is None:
        write_restore_file(path, new, state.path)
    return made


def _plan(request: RestoreRequest, comparison: Comparison) -> Plan:
    lineage, reporter = comparison.lineage, comparison.reporter
    plan = plan_restore(request.sources, "", request.point, reporter)
    source = plan.source
    if lineage.identities and not (request.other_cluster or lineage.has(source.cluster_id, identity_of(source))):
        raise Refusal(
            f"{source.path} comes from another cluster. Nothing was changed. To replace this cluster's data with it, "
            "pass --other-cluster"
        )
    if request.newest and (places := comparison.newer_places(plan)):
        return plan_restore([*request.sources, *places], "", NEWEST, reporter)
    return plan


def _same_restore(new: NewCluster, path: Path, lineage: Lineage) -> NewCluster | None:
    """Return the cluster of the last restore file, if this command repeats that restore.

    Safety: With another name, a repeated command would split the members, or take back the writes made since."""
    with suppress(FileNotFoundError, Refusal), path.open("rb") as file:
        last = read_header(file)
        is_same = (last.origin, last.members, last.continues) == (new.origin, new.members, new.continues)
        if is_same and last.fits(lineage):
            return last
    return None
