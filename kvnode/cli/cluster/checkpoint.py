"""`kvnode checkpoint`: create a checkpoint on every member and compare their digests."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from kvclient.cli.terminal import echo
from kvclient.diagnosis import size
from kvnode.admin.checkpoint import REQUEST_TIMEOUT_S, create_checkpoints, require_same_data
from kvnode.cli.common import INTERRUPTED, cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import find_overview, members_option
from kvnode.cli.progress import StatusLine


@click.command(short_help="Create a checkpoint on every member and compare them.")
@cluster_option
@config_option
@members_option
@connection_options
def checkpoint(connect: Connect, cluster: str | None, file: Path | None, nodes: tuple[str, ...]) -> None:
    """Create a checkpoint (snapshot) on every member and compare the digests.

    The checkpoint covers all writes so far. The command waits until every member has finished. After Ctrl-C, the
    members continue in the background.

    \b
    Exit codes:
      0    all members have the same checkpoint
      1    the digests differ, or a member failed or did not respond
      2    invalid usage or configuration, or access was denied
      130  interrupted by Ctrl-C
    """
    connector, overview = find_overview(connect, cluster, file, nodes, REQUEST_TIMEOUT_S)
    overview.require_access()
    silent = [member for member in overview.view.answers if not member.is_up]
    for member in silent:
        echo(f"kvnode: {member.id} at {member.address}: {member.problem}", err=True)
    try:
        with StatusLine() as line:
            made, problems = create_checkpoints(connector, overview.view, line.show)
    except KeyboardInterrupt:
        echo("kvnode: interrupted; the members continue in the background", err=True)
        sys.exit(INTERRUPTED)
    for problem in problems:
        echo(f"kvnode: {problem}", err=True)
    width = max((len(node.node) for node in made), default=0)
    for node in made:
        bytes_ = size(node.checkpoint_bytes)
        echo(f"{node.node:{width}}  seq {node.checkpoint_seq}  digest {node.checkpoint_digest}  {bytes_}")
    require_same_data(made)
    sys.exit(1 if silent or problems else 0)
