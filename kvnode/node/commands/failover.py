"""FAILOVER and SENTINEL FAILOVER, which transfer leadership (node/commands/leader_transfer.py).

As in Redis, OK means that the transfer has started. Both commands are declared with `sets_mode`, so they wait for the
session's earlier replies. Otherwise the old leader could retry them along with an earlier write that it never logged.
"""

from __future__ import annotations

from kvnode.config.members import Address
from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.leader_transfer import ErrorCodes
from kvnode.node.commands.sentinel import announced_address, check_service_name
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import keyword, parse_int64, printable, syntax_error
from kvnode.store.execution.spec import Command, command


@command(
    "FAILOVER [TO host port:int]",
    "session sets_mode",
    "Start a leadership transfer to the member with this client address, or to the most up-to-date one",
)
def failover(host: NodeHost, session: Session, args: Command) -> Reply:
    member = _target(host, session, args[1:]) if args[1:] else ""
    host.transfer.request(session.pending_replies[-1], member, ErrorCodes("ERR", "ERR"))
    return LATER


@command(
    "SENTINEL|FAILOVER name",
    "session sets_mode",
    "Start a leadership transfer to the most up-to-date follower",
    group="sentinel",
)
def sentinel_failover(host: NodeHost, session: Session, args: Command) -> Reply:
    check_service_name(host, args[2])
    host.transfer.request(session.pending_replies[-1], "", ErrorCodes(in_progress="INPROG", refused="NOGOODSLAVE"))
    return LATER


def _target(host: NodeHost, session: Session, options: Command) -> str:
    """Return the id of the member that `TO host port` names, as in the member list or as SENTINEL reports it."""
    if len(options) != 3 or keyword(options[0]) != b"TO":
        if any(keyword(option) in (b"ABORT", b"FORCE", b"TIMEOUT") for option in options):
            raise CommandError("ERR ABORT, FORCE and TIMEOUT are not supported: a transfer ends by itself")
        raise syntax_error()
    address = Address(printable(options[1], 255), parse_int64(options[2]))
    config, members = host.node.config, host.status.members()
    ids = {str(announced_address(config, session, member)).lower(): member.id for member in members}
    ids |= {member.client_address.lower(): member.id for member in members}
    if (member_id := ids.get(str(address).lower())) is not None:
        return member_id
    addresses = ", ".join(member.client_address for member in members)
    raise CommandError(f"ERR {address} is not a member of the cluster, whose client addresses are {addresses}")
