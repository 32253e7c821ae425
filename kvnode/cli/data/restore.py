"""`kvnode restore`: restore a cluster from a backup, or recover from a lost quorum."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo
from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.errors import Refusal
from kvnode.admin.paths import path_of
from kvnode.cli.common import ask_on_terminal, cluster_option, config_option, interruptible, warn, warn_if_not_owner
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import sourced_root
from kvnode.cli.node_addresses import node_option, nodes_in_environment, parse_addresses
from kvnode.cli.points import parse_point, until_options
from kvnode.cli.progress import REPORTER, Bar
from kvnode.config import single_node
from kvnode.config.config import Config, config_file, load, load_members
from kvnode.config.parsing import clean

if TYPE_CHECKING:
    from kvnode.admin.restore.admin_host import AdminHost
    from kvnode.admin.restore.local import LocalCluster
    from kvnode.admin.restore.prepare import Prepared
    from kvnode.admin.restore.restore import RestoreRequest

Options = Mapping[str, str | None]


@click.command(short_help="Restore a cluster from a backup, or recover from a lost quorum.")
@click.argument("sources", nargs=-1, metavar="[ARCHIVE|FILE|COPY]…")
@until_options("Restore up to and including this entry.", "Restore up to this time.")
@click.option("--survivors", metavar="IDS", help="After a lost quorum, restore these members from their newest log.")
@click.option("--members", metavar="IDS", help="Restore only these members, such as A,B, and drop the others.")
@click.option("--other-cluster", is_flag=True, help="Accept a source that comes from another cluster.")
@click.option("--again", is_flag=True, help="Begin a new restore, although the last one had the same source.")
@click.option("--newest", is_flag=True, help="Also keep the newer writes that the members or the archive have.")
@click.option("--yes", is_flag=True, help="Do not ask, even on a terminal.")
@click.option("--undo", is_flag=True, help="Cancel a restore whose cluster has not run yet.")
@click.option("--folders", type=click.Path(path_type=Path), metavar="DIR",
              help="Directory that `kvnode init` wrote. [default: this one, or that of env.sh]")  # fmt: skip
@click.option(
    "--data", metavar="DIR", help="As for `kvnode cluster`, or one member's directory. [default: data, data/ID]"
)
@click.option("--port", metavar="PORT", help="Restore the stopped single node of `kvnode start --port PORT`.")
@click.option("--id", "id", metavar="ID", help="Restore only this member.")
@click.option("--cluster-name", metavar="NAME", help="With --id or --port: a cluster name never used before.")
@cluster_option
@config_option
@node_option("Reach the running members through this node.")
@connection_options
def restore(
    connect: Connect,
    sources: tuple[str, ...],
    until_seq: int | None,
    until_time: str | None,
    survivors: str | None,
    members: str | None,
    other_cluster: bool,
    again: bool,
    newest: bool,
    yes: bool,
    undo: bool,
    folders: Path | None,
    file: Path | None,
    nodes: tuple[str, ...],
    **options: str | None,
) -> None:
    """Restore a cluster from a backup, or recover from a lost quorum. The old data is kept.

    \b
      kvnode restore s3://bucket/prod
      kvnode restore monday.backup
      kvnode restore --survivors C

    With the folders of `kvnode init`, this writes operator/cluster.restore, updates the folders, and prints the
    commands that apply that file on each server, where FILE may be - for standard input. Without them, or with --data,
    it restores the stopped local cluster of `kvnode cluster`. Every step can be repeated. To practice, use `kvnode
    branch` instead.

    The command reports the newer writes that the members and the archive have. It finds the archive through
    ARCHIVE_LOCATION or operator/archive.env. On a terminal, it asks before it leaves writes out or replaces a cluster
    that is serving.

    The source is the location of an ARCHIVE, a FILE written by `kvnode backup`, or a COPY of a data directory. The copy
    may have been taken while its node was running, or be the only surviving directory. If you give several sources, the
    most up-to-date one is used. To load a dump.rdb of Redis or Valkey, use `kvclient import` instead.

    For point-in-time recovery, use --until-seq or --until-time; a backup must have been taken with --with-log. The
    command prints the first entry left out, so check that it is the one you expect. To repeat a restore that
    had an age, give the time that it has printed. To bring keys back without stopping the cluster, use `kvnode recover`
    instead.

    In any other cluster, restore a quorum of the members into empty directories, from the same sources and under a name
    that they have never used. List the members in --cluster, and start the others empty and without --join.

    \b
      kvnode restore monday.backup --cluster-name new --id A --data data/A
      kvnode restore monday.backup --cluster-name new --id B --data data/B
      kvnode start --cluster-name new --id A --data data/A   # also B and C

    A restored member votes once all the others have answered it. If one is gone for good, name it with `kvnode start
    --gone-members ID`.

    \b
    Exit codes:
      0    the step is done
      1    the restore failed or was declined; partial output is removed
      2    invalid usage, an unusable source, or the step would not be safe
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    from kvnode.admin.history.places import LocalPlace
    from kvnode.admin.restore.restore import RestoreRequest, refuse_import_files, writing
    from kvnode.admin.restore.restore_file import NAME, is_restore_file
    from kvnode.cli.places import place_of

    if survivors is not None and members is not None:
        raise Refusal("--survivors and --members are mutually exclusive")
    ids = _parse_ids("--survivors", survivors) or _parse_ids("--members", members)
    if not (sources or survivors or undo):
        raise click.UsageError("Missing argument: give a backup, a data directory or --survivors.")
    if newest and (until_seq or until_time):
        raise Refusal("--newest excludes --until-seq and --until-time")
    with interruptible("nothing was restored"):
        places = [place_of(text) for text in sources]
    paths = [each.path for each in places if isinstance(each, LocalPlace)]
    refuse_import_files(paths)
    request = RestoreRequest(
        places, parse_point(until_seq, until_time), ids, bool(survivors), again, other_cluster, newest
    )
    is_prepared = "-" in sources or any(map(is_restore_file, paths)) or (undo and not sources)
    if is_prepared and (len(places) > 1 or until_seq or until_time or ids or again or newest):
        raise Refusal(f"{NAME} already fixes the data and the members; to change them, restore from the backup again")
    if undo and not is_prepared:
        raise Refusal(f"--undo needs the file {NAME} that the restore wrote")
    given = {name: options.get(name) or os.environ.get(f"KVNODE_{name.upper()}") for name in (*options, "join")}
    is_one_member = bool(given["id"] or options["cluster_name"] or config_file(os.environ, file) or "-" in sources)
    if options["port"] is not None:
        if ids or folders:
            raise Refusal("--port restores a single node, so it excludes --survivors, --members and --folders")
        single = load(options, os.environ, file, warn)
        # Safety: A restore in place stores the new name in the parent directory, which must not be another cluster's.
        has_own_parent = single.data.absolute().match(str(single_node.PARENT / single_node.ID))
        is_one_member = not has_own_parent or bool(single.cluster_name) or "-" in sources
        options["data"] = str(single.data)
    if is_one_member and (ids or folders):
        raise Refusal("--survivors, --members and --folders exclude --id, --cluster-name, --config and their variables")
    if is_one_member and (newest or not sources):
        raise Refusal("--newest needs a whole cluster" if newest else f"--undo needs the file {NAME} on a server")
    if is_one_member and not is_prepared:
        with interruptible("nothing was restored"):
            _restore_named_member(request, sources, options, file)
        return
    with interruptible("repeat the command to finish"), writing(Path()):
        if is_one_member:
            lines = _restore_server(None if "-" in sources else paths[0], options, file, given, undo=undo)
        elif is_prepared:
            lines = _use_prepared(_find_cluster(connect, folders, nodes, options), paths, undo=undo, yes=yes)
        else:
            lines = _restore_cluster(_find_cluster(connect, folders, nodes, options), request, yes=yes)
    echo("\n".join(lines))


def _parse_ids(option: str, text: str | None) -> list[str]:
    ids = clean(text or "").replace(",", " ").split()
    if text is not None and not ids:
        raise Refusal(f"{option}: expected member ids, such as A,B")
    return ids


def _find_cluster(
    connect: Connect, folders: Path | None, nodes: Sequence[str], options: Options
) -> AdminHost | LocalCluster:
    from kvnode.admin.installation.layout import DEFAULT_ROOT, Layout, find_root
    from kvnode.admin.restore.admin_host import AdminHost
    from kvnode.admin.restore.local import LocalCluster

    if options["port"] is not None:
        config = load(options, {})
        return LocalCluster(config.data.parent, [config.me], REPORTER)
    sourced = sourced_root()
    root = find_root(folders, Layout(Path()).operator.ca_cert) or sourced
    if root is None or (options["data"] and not folders):
        if not options["data"] and Path(DEFAULT_ROOT).is_dir() and not Path("data").is_dir():
            environment = Layout(Path(DEFAULT_ROOT)).operator.environment
            raise Refusal(f"source {environment} first, or pass --data to restore a local cluster")
        if (path_of(options["data"] or str(single_node.PARENT)) / single_node.ID).is_dir() and not options["cluster"]:
            raise Refusal("pass --port to restore the single node, or --data data to restore a local cluster")
        members = load_members({"cluster": options["cluster"]}, os.environ, None, warn)
        return LocalCluster(path_of(options["data"] or "data"), members, REPORTER)
    if options["cluster"] or options["data"]:
        raise Refusal(
            f"the folders in {root} give the addresses and data directories; choose among them with --members"
        )
    if sourced and not folders and sourced.resolve() != root.resolve():
        raise Refusal(f"the sourced env.sh belongs to {sourced}, not to this directory; source operator/env.sh")
    texts = nodes or nodes_in_environment(None, None)
    addresses = [str(each) for each in parse_addresses("--node", texts)] if texts else []
    return AdminHost(root, connect(texts), addresses, REPORTER)


def _use_prepared(cluster: AdminHost | LocalCluster, paths: Sequence[Path], *, undo: bool, yes: bool) -> list[str]:
    from kvnode.admin.restore.restore_file import read_header

    if not paths:
        return cluster.undo(*cluster.prepared_cluster())
    with paths[0].open("rb") as stream:
        new = read_header(stream)
    if undo:
        return cluster.undo(new, paths[0])
    _confirm(cluster.why_confirm(new, is_resumed=True), leaves_out=False, yes=yes)
    return cluster.apply(new, paths[0])


def _restore_cluster(cluster: AdminHost | LocalCluster, request: RestoreRequest, *, yes: bool) -> list[str]:
    from kvnode.cli.data.restore_report import print_newer_writes, print_report

    def review(made: Prepared) -> None:
        heading = f"{cluster.file}: the new cluster {made.new.name}, with {', '.join(made.new.member_ids)}"
        print_report(heading, made.plan, made.state, request.point.time_ms, is_quorum_lost=request.is_quorum_lost)
        if made.is_repeated:
            warn("this repeats the last restore, so members that have it keep their data. To start over, pass --again")
        print_newer_writes(made.newer, request, made.new)
        _confirm([*made.unchecked, *cluster.why_confirm(made.new)], leaves_out=bool(made.newer), yes=yes)

    return ["", *cluster.apply(cluster.prepare(request, review).new, cluster.file)]


def _confirm(warnings: Sequence[str], *, leaves_out: bool, yes: bool) -> None:
    for text in warnings:
        warn(text)
    if warnings or leaves_out:
        with interruptible("nothing was changed"):
            ask_on_terminal("Restore without the newer writes?" if leaves_out else "Replace this cluster?", yes=yes)


def _restore_server(path: Path | None, options: Options, file: Path | None, given: Options, *, undo: bool) -> list[str]:
    from kvnode.admin.restore.server import apply_to_server

    config = load(options, os.environ, file, warn)
    if path is None and sys.stdin.isatty():
        raise Refusal("standard input is a terminal; end the command with `< operator/cluster.restore`")
    with path.open("rb") if path else nullcontext(sys.stdin.buffer) as stream:
        return apply_to_server(stream, config, config_file(os.environ, file), given, undo=undo)


def _restore_named_member(request: RestoreRequest, sources: Sequence[str], options: Options, file: Path | None) -> None:
    from kvnode.admin.history.places import Archive
    from kvnode.admin.restore.restore import new_member, plan_restore, restore_member
    from kvnode.cli.data.restore_report import print_report
    from kvnode.log.record import SEQ_MAX

    # A file that names the member is that member's own. With --id, the members may share one.
    is_own = config_file(os.environ, file) is not None and options["id"] is None
    given = {
        "--cluster": options["cluster"],
        "--config": None if is_own else file,
        "--cluster-name": options["cluster_name"],
        "--data": "DIR" if is_own and options["data"] else None,
    }
    named = [str(at) if isinstance(at, Archive) else text for text, at in zip(sources, request.sources, strict=True)]
    again = [*named, *(str(word) for item in given.items() if item[1] is not None for word in item)]
    config = load(options, os.environ, file, warn)
    identity = new_member(config)
    plan = plan_restore(request.sources, identity.cluster_id, request.point, REPORTER)
    with Bar("restoring", plan.source.size) as bar:
        summary = restore_member(plan, config.data, replace(identity, former_ids=(plan.source.cluster_id,)), bar.add)
    heading = f"{config.data}: member {config.id} of the new cluster {config.cluster_name!r}"
    print_report(heading, plan, summary, request.point.time_ms)
    if plan.until_seq != SEQ_MAX or isinstance(plan.source.path, str):
        # The other members get the seq, because a time may be read differently there, and an archive may grow.
        again += ["--until-seq", str(summary.end.seq)]
    echo("\n".join(_next_steps(config, summary.cluster_id, again, has_config_file=is_own)))
    warn_if_not_owner(config.data)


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
