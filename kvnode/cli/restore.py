"""`kvnode restore`: a new cluster of what is left of an old one."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from kvnode.cli.common import INTERRUPTED, Refusal, cluster_option, config_option, warn
from kvnode.config import load


@click.command(short_help="Make a member of a new cluster of a backup, or of copied data directories.")
@click.argument("sources", nargs=-1, required=True, metavar="FILE|COPY…")
@click.option("--id", "id", metavar="ID", help="Which member of the new cluster to make.")
@click.option("--data", metavar="DIR", help="Its data directory, new or empty. [default: data/ID]")
@click.option("--cluster-name", metavar="NAME", help="Of the new cluster: one that no cluster of these members had.")
@click.option("--until-seq", type=click.IntRange(1), metavar="SEQ", help="The state after this entry.")
@click.option("--until-time", metavar="TIME", help="The state at this moment, in UTC if no zone is given.")
@cluster_option
@config_option
def restore(
    sources: tuple[str, ...],
    file: Path | None,
    until_seq: int | None,
    until_time: str | None,
    **options: str | None,
) -> None:
    """Make the data directory of one member of a new cluster.

    It begins with the state in FILE, a backup of `kvnode backup`; or in the COPY of a data directory, also one that was
    copied file by file while its node ran, or that is all that is left. Of several copies the one counts that goes
    furthest.

    \b
      kvnode restore monday.backup --cluster-name new --id A --data data/A
      kvnode restore monday.backup --cluster-name new --id B --data data/B
      kvnode start --cluster-name new --id A --data data/A             and so B; C with nothing

    A majority of the members is restored, all from the same sources; the others start with an empty directory. The new
    name sees to it that nobody takes members of the old cluster for new ones.

    --until-… takes a backup with its log (--with-log), or a data directory. The first entry left out is printed: check
    that it is the one you expect. TIME is ISO 8601 (2026-12-25 10:06+01:00), @SECONDS of Unix time, or a timestamp from
    `date`, systemd or a Redis log.

    Exit code 0 when DIR is made, 1 when it could not be, 2 when nothing was begun.
    """
    from kvnode.cli.restoring import restore_member
    from kvnode.cli.timestamps import parse_moment
    from kvnode.log.record import SEQ_MAX

    try:
        time_ms = None if until_time is None else parse_moment(until_time)
    except ValueError as error:
        raise Refusal(f"--until-time: {error}") from None
    given = {"--cluster": options["cluster"], "--config": file, "--cluster-name": options["cluster_name"]}
    again = [*sources, *(str(word) for item in given.items() if item[1] is not None for word in item)]
    try:
        restore_member(sources, until_seq or SEQ_MAX, time_ms, load(options, os.environ, file, warn), again)
    except KeyboardInterrupt:
        click.echo("kvnode: interrupted; nothing was made", err=True)
        sys.exit(INTERRUPTED)
