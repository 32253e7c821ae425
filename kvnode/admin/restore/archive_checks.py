"""Checks that an archive is that of the serving cluster, which a restore can change."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView
from kvclient.identity import IDENTITY_VARIABLE
from kvclient.nodes import clean
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import survey
from kvnode.admin.errors import Failure, NoAnswer
from kvnode.admin.history.archive.folder import Folder
from kvnode.admin.history.archive.histories import Histories
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.history.member_log import MemberLog
from kvnode.admin.history.relation import Outline, Relation, foreign_claim, relate
from kvnode.admin.installation.lineage import Installation
from kvnode.admin.restore.own_archive import VARIABLE, OwnArchive
from kvnode.config.members import ConfigError
from kvnode.log.damage import FAILURE, WARNING
from kvnode.log.identity import restored_seq
from kvnode.log.mark import RecordEnd

TIMEOUT_S = 2.0
_START = "Start `kvnode archive`, or restart it with the current env.sh"
_FOREIGN = "has writes that this cluster never made. Stop the archivers of its clones, and start its own"
_SKIP = f"If this machine has no access to it, set {VARIABLE} to an empty value"


def with_confirmation(
    report: dict[str, Any], archive: ArchiveReader, connector: Connector, addresses: Sequence[str]
) -> tuple[dict[str, Any], NodeInfo | None]:
    """Fail the report of `kvnode verify` if the leader contradicts the archive. Also return that leader.

    The shell may still pin the cluster from before a restore, so the pin is ignored. Raises Failure or NoAnswer."""
    view = survey(connector := connector.pinned_to(""), addresses, TIMEOUT_S)
    is_own = view.leader and view.identity == report["cluster_identity"] and archive.history is None
    if is_own and (last := archive.catalog.last_object()):
        end, _ = archive.folder.read_end(last)
        if _leader_to_archive(archive.folder, end, view, connector) is Relation.DIVERGED:
            report = _with_problem(report, FAILURE, f"the archive {_FOREIGN}")
    return report, view.leader


def pinned_identity(root: Path | None) -> str:
    """Return the identity in the env.sh of these folders, or else the shell's, or ""."""
    with suppress(ConfigError, OSError):
        if root is not None:
            return Installation(root).pin
    return clean(os.environ.get(IDENTITY_VARIABLE, "")).lower()


def with_current_cluster(report: dict[str, Any], location: str, leader: NodeInfo | None, pin: str) -> dict[str, Any]:
    """Add a problem to the report of `kvnode verify` if the archive lacks the leader's, or else the pinned, cluster.

    It is only a warning if the operator has chosen that folder, or may be about to restore it."""
    current, found = leader.cluster_identity if leader else pin, report["cluster_identity"]
    if not current or found in (None, current):
        return report
    is_chosen = found in location
    status = FAILURE if leader and restored_seq(leader.origin) and not is_chosen else WARNING
    text = f"the current cluster ({current}) is not in this {'folder' if is_chosen else 'archive'}"
    text += "" if is_chosen else f". {_START}"
    return _with_problem(report, status, text)


def _with_problem(report: dict[str, Any], status: str, text: str) -> dict[str, Any]:
    problems = [*report["problems"], {"status": status, "summary": text, "check": "cluster"}]
    return report | {"status": FAILURE if report["status"] == FAILURE else status, "problems": problems}


def archive_warnings(archive: OwnArchive, view: ClusterView, connector: Connector, *, reads: bool) -> list[str]:
    """Return what `kvnode status` warns of the archive.

    The view must have a leader. If it `reads`, this checks the location itself, and not only the archiver's word."""
    # The nodes expect no archiver if they were restored from a state that is older than the archive.
    if view.main.archive_seq is None and (reads or restored_seq(view.main.origin)):
        return [f"{archive.file or VARIABLE} names an archive, but no archiver reports to this cluster. {_START}."]
    try:
        return _check_folder(archive, view, connector) if reads else []
    except (Failure, NoAnswer) as error:
        return [f"The archive cannot be checked: {error}. {_SKIP}."]


def _check_folder(archive: OwnArchive, view: ClusterView, connector: Connector) -> list[str]:
    folder = Folder(archive.open(), view.identity, lambda _: None, connector.system)
    found, reported_seq = folder.newest_state(view.main.commit_seq), view.main.archive_seq or 0
    if Histories(folder, found).are_several():
        return [f"Clusters with different histories have used {folder.location}. `kvnode verify` describes them."]
    if not found.bases:
        return [f"{folder.location} cannot restore this cluster. {_START}. {_SKIP}."]
    runs = found.runs_after(found.bases[-1].seq)
    end, _ = folder.read_end(runs[-1] if runs else found.bases[-1])
    if end.seq < reported_seq:
        return [
            f"{folder.location} restores only seq {end.seq}, although an archiver has reported seq {reported_seq}. "
            "Check the archiver's location, and run `kvnode verify`."
        ]
    relation = _leader_to_archive(folder, end, view, connector)
    if relation is Relation.DIVERGED:
        return [f"{folder.location} {_FOREIGN}."]
    if relation is not Relation.UNKNOWN or end.seq == reported_seq:
        return []
    return [f"The leader cannot confirm seq {end.seq} of {folder.location}. This check needs +backup."]


def _leader_to_archive(folder: Folder, end: RecordEnd, view: ClusterView, connector: Connector) -> Relation:
    """Return what the leader's history is to a folder that ends at `end`."""
    address = next(each.address for each in view.up if each.info is view.main)
    # The archive may have grown since the view was taken.
    leader = MemberLog(connector, address, connector.info(address, "raft", TIMEOUT_S))
    if end.seq > leader.node.last_seq:  # A leader has every committed record.
        return Relation.DIVERGED
    if (relation := relate(leader.outline(), Outline(end))) is Relation.UNKNOWN:
        with suppress(Failure):
            stored = folder.claims()  # A claim is committed before it is stored, so the leader is asked afterwards.
            own = leader.claims(is_linearizable=True) if stored else None
            if own is not None and foreign_claim(stored, own):
                return Relation.DIVERGED
    return relation
