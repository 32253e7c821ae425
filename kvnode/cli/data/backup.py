"""`kvnode backup`: save a cluster's data in one file."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import count, moment
from kvnode.admin.paths import path_of
from kvnode.cli.common import cluster_option, config_option, interruptible, warn
from kvnode.cli.connecting import Connect, connection_options, is_url
from kvnode.cli.finding import find_addresses
from kvnode.cli.node_addresses import node_option, parse_addresses
from kvnode.cli.progress import REPORTER
from kvnode.config.config import parse_address
from kvnode.config.members import Address

if TYPE_CHECKING:
    from kvnode.admin.backup.create import Backup

_HAS_PORT = re.compile(r":[0-9]+$")
_NUMERIC_ADDRESS = re.compile(r"(\[.*\]|[0-9]+(\.[0-9]+){3}|localhost)?:[0-9]+")


@click.command(short_help="Back up a cluster's data to a file.")
@click.argument("paths", metavar="[SOURCE] FILE", nargs=-1)
@click.option("--with-log", is_flag=True, help="Include the retained log, for point-in-time recovery.")
@click.option("--replace", is_flag=True, help="Replace FILE even if it is a backup of another cluster.")
@cluster_option
@config_option
@node_option("Back up through this node, or through the first of several that answers.")
@connection_options
def backup(
    connect: Connect,
    paths: tuple[str, ...],
    with_log: bool,
    replace: bool,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
) -> None:
    """Back up a cluster's data to FILE.

    The command finds the cluster as `kvnode status` does. The backup contains every write acknowledged before the
    command started, or the command warns you.

    SOURCE is a data directory, or an address with a port instead of --node. A backup of a directory contains only that
    node's log. The node may be running.

    An admin, or a user with the rules +info +dbsize +backup %R~*, needs only one client port. For other users, and
    from releases before 0.5.0, the data comes from the peer port. If that requires TLS, pass a backup or member
    certificate with --tls-cert-file and --tls-key-file, or a node's --config.

    The backup is verified and then renamed to FILE. An older backup of that name is kept as FILE.previous. The printed
    digest is that of DEBUG DIGEST. Check the file with `kvnode verify` and restore it with `kvnode restore`.

    \b
    Exit codes:
      0    the backup was written and verified
      1    the backup failed; an existing FILE is unchanged
      2    invalid usage, access was denied, SOURCE cannot provide a backup, or FILE needs --replace
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    from kvnode.admin.backup.create import back_up_cluster, back_up_directory

    if len(paths) > 2:
        raise click.UsageError("Too many arguments: expected at most SOURCE and FILE.")
    is_cluster_named = bool(nodes or cluster)
    if not paths or (len(paths) == 1 and _is_meant_as_source(paths[0], is_cluster_named)):
        raise click.UsageError("Missing argument 'FILE'.")
    *sources, target = paths
    if sources and is_cluster_named:
        raise Refusal("SOURCE cannot be combined with --node or --cluster")
    with interruptible("no backup was written"):
        if sources and os.path.exists(path_of(sources[0])):  # noqa: PTH110 (Path.exists quotes a long URL in an error)
            back_up = partial(back_up_directory, path_of(sources[0]))
        else:
            back_up = partial(back_up_cluster, *_locate(connect, sources, cluster, file, nodes))
        path = _target_path(target)
        _print_backup(back_up(path, REPORTER, with_log=with_log, replace=replace), path)


def _target_path(text: str) -> Path:
    if text == "-" or (text.endswith("/") and not Path(text).is_dir()):
        raise Refusal(f"{text}: expected a file name for the backup")
    return path_of(text)


def _is_meant_as_source(text: str, is_cluster_named: bool) -> bool:
    """Whether a single argument is an address or a data directory, and not the name of a file to create."""
    if "://" in text or _NUMERIC_ADDRESS.fullmatch(text):
        return True
    return not is_cluster_named and (bool(_HAS_PORT.search(text)) or os.path.isdir(text))  # noqa: PTH112


def _locate(
    connect: Connect, sources: Sequence[str], cluster: str | None, file: Path | None, nodes: Sequence[str]
) -> tuple[Connector, list[Address]]:
    """Return the connector and the client addresses to try."""
    if not sources:
        connector, found = find_addresses(connect, cluster, file, nodes)
        return connector, [*map(parse_address, found)]
    if not is_url(sources[0]) and ":" not in sources[0]:  # A mistyped directory is more likely than a host.
        raise Refusal(f"SOURCE {sources[0]!r} is neither a directory nor a node address: it has no port (host:port)")
    addresses = parse_addresses("SOURCE", sources)
    return connect(sources), addresses


def _print_backup(made: Backup, path: Path) -> None:
    summary = made.summary
    since = f", with the log from seq {summary.log[0]:,}" if summary.log else ""
    state = f"{count(summary.keys, 'key')} at seq {summary.end.seq} ({moment(summary.time_ms)})"
    echo(f"{path}: {state}{since}; {count(summary.size, 'byte')}")
    if made.kept:
        echo(made.kept)
    echo(f"digest {summary.digest}")
    if made.warning:
        warn(made.warning)
