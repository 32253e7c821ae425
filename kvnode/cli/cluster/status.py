"""`kvnode status`: query each member and show the state that it reports.

The explanations of problems come from the nodes (node/monitoring/status.py), so `kvclient status` shows the same ones.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import click

from kvclient.cli.terminal import echo, joined
from kvnode.admin.errors import Failure
from kvnode.admin.status import report_status
from kvnode.cli.cluster.status_text import status_object, summary, table
from kvnode.cli.common import REFUSED, cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import find_overview, members_option, sourced_root


@click.command(short_help="Show the leader and the state of each member.")
@cluster_option
@config_option
@members_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of the table.")
@click.option("--writes", "wants_writes", is_flag=True, help="Also exit with 1 if the cluster refuses writes.")
@click.option("--strict", is_flag=True, help="Also exit with 1 on any warning or if a member is down.")
@click.option("--wait", "wait_s", type=click.IntRange(0, 86_400), metavar="SECONDS",
              help="First wait up to this long until every member is ok and the leader commits.")  # fmt: skip
@click.option("--timeout", type=click.FloatRange(0.01, 60), default=1.0, show_default=True, metavar="SECONDS",
              help="Time to wait for each node.")  # fmt: skip
@connection_options
def status(
    connect: Connect,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
    as_json: bool,
    wants_writes: bool,
    strict: bool,
    wait_s: int | None,
    timeout: float,
) -> None:
    """Show each member's role, log position and state, and any problems.

    The columns last, durable, commit and applied are log indexes (seqs). Lag is the number of entries by which a member
    is behind the leader. The table shows the current members, even if the given member list is out of date.

    The lines below the table warn of problems with members, certificates, users, settings, memory, queues, restores
    and the archive. With --json, they are in `warnings`. They affect the exit code only with --strict, which implies
    --writes, and also looks into the archive that ARCHIVE_LOCATION or operator/archive.env names.

    \b
    Exit codes:
      0  the cluster has a leader
      1  there is no leader, a node belongs to another cluster,
         (with --wait) a member is still not ok or the leader does not commit,
         (with --writes) writes are refused, or (with --strict) anything is wrong
      2  invalid usage or configuration, or no member granted access
    """
    connector, overview = find_overview(connect, cluster, file, nodes, timeout, wait_s or 0)
    report = report_status(connector, overview, timeout)
    if (root := sourced_root()) or strict:
        from kvnode.admin.restore.status_checks import with_own_files

        report = with_own_files(report, root, connector, reads_archive=strict)
    if as_json:
        echo(json.dumps(status_object(report), indent=2))
    else:
        echo(
            joined(
                [
                    table(report.overview),
                    "",
                    summary(report.overview, report.warnings, is_restoring=bool(report.restore_step)),
                ]
            )
        )
    if report.overview.is_denied:
        sys.exit(REFUSED)
    if wait_s is not None and not overview.is_ready:
        problem = "the leader does not commit" if overview.are_all_ok else "the members are not all ok"
        raise Failure(f"{problem} after {wait_s} s")
    is_well = report.is_flawless() if strict else report.is_healthy(needs_writes=wants_writes)
    sys.exit(0 if is_well else 1)
