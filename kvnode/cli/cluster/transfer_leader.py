"""`kvnode transfer-leader`: send FAILOVER, then wait until the new leader serves requests."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

import click

from kvclient import KVError
from kvclient.cli.status import why_no_leader
from kvclient.cli.terminal import echo
from kvclient.requests import command
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.cli.cluster.ask_members import Status, ask_members, members_option
from kvnode.cli.cluster.status_verdict import check_usable, find_leader
from kvnode.cli.common import cluster_option, config_option, interruptible
from kvnode.cli.connecting import Connect, connection_options
from kvnode.config.config import parse_members
from kvnode.reply import transferring

INFO_TIMEOUT_S = 1.0
POLL_S = 0.02


@click.command("transfer-leader", short_help="Make another member the leader, for maintenance.")
@click.argument("target", metavar="[ID]", required=False)
@cluster_option
@config_option
@members_option
@click.option("--timeout", type=click.FloatRange(0.01, 3600), default=10.0, show_default=True, metavar="SECONDS",
              help="Time to wait for the new leader.")  # fmt: skip
@connection_options
def transfer_leader(
    connect: Connect, target: str | None, cluster: str | None, file: Path | None, nodes: tuple[str, ...], timeout: float
) -> None:
    """Transfer leadership to member ID, or to the most up-to-date follower, and wait until it serves requests.

    Requests wait during the transfer and do not fail. If the member cannot take over, the current leader stays.

    \b
    Exit codes:
      0    leadership was transferred, or ID is already the leader
      1    the transfer was refused, failed or timed out
      2    invalid usage or configuration, access was denied, or ID is not a member
      130  interrupted by Ctrl-C
    """
    with interruptible("a transfer that has started continues; check `kvnode status`"):
        connector, statuses, found = ask_members(connect, cluster, file, nodes, INFO_TIMEOUT_S)
        check_usable(statuses)
        alive = [member for member in statuses if member["alive"]]
        if not alive:
            problems = "; ".join(f"{member['address']}: {member['problem']}" for member in statuses)
            raise Failure(f"no member is available: {problems}")
        leader = find_leader(statuses, found)
        contact = max(alive, key=lambda member: (member["id"] == leader, member["term"]))
        if leader and leader == target and not _is_transferring(contact):
            echo(f"{leader} is already the leader.")
            return
        options = [] if target is None else _address_options(contact, target)
        if leader is None:
            raise Failure(" ".join(["there is no leader.", *why_no_leader(alive, has_leader=False)]))
        deadline_s = time.monotonic() + timeout
        _request(connector, contact, options, timeout)
        addresses = {member["id"]: member["address"] for member in alive}
        successor = _wait_for_successor(connector, addresses, contact, leader, deadline_s)
    if successor != target if target else successor == leader:
        raise Failure(f"{target or 'the successor'} did not take over, and {successor} is the leader")
    echo(f"Transferred leadership from {leader} to {successor}.")


def _address_options(contact: Status, target: str) -> list[str]:
    """Return FAILOVER's options for `target`, with the address under which the contacted node knows it."""
    if "members" not in contact:
        raise Failure(f"cannot transfer leadership: {_old_release(contact)}")
    members = parse_members(contact["members"])
    for member in members:
        if member.id == target:
            return ["TO", member.host, str(member.client_port)]
    raise Refusal(f"{target!r} is not a member; the members are {', '.join(member.id for member in members)}")


def _is_transferring(member: Status) -> bool:
    return member.get("why_no_writes") == transferring(member["id"])


def _request(connector: Connector, contact: Status, options: Sequence[str], timeout: float) -> None:
    try:
        connector.execute(contact["address"], command("FAILOVER", *options), timeout, any_member=True)
    except KVError as error:
        is_old = error.text.startswith("ERR unknown command")
        reason = _old_release(contact) if is_old else error.text.removeprefix("ERR ")
        raise Failure(f"cannot transfer leadership: {reason}") from None


def _old_release(member: Status) -> str:
    who = f"the leader {member['id']}" if member["role"] == "leader" else member["id"]
    return f"{who} runs release 0.2.0 or earlier, which transfers leadership only on SIGTERM"


def _wait_for_successor(
    connector: Connector, addresses: dict[str, str], contact: Status, leader: str, deadline_s: float
) -> str:
    """Return the leader once one serves requests again. That is `leader` itself if it has given up the transfer.

    Only a leader knows whether it serves. If it is not among `addresses`, its followers' word has to do."""
    asked: str = contact["id"]
    while time.monotonic() < deadline_s:
        try:
            fields = connector.info(addresses[asked], "raft replication", INFO_TIMEOUT_S)  # `role` is Redis's.
        except (NoAnswer, Denied):
            ids = list(addresses)
            asked = ids[(ids.index(asked) + 1) % len(ids)]
        else:
            named = str(fields["leader"])
            if fields["role"] == "master":
                return asked
            if named in addresses:
                asked = named
            elif named not in ("", leader) and not fields.get("why_no_writes"):
                return named
        time.sleep(POLL_S)
    raise Failure("timed out waiting for the new leader; check `kvnode status`")
