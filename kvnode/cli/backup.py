"""`kvnode backup`: save a cluster's data in one file."""

from __future__ import annotations

from pathlib import Path

import click

from kvnode.cli.common import config_option, interruptible
from kvnode.cli.connecting import Connect, connection_options


@click.command(short_help="Back up a cluster's data to a file.")
@click.argument("source")
@click.argument("target", metavar="FILE")
@click.option("--with-log", is_flag=True, help="Include the retained log, for point-in-time recovery.")
@config_option
@connection_options
def backup(connect: Connect, source: str, target: str, with_log: bool, file: Path | None) -> None:
    """Back up the data in SOURCE to FILE.

    SOURCE is a running node's client address (HOST:PORT) or a data directory. Prefer a node: the backup then contains
    every write acknowledged before the command started, or the command warns you. A backup of a directory contains only
    that node's log. The node may be running.

    The data comes from the peer port. If that requires TLS, pass a backup or member certificate with --tls-cert-file
    and --tls-key-file, or a node's --config, in addition to a user for the client port.

    The backup is verified and then renamed to FILE, replacing any older backup of that name. The printed digest is the
    same as that of DEBUG DIGEST. Check the file with `kvnode verify` and restore it with `kvnode restore`.

    \b
    Exit codes:
      0    the backup was written and verified
      1    the backup failed; an existing FILE is unchanged
      2    invalid usage, access was denied, or SOURCE cannot provide a backup
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    from kvnode.cli.backing_up import back_up

    with interruptible("no backup was written"):
        back_up(connect, source, target, with_log=with_log)
