"""`kvnode transfer-leader`: make another member the leader."""

from __future__ import annotations

from pathlib import Path

import click

from kvclient.cli.terminal import echo
from kvnode.admin.transfer_leader import BUSY_TIMEOUT_S, INFO_TIMEOUT_S, transfer_leadership
from kvnode.cli.common import cluster_option, config_option, interruptible
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import find_overview, members_option


@click.command("transfer-leader", short_help="Make another member the leader, for maintenance.")
@click.argument("target", metavar="[ID]", required=False)
@cluster_option
@config_option
@members_option
@click.option("--timeout", type=click.FloatRange(0.01, 3600), default=10.0, show_default=True, metavar="SECONDS",
              help="Time to wait for the new leader.")  # fmt: skip
@connection_options
def transfer_leader(
    connect: Connect, target: str | None, cluster: str | None, file: Path | None, nodes: tuple[str, ...], timeout: float
) -> None:
    """Transfer leadership to member ID, or to the most up-to-date follower, and wait until it serves requests.

    Requests wait during the transfer and do not fail. If the member cannot take over, the current leader stays.

    \b
    Exit codes:
      0    leadership was transferred, or ID is already the leader
      1    the transfer was refused, failed or timed out
      2    invalid usage or configuration, access was denied, or ID is not a member
      130  interrupted by Ctrl-C
    """
    with interruptible("a transfer that has started continues; check `kvnode status`"):
        found = find_overview(connect, cluster, file, nodes, INFO_TIMEOUT_S, leader_timeout=BUSY_TIMEOUT_S)
        old, new = transfer_leadership(*found, target, timeout)
    echo(f"{new} is already the leader." if new == old else f"Transferred leadership from {old} to {new}.")
