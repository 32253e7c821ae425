"""`kvnode member`: add, remove, replace and list the members of a running cluster."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kvclient.cli.terminal import aligned, echo
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.errors import Refusal
from kvnode.cli.common import interruptible, warn
from kvnode.cli.finding import cluster_options, find_cluster
from kvnode.cli.progress import REPORTER
from kvnode.cli.security.cert_options import days_option, path_type
from kvnode.config.members import ConfigError, Member, parse_member, why_invalid_id
from kvnode.config.parsing import clean

if TYPE_CHECKING:
    from kvnode.admin.members.changes import MemberSteps

Command = Callable[..., Any]


def _change_options(command: Command) -> Command:
    folders = click.option("--folders", metavar="DIR", type=path_type,
                           help="Directory that `kvnode init` wrote. [default: the one with the CA file]")  # fmt: skip
    timeout = click.option("--timeout", type=click.FloatRange(0.01), default=3600.0, show_default=True,
                           metavar="SECONDS", help="Time to wait for the whole change.")  # fmt: skip
    return folders(timeout(cluster_options(command)))


def _new_node_options(command: Command) -> Command:
    no_wait = click.option("--no-wait", is_flag=True,
                           help="Return at once. The cluster finishes the change when the node starts.")  # fmt: skip
    prepare = click.option("--prepare", is_flag=True,
                           help="Only check, write the files and print the start command.")  # fmt: skip
    hosts = click.option("--host", "hosts", metavar="HOST", multiple=True,
                         help="Another host for the new node's certificate. May be repeated.")  # fmt: skip
    return no_wait(prepare(hosts(days_option(_change_options(command)))))


@click.group(short_help="Add, remove, replace and list members.")
def member() -> None:
    """Change the members of a cluster while it serves, one at a time. Every command can be interrupted and repeated.

    For a cluster made by `kvnode init`, source operator/env.sh first. The commands then write a new node's folder, and
    keep env.sh current.

    \b
    Exit codes:
      0    success
      1    the change is not possible now or is not finished; repeat it later
      2    invalid usage, id or address, a node of another cluster, or access was denied
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """


@member.command(short_help="Add a member, and wait until it votes.")
@click.argument("new", metavar="ID=HOST:PORT")
@_new_node_options
def add(new: str, **options: Any) -> None:
    """Print the new node's start command, wait until it answers, add it, and wait until it has caught up and votes.

    The cluster does not change until the right node answers at HOST:PORT. The node is then a learner, which is part of
    no quorum, until the leader promotes it. Append /PEERPORT unless the peer port is PORT plus 10000.

    With --no-wait or through a tunnel, the learner is added before it runs. To correct its address, repeat the command.
    """
    _add(_parse_new(new), "", **options)


@member.command(short_help="Replace a member's machine, dead or alive.")
@click.argument("old", metavar="OLD_ID")
@click.argument("new", metavar="NEW_ID=HOST:PORT")
@_new_node_options
def replace(old: str, new: str, **options: Any) -> None:
    """Add a member as `kvnode member add` does, and remove OLD_ID.

    A running member is removed once the new one votes, and a dead one once the new one has caught up. The new machine
    needs a new id. It may have a dead member's address; that member is then removed as soon as the new node answers,
    or at once with --no-wait.
    """
    _add(_parse_new(new), _parse_id(old), **options)


def _add(new: Member, old: str, no_wait: bool, prepare: bool, **options: Any) -> None:
    with changing(leaving=old, **options) as changes:
        changes.bring_in(new, old, no_wait=no_wait, only_prepare=prepare)


@member.command(short_help="Remove a member for good.")
@click.argument("id", metavar="ID")
@_change_options
def remove(id: str, **options: Any) -> None:
    """Remove a voter or the learner. Its id can never be used again.

    A leader first transfers its leadership. The removed node exits with code 6 and keeps its files. A running voter
    cannot be removed while another is down. The command says which restore points and CHANGES cursors end with the
    member, and how to rotate the password that its machine may still have.
    """
    id = _parse_id(id)
    with changing(leaving=id, **options) as changes:
        changes.remove(id)
        changes.finish()


@member.command("list", short_help="Show the members and the cluster id.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of the table.")
@cluster_options
def list_members(as_json: bool, **options: Any) -> None:
    """Show the members, the removed ids, and the cluster id that --join takes. This needs no leader."""
    with interruptible("nothing was changed"):
        roster, view = find_cluster(timeout=0, **options).look()
    rows = [
        {
            "id": each.id,
            "address": each.client_address,
            "peer_address": each.peer_address,
            "role": "voter" if each.id in roster.voters else "learner",
            "alive": view.answer_of(each.id) is not None,
        }
        for each in members_of(roster)
    ]
    if not view.named_leader:
        warn("there is no leader, so this list may be out of date")
    if as_json:
        about = {"cluster_id": roster.cluster_id, "members_seq": roster.seq, "committed": roster.is_committed}
        echo(
            json.dumps(
                about | {"cluster_identity": roster.cluster_identity, "members": rows, "removed": roster.removed},
                indent=2,
            )
        )
        return
    table = [["id", "address", "peer address", "role", "answers"]]
    table += [[*map(str, list(row.values())[:-1]), "yes" if row["alive"] else "no"] for row in rows]
    for line in aligned(table):
        echo(line)
    echo(f"\nCluster id: {roster.cluster_id or 'not reported by this release'}")
    if roster.cluster_identity:
        echo(f"Cluster identity: {roster.cluster_identity}")
    if roster.removed:
        echo(f"Removed ids: {', '.join(roster.removed)}")
    if not roster.is_committed:
        echo("The last change is not committed yet.")


def _parse_new(text: str) -> Member:
    try:
        return parse_member(text)
    except ConfigError as error:
        raise Refusal(str(error)) from None


def _parse_id(text: str) -> str:
    if fault := why_invalid_id(clean(text)):
        raise Refusal("give only the id of the member to remove, without an address" if ":" in text else fault)
    return clean(text)


@contextmanager
def changing(
    folders: Path | None, hosts: Sequence[str] = (), days: int = 0, say: Callable[[str], None] = echo, **options: Any
) -> Iterator[MemberSteps]:
    with interruptible("run the command again to continue, or see `kvnode member list`"):
        from kvnode.admin.installation.layout import find_root
        from kvnode.admin.members.changes import MemberSteps
        from kvnode.admin.members.checks import check_version
        from kvnode.admin.members.folders import Folders

        cluster = find_cluster(**options)
        root = find_root(folders, cluster.connector.tls.ca_file if cluster.connector.tls else None)
        if hosts and root is None:
            raise Refusal("--host needs the directory that `kvnode init` wrote; pass it with --folders")
        check_version(cluster.state())
        yield MemberSteps(cluster, Folders(root, REPORTER, say, hosts, days) if root else None, REPORTER, say)
