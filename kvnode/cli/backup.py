"""`kvnode backup`: the state of a cluster in one file."""

from __future__ import annotations

import signal
import sys

import click

from kvnode.cli.common import INTERRUPTED


@click.command(short_help="Save the state of a cluster in one file.")
@click.argument("source")
@click.argument("file")
@click.option("--with-log", is_flag=True, help="Also the log, as far back as SOURCE has it, for `restore --until-…`.")
def backup(source: str, file: str, with_log: bool) -> None:
    """Save the state in SOURCE in FILE: a running node, HOST:PORT for clients, or a data directory.

    From a node FILE has all that was acknowledged before the command began. From a directory, whose node may run or
    not, it has what that node has: ask a node where you can.

    FILE gets its name when it is whole and was read again; an older backup of that name is replaced. The digest is that
    of DEBUG DIGEST. `kvnode verify FILE` checks it, `kvnode restore` makes a new cluster of it.

    Exit code 0 when FILE is there, 1 when it could not be made, 2 when nothing was begun.
    """
    from kvnode.cli.backing_up import back_up

    # An exception, unlike the default action, removes the unfinished files.
    handler = signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    try:
        back_up(source, file, with_log=with_log)
    except KeyboardInterrupt:
        click.echo("kvnode: interrupted; there is no new backup", err=True)
        sys.exit(INTERRUPTED)
    finally:
        signal.signal(signal.SIGTERM, handler)
