"""`kvnode replace-member`: point the running members at the new machine of a dead member."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

import click

from kvclient import KVError
from kvclient.cli.terminal import echo
from kvclient.requests import command
from kvnode.admin.connector import Connector
from kvnode.admin.current_members import current_members
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.admin.replace_member import Fields, plan_changes
from kvnode.cli.common import cluster_option, config_option, interruptible, warn
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import Member, load_members, parse_members

REQUEST_TIMEOUT_S = 5.0
START_TIMEOUT_S = 10.0
"""Time for a replacement that was started just before this command to begin answering."""
POLL_S = 0.2


@click.command("replace-member", short_help="Move a dead member; prefer `member replace`.")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@cluster_option
@config_option
@node_option("Take the new member list from this node, which must be a new machine.")
@click.option("--timeout", type=click.FloatRange(0.01), default=600.0, show_default=True, metavar="SECONDS",
              help="Time to wait until the new member votes.")  # fmt: skip
@connection_options
def replace_member(
    connect: Connect,
    ids: tuple[str, ...],
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
    timeout: float,
) -> None:
    """Tell the running members the new address of member ID, and wait until it has caught up and votes.

    Prefer `kvnode member replace`. This command is for a cluster below version 3, and works only if the members have
    never changed.

    Delete the old machine or erase its data directory. Acknowledged writes can be lost if a member connects to it
    again: through a hostname that leads back to it, or with the old member list after its own disk was replaced.

    Then start ID on the new machine with an empty data directory and the new member list. Pass the same list to this
    command, or name the new machine with --node. All other members must be running, and none of them is restarted. It
    is safe to repeat the command. If two machines are dead, start both replacements and name both IDs. Do not send the
    underlying CONFIG SET cluster yourself, because that skips the checks.

    Put the new list in every member's settings. A member that restarts with the old one warns, and uses the `addresses`
    file in its data directory. To reuse a former address, run this command again or delete that file.

    \b
    Exit codes:
      0    the member votes
      1    a check failed, or the member does not vote yet
      2    invalid usage or configuration, or access was denied
      130  interrupted by Ctrl-C
    """
    refuse_node_and_cluster(nodes, cluster)
    addresses = parse_addresses("--node", nodes) if nodes else []
    connector = connect(nodes)
    with interruptible("nothing was changed"):
        if addresses:
            _refuse_after_a_change(connector, [str(addresses[0])], ids[0])
            members = _members_of_replacement(connector, str(addresses[0]), ids, min(timeout, START_TIMEOUT_S))
        else:
            members = load_members({"cluster": cluster}, os.environ, file, warn)
        _refuse_after_a_change(connector, members, ids[0])
    known = [member.id for member in members]
    if unknown := [id for id in ids if id not in known]:
        raise Refusal(f"{unknown[0]!r} is not a member of the cluster ({', '.join(known)})")
    with interruptible("run the command again to finish"):
        try:
            started_s = time.monotonic() + min(timeout, START_TIMEOUT_S)
            infos = {member.id: _ask(connector, member, started_s if member.id in ids else 0.0) for member in members}
            changes = plan_changes(members, infos, ids)
        except Failure as error:
            kind = Refusal if isinstance(error, Denied) else Failure
            raise kind(f"{error}. Nothing was changed.") from None
        if not changes:
            echo("No address has changed.")
        for member, wanted in changes.items():
            _set_members(connector, member, wanted)
            echo(f"{member.id} has the new member list.")
        deadline_s = time.monotonic() + timeout
        for member in members:
            if member.id in ids:
                _wait_until_voter(connector, member, deadline_s)
                echo(f"{member.id} at {member.client_address} has caught up and votes.")


def _refuse_after_a_change(connector: Connector, given: Sequence[Member | str], id: str) -> None:
    with suppress(Denied):  # The later checks report it.
        if (view := current_members(connector, given, REQUEST_TIMEOUT_S)) and view.seq:
            raise Refusal(
                "this cluster has changed its members, so a new machine needs a new id: run "
                f"`kvnode member replace {id} NEW_ID=HOST:PORT`"
            )


def _members_of_replacement(
    connector: Connector, address: str, ids: Collection[str], wait_s: float
) -> Sequence[Member]:
    """Return the member list of the node at `address`. Any other node than a replacement still has the old list."""
    try:
        fields = _wait_for_info(connector, address, time.monotonic() + wait_s)
    except NoAnswer as error:
        raise Failure(f"{address}: {error}. Nothing was changed.") from None
    if fields["node"] not in ids:
        raise Refusal(f"--node must name the new machine of {' or '.join(ids)}, but {address} is {fields['node']}")
    if "members" not in fields:
        raise Failure(f"{fields['node']} runs an earlier release; upgrade it first")
    return parse_members(str(fields["members"]))


def _wait_for_info(connector: Connector, address: str, deadline_s: float) -> Fields:
    while True:
        try:
            return connector.info(address, "raft", REQUEST_TIMEOUT_S)
        except NoAnswer:
            if time.monotonic() >= deadline_s:
                raise
        time.sleep(POLL_S)


def _ask(connector: Connector, member: Member, retry_until_s: float = 0.0) -> Fields:
    try:
        fields = _wait_for_info(connector, member.client_address, retry_until_s)
    except NoAnswer as error:
        raise Failure(f"{member.id} at {member.client_address}: {error}") from None
    if fields["node"] != member.id:
        raise Failure(f"the node at {member.client_address} is {fields['node']}, not {member.id}")
    if "members" not in fields:
        raise Failure(f"{member.id} runs an earlier release; upgrade it first")
    return fields


def _set_members(connector: Connector, member: Member, wanted: Sequence[Member]) -> None:
    request = command("CONFIG", "SET", "cluster", ",".join(map(str, wanted)))
    try:
        connector.execute(member.client_address, request, REQUEST_TIMEOUT_S)
    except KVError as error:
        raise Failure(f"{member.id} did not accept the new member list: {error.text}") from None


def _wait_until_voter(connector: Connector, member: Member, deadline_s: float) -> None:
    while True:
        try:
            fields = _ask(connector, member)
            if fields["may_vote"]:
                return
            reason = str(fields["why_no_leader"] or "it is catching up, or a member cannot reach its peer port")
        except Denied:
            raise
        except Failure as error:  # The node answers -LOADING while it installs a checkpoint.
            reason = str(error)
        if time.monotonic() >= deadline_s:
            raise Failure(f"{member.id} does not vote yet: {reason}. Run the command again to keep waiting.")
        time.sleep(POLL_S)
