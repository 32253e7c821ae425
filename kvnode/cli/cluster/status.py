"""`kvnode status`: query each member and show the state that it reports.

The explanations of problems come from the nodes (node/monitoring/status.py), so `kvclient status` shows the same ones.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import click

from kvclient.cli.terminal import echo, joined
from kvnode.admin.status import report_status
from kvnode.cli.cluster.status_text import status_object, summary, table
from kvnode.cli.common import REFUSED, cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import find_overview, members_option


@click.command(short_help="Show the leader and the state of each member.")
@cluster_option
@config_option
@members_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of the table.")
@click.option("--writes", "wants_writes", is_flag=True, help="Also exit with 1 if the cluster refuses writes.")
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
    timeout: float,
) -> None:
    """Show each member's role, log position and state, and any problems.

    The columns last, durable, commit and applied are log indexes (seqs). Lag is the number of entries by which a member
    is behind the leader. The table shows the current members, even if the given member list is out of date.

    The lines below the table warn of problems with members, certificates, users, settings, memory, queues and the
    archive. With --json, they are in `warnings`. They do not affect the exit code.

    \b
    Exit codes:
      0  the cluster has a leader
      1  there is no leader, a node belongs to another cluster, or
         (with --writes) writes are refused
      2  invalid usage or configuration, or no member granted access
    """
    report = report_status(*find_overview(connect, cluster, file, nodes, timeout), timeout)
    if as_json:
        echo(json.dumps(status_object(report), indent=2))
    else:
        echo(joined([table(report.overview), "", summary(report.overview, report.warnings)]))
    if report.overview.is_denied:
        sys.exit(REFUSED)
    sys.exit(0 if report.is_healthy(needs_writes=wants_writes) else 1)
