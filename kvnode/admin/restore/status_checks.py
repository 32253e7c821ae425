"""Completes `kvnode status` on the admin host, which knows of restores and of the archive."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from kvnode.admin.cluster.connector import Connector
from kvnode.admin.installation.lineage import Installation
from kvnode.admin.restore.archive_checks import archive_warnings
from kvnode.admin.restore.dropped_members import dropped_member_warnings
from kvnode.admin.restore.own_archive import OwnArchive
from kvnode.admin.restore.unfinished import next_step
from kvnode.admin.status import StatusReport
from kvnode.config.members import ConfigError


def with_own_files(
    report: StatusReport, root: Path | None, connector: Connector, *, reads_archive: bool
) -> StatusReport:
    """Add what only the admin host knows: the folders of `kvnode init` in `root`, and the archive's location."""
    view, step, warnings = report.overview.view, "", []
    with suppress(ConfigError, OSError):  # A user who may not read the folders still gets the status.
        if root is not None:
            step = next_step(installation := Installation(root), view)
            if not step and view.leader:
                if view.leader.cluster_id not in installation.lineage.identities:
                    return report  # --node names an unrelated cluster.
                warnings += dropped_member_warnings(installation, view, connector)
    if view.leader and (archive := OwnArchive.find(root)):
        warnings += archive_warnings(archive, view, connector, reads=reads_archive)
    return replace(report, warnings=[*filter(None, [step]), *report.warnings, *warnings], restore_step=step)
