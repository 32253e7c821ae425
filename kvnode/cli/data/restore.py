"""`kvnode restore`: create a member of a new cluster from a backup or from copied data directories."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo
from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import count, moment
from kvnode.cli.common import cluster_option, config_option, interruptible, path_of, warn, warn_if_not_owner
from kvnode.cli.progress import REPORTER, Bar
from kvnode.config.config import Config, config_file, load

if TYPE_CHECKING:
    from kvnode.admin.backup.build import Summary
    from kvnode.admin.backup.data_dir import Copy
    from kvnode.admin.restore.restore import Plan

ENTRY_WIDTH = 160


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
    sources: tuple[str, ...], file: Path | None, until_seq: int | None, until_time: str | None, **options: str | None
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
    from kvnode.admin.restore.restore import plan_restore, possible_losses, refuse_import_files, restore_member
    from kvnode.cli.timestamps import parse_moment
    from kvnode.log.record import SEQ_MAX

    paths = [path_of(text) for text in sources]
    refuse_import_files(paths)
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
        plan = plan_restore(paths, config, until_seq, time_ms, REPORTER)
        for copy in plan.copies:
            echo(_describe_copy(copy))
        with Bar("restoring", plan.source.size) as bar:
            summary = restore_member(plan, bar.add)
        _print_summary(config, plan, summary)
        if plan.until_seq != SEQ_MAX:
            _print_restore_point(plan, time_ms)
            # The other members get the seq, because a time may be read differently on another machine.
            again += ["--until-seq", str(plan.until_seq)]
        if plan.copies:
            echo(f"\nAll entries up to seq {summary.end.seq} were restored. The following may be missing:")
            echo("\n".join(f"- {loss}" for loss in possible_losses(plan)))
        echo("\n".join(_next_steps(config, summary.cluster_id, again, has_config_file=is_own)))
        warn_if_not_owner(config.data)


def _describe_copy(copy: Copy) -> str:
    source = copy.source
    why = f", followed by a gap: {copy.why}" if copy.why else ""
    return f"{source.path}: node {copy.node_id}, up to seq {source.end.seq} ({moment(source.end_ms)}){why}"


def _print_summary(config: Config, plan: Plan, summary: Summary) -> None:
    echo(f"{config.data}: member {config.id} of the new cluster {config.cluster_name!r}")
    echo(f"{count(summary.keys, 'key')} from {plan.source.path} at seq {summary.end.seq}, {moment(summary.time_ms)}")
    echo(f"digest {summary.digest}")


def _print_restore_point(plan: Plan, time_ms: int | None) -> None:
    """Print what the operator needs to check that the restore stopped at the intended point."""
    from kvnode.cli.inspect_log import entries

    source, record = plan.source, plan.left_out
    echo()
    if time_ms is not None:
        echo(f"--until-time was read as {moment(time_ms)} (UTC).")
    if record is not None:
        entry = entries.line(record, plan.until_seq + 1 - record.first_seq, ENTRY_WIDTH)
        echo(f"First entry left out:\n{entries.HEADING}\n{entry}")
        return
    hint = "" if time_ms is None else " A time without a zone is UTC; add the offset if you meant local time."
    echo(
        f"kvnode: warning: nothing was left out: the usable log of {source.path} ends at seq {source.end.seq}, "
        f"written at {moment(source.end_ms)}.{hint}",
        err=True,
    )


def _next_steps(config: Config, cluster_id: str, again: Sequence[str], *, has_config_file: bool) -> Iterator[str]:
    """`again` holds the arguments that restore the other members from the same sources."""
    name, members = shlex.quote(config.cluster_name), config.member_ids
    yield ""
    yield f"The cluster gets a new identity. Clear {IDENTITY_VARIABLE} wherever it is set, such as in env.sh."
    if len(members) > 1:
        yield f"Restore a quorum of the members ({len(members) // 2 + 1} of {', '.join(members)}) in the same way:"
        yield f"  kvnode restore {shlex.join(again)} {'--config FILE' if has_config_file else '--id ID --data DIR'}"
        if has_config_file:
            yield "FILE is that member's own configuration file."
        yield f"Then start all members with --cluster-name {name}. Those not restored start with an empty directory."
        yield "They wait for each other. If one is gone for good, start the others with --gone-members ID."
        yield "Once this cluster has accepted writes, a member that loses its disk must start empty: do not restore it."
    else:
        yield f"Now start the node with --cluster-name {name}."
        yield f'To add members once it accepts writes, set join = "{cluster_id}" and run `kvnode member add`.'
