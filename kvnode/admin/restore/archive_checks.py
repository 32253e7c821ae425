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
from kvnode.admin.archive.folder import Folder
from kvnode.admin.archive.histories import Histories
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import survey
from kvnode.admin.errors import Failure, NoAnswer
from kvnode.admin.restore.lineage import Installation
from kvnode.admin.restore.newer_writes import Differs, records_after
from kvnode.admin.restore.own_archive import VARIABLE, OwnArchive
from kvnode.config.members import ConfigError
from kvnode.log.damage import FAILURE, WARNING
from kvnode.log.identity import restored_seq

TIMEOUT_S = 2.0
_START = "Start `kvnode archive`, or restart it with the current env.sh"
_SKIP = f"If this machine has no access to it, set {VARIABLE} to an empty value"


def serving_leader(connector: Connector, addresses: Sequence[str]) -> NodeInfo | None:
    """The shell may still pin the cluster from before a restore, so the pin is ignored. Raises Failure."""
    return survey(connector.pinned_to(""), addresses, TIMEOUT_S).leader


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
    problems = [*report["problems"], {"status": status, "summary": text, "check": "cluster"}]
    return report | {"status": FAILURE if report["status"] == FAILURE else status, "problems": problems}


def archive_warnings(archive: OwnArchive, view: ClusterView, connector: Connector, *, reads: bool) -> list[str]:
    """The view must have a leader. If it `reads`, this checks the location itself, and not only the archiver's word."""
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
    address = next(each.address for each in view.up if each.info is view.main)
    leader = connector.info(address, "raft", TIMEOUT_S)  # The archive may have grown since the view was taken.
    with suppress(Differs):
        is_continued = next(records_after(connector, address, leader, end), None) is not None
        if is_continued or end.seq in (leader.applied_seq, reported_seq):
            return []
        if end.seq <= leader.last_seq:
            return [f"The leader cannot confirm seq {end.seq} of {folder.location}. This check needs +backup."]
    return [f"{folder.location} has writes that this cluster never made. Stop the archivers of its clones."]
