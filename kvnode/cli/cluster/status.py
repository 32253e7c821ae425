"""`kvnode status`: query each member and show the state that it reports.

The explanations of problems come from the nodes (node/monitoring/status.py), so `kvclient status` shows the same ones.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import click

from kvclient.cli.status import checked_state
from kvclient.cli.terminal import echo, joined
from kvnode.cli.cluster.ask_members import ask_members, is_foreign, members_option
from kvnode.cli.cluster.security_status import ask_users
from kvnode.cli.cluster.status_text import summary, table
from kvnode.cli.cluster.status_verdict import add_lag, find_leader, is_denied, why_no_writes
from kvnode.cli.common import REFUSED, cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.diagnosis.archive import archive_fields
from kvnode.diagnosis.diagnose import diagnose, main_member
from kvnode.diagnosis.members import member_warnings
from kvnode.diagnosis.security import security_warnings
from kvnode.diagnosis.users import user_warnings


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
    connector, statuses, found = ask_members(connect, cluster, file, nodes, timeout)
    leader = find_leader(statuses, found)
    leading = next((member for member in statuses if member["id"] == leader and member["alive"]), None)
    statuses = [checked_state(member, leading) if member["alive"] else member for member in statuses]
    add_lag(statuses, leader)
    why = why_no_writes(statuses, leader)
    users, now_s = ask_users(connector, statuses, timeout), time.time()
    warnings = diagnose(statuses, leader, users, now_s)
    if as_json:
        security = security_warnings(statuses, now_s) + user_warnings(statuses, users)
        about: dict[str, object] = {"leader": leader, "why_no_writes": why, "members": statuses, "warnings": warnings}
        if archive := archive_fields(main_member([member for member in statuses if member["alive"]], leader)):
            about["archive"] = archive
        subsets = {"security_warnings": security, "member_warnings": member_warnings(statuses)}
        echo(json.dumps(about | subsets, indent=2))
    else:
        echo(joined([table(statuses, leader), "", summary(statuses, leader, warnings)]))
    if is_denied(statuses):
        sys.exit(REFUSED)
    is_mixed = any(map(is_foreign, statuses))
    sys.exit(0 if leader and not is_mixed and not (wants_writes and why) else 1)
