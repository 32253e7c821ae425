"""MEMBER ADD, REPLACE and REMOVE (member_requests.py). `kvnode member` sends them, and reads INFO raft."""

from __future__ import annotations

from kvnode import versions
from kvnode.config.members import MEMBER_CHARS_MAX, ConfigError, parse_member, why_invalid_id
from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import NodeHost
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import printable
from kvnode.store.execution.spec import Command, command


@command(
    "MEMBER|ADD member",
    "session sets_mode",
    "Add the member ID=host:port as a learner, which becomes a voter once it has caught up",
)
def member_add(host: NodeHost, session: Session, args: Command) -> Reply:
    host.member_requests.request(session.pending_replies[-1], _member(args[2]), is_removal=False)
    return LATER


@command(
    "MEMBER|REPLACE id member",
    "session sets_mode",
    "Add the learner ID=host:port and later remove the voter id, or correct the address of the learner id",
)
def member_replace(host: NodeHost, session: Session, args: Command) -> Reply:
    change = f"{_id(args[2])} {_member(args[3])}"
    if reason := host.node.evaluation.host.why_not_version(versions.REPLACEMENTS):
        raise CommandError(f"TRYAGAIN {reason}")
    host.member_requests.request(session.pending_replies[-1], change, is_removal=False)
    return LATER


@command("MEMBER|REMOVE id", "session sets_mode", "Remove another member for good")
def member_remove(host: NodeHost, session: Session, args: Command) -> Reply:
    member, raft = _id(args[2]), host.node.raft
    if member == raft.id and raft.membership.voters != (member,):
        raise CommandError(f"ERR {member} would stop before it could reply; send this command to another member")
    host.member_requests.request(session.pending_replies[-1], member, is_removal=True)
    return LATER


def _member(argument: bytes) -> str:
    try:
        return str(parse_member(printable(argument, MEMBER_CHARS_MAX + 1)))
    except ConfigError as error:
        raise CommandError(f"ERR {error}") from None


def _id(argument: bytes) -> str:
    if fault := why_invalid_id(member := printable(argument, 80)):
        raise CommandError(f"ERR {fault}")
    return member
