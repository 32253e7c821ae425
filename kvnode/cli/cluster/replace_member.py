"""`kvnode replace-member`: point the running members at the new machine of a dead member."""

from __future__ import annotations

import os
from pathlib import Path

import click

from kvclient.cli.terminal import echo
from kvnode.admin.replace_member import Replacement
from kvnode.cli.common import cluster_option, config_option, interruptible, warn
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import load_members


@click.command("replace-member", short_help="Move a dead member; prefer `member replace`.")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@cluster_option
@config_option
@node_option("Take the new member list from this node, which must be a new machine.")
@click.option("--timeout", type=click.FloatRange(0.01), default=600.0, show_default=True, metavar="SECONDS",
              help="Time to wait until the new member votes.")  # fmt: skip
@connection_options
def replace_member(
    connect: Connect,
    ids: tuple[str, ...],
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
    timeout: float,
) -> None:
    """Tell the running members the new address of member ID, and wait until it has caught up and votes.

    Prefer `kvnode member replace`. This command is for a cluster below version 3, and works only if the members have
    never changed.

    Delete the old machine or erase its data directory. Acknowledged writes can be lost if a member connects to it
    again: through a hostname that leads back to it, or with the old member list after its own disk was replaced.

    Then start ID on the new machine with an empty data directory and the new member list. Pass the same list to this
    command, or name the new machine with --node. All other members must be running, and none of them is restarted. It
    is safe to repeat the command. If two machines are dead, start both replacements and name both IDs. Do not send the
    underlying CONFIG SET cluster yourself, because that skips the checks.

    Put the new list in every member's settings. A member that restarts with the old one warns, and uses the `addresses`
    file in its data directory. To reuse a former address, run this command again or delete that file.

    \b
    Exit codes:
      0    the member votes
      1    a check failed, or the member does not vote yet
      2    invalid usage or configuration, or access was denied
      130  interrupted by Ctrl-C
    """
    refuse_node_and_cluster(nodes, cluster)
    addresses = parse_addresses("--node", nodes) if nodes else []
    replacement = Replacement(connect(nodes), ids, timeout)
    with interruptible("nothing was changed"):
        if addresses:
            members = replacement.members_at(str(addresses[0]))
        else:
            members = load_members({"cluster": cluster}, os.environ, file, warn)
        replacement.check(members)
    with interruptible("run the command again to finish"):
        replacement.carry_out(members, echo)
