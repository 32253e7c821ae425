"""`kvnode restore`: create a member of a new cluster from a backup or from copied data directories."""

from __future__ import annotations

import os
from pathlib import Path

import click

from kvnode.cli.common import Refusal, cluster_option, config_option, interruptible, warn
from kvnode.config.config import config_file, load


@click.command(short_help="Restore a node from a backup or copied data directories.")
@click.argument("sources", nargs=-1, required=True, metavar="FILE|COPY…")
@click.option("--id", "id", metavar="ID", help="Id of the member to restore. Required.")
@click.option("--data", metavar="DIR", help="Data directory to create; must be new or empty. [default: data/ID]")
@click.option("--cluster-name", metavar="NAME", help="Name for the new cluster, never used before. Required.")
@click.option("--until-seq", type=click.IntRange(1), metavar="SEQ", help="Restore up to and including this entry.")
@click.option("--until-time", metavar="TIME", help="Restore up to this time (default zone: UTC).")
@cluster_option
@config_option
def restore(
    sources: tuple[str, ...],
    file: Path | None,
    until_seq: int | None,
    until_time: str | None,
    **options: str | None,
) -> None:
    """Restore the data directory of one member of a new cluster.

    The source is a FILE written by `kvnode backup`, or a COPY of a data directory. The copy may have been taken while
    its node was running, or be the only surviving directory. If you give several sources, the most up-to-date one is
    used. To load a dump.rdb of Redis or Valkey, use `kvclient import` instead.

    \b
      kvnode restore monday.backup --cluster-name new --id A --data data/A
      kvnode restore monday.backup --cluster-name new --id B --data data/B
      kvnode start --cluster-name new --id A --data data/A   # also B and C

    Restore a quorum of the members from the same sources, and start the others with empty directories. The new cluster
    name keeps members of the old cluster from joining. A restored member votes once all the others have answered it. If
    one is gone for good, name it with `kvnode start --gone-members ID`.

    For point-in-time recovery, use --until-seq or --until-time with a data directory or a backup taken with --with-log.
    The command prints the first entry left out, so check that it is the one you expect. TIME is ISO 8601 (2026-12-25
    10:06+01:00), @SECONDS of Unix time, or a timestamp from `date`, systemd or a Redis log.

    \b
    Exit codes:
      0    the data directory was created
      1    the restore failed; partial output is removed
      2    invalid usage, an unusable source, or DIR is not empty
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    from kvnode.cli.data.restoring import refuse_import_files, restore_member
    from kvnode.cli.timestamps import parse_moment
    from kvnode.log.record import SEQ_MAX

    refuse_import_files(sources)
    try:
        time_ms = None if until_time is None else parse_moment(until_time)
    except ValueError as error:
        raise Refusal(f"--until-time: {error}") from None
    # A file that names the member is that member's own. With --id, the members may share one.
    is_own = config_file(os.environ, file) is not None and options["id"] is None
    given = {
        "--cluster": options["cluster"],
        "--config": None if is_own else file,
        "--cluster-name": options["cluster_name"],
        "--data": "DIR" if is_own and options["data"] else None,
    }
    again = [*sources, *(str(word) for item in given.items() if item[1] is not None for word in item)]
    with interruptible("nothing was restored"):
        config = load(options, os.environ, file, warn)
        restore_member(sources, until_seq or SEQ_MAX, time_ms, config, again, has_config_file=is_own)
