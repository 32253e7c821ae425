"""`kvnode upgrade`: keep a way back to the old release, and give it up."""

from __future__ import annotations

from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kvclient.cli.terminal import echo
from kvnode.cli.common import interruptible, warn
from kvnode.cli.finding import cluster_options, find_cluster
from kvnode.cli.security.cert_options import path_type

if TYPE_CHECKING:
    from kvnode.admin.cluster.live_cluster import LiveCluster

_folders_option = click.option(
    "--folders",
    metavar="DIR",
    type=path_type,
    help="Directory that `kvnode init` wrote. [default: the one with the CA file]",
)


@click.group(short_help="Begin and finish an upgrade that can be rolled back.")
def upgrade() -> None:
    """Run `begin`, restart the members one at a time with the new release, and run `finish`.

    Until `finish`, any member can return to the old release. Both commands can be interrupted and repeated.

    \b
    Exit codes:
      0    success
      1    a member is down or old, or there is no leader; repeat the command later
      2    invalid usage or folders, or access was denied
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """


@upgrade.command(short_help="Hold the cluster version, so that you can roll back.")
@_folders_option
@cluster_options
def begin(**options: Any) -> None:
    """Hold the cluster version, by storing the setting cluster_version_max in the cluster's log.

    A cluster from release 0.4.0 or 0.3.0 cannot store it. The command then writes it into the folders of `kvnode init`,
    which you must copy to the servers before you restart a member.
    """
    with interruptible("run the command again before you upgrade a member"):
        from kvnode.admin import upgrade

        echo(upgrade.begin(*_find(**options)))


@upgrade.command(short_help="Raise the cluster version. This cannot be undone.")
@_folders_option
@cluster_options
def finish(**options: Any) -> None:
    """Raise the cluster version and end the hold. The old release then no longer starts.

    All members must be up and run the new release, and this machine must reach the leader's client port. No member
    restarts, and a cluster_version_max that stays in a node's flags, variables or file has no further effect.
    """
    with interruptible("the version may have risen; run the command again, or see `kvnode status`"):
        from kvnode.admin import upgrade

        echo(upgrade.finish(*_find(**options), warn))


def _find(folders: Path | None, **options: Any) -> tuple[LiveCluster, Path | None]:
    from kvnode.admin.installation.layout import find_root

    cluster = find_cluster(timeout=inf, **options)
    return cluster, find_root(folders, cluster.connector.tls.ca_file if cluster.connector.tls else None)
