"""MEMBER ADD and MEMBER REMOVE (node/commands/member_requests.py). `kvnode member` sends them, and reads INFO raft."""

from __future__ import annotations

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
    try:
        member = parse_member(printable(args[2], MEMBER_CHARS_MAX + 1))
    except ConfigError as error:
        raise CommandError(f"ERR {error}") from None
    host.member_requests.request(session.pending_replies[-1], str(member), is_removal=False)
    return LATER


@command("MEMBER|REMOVE id", "session sets_mode", "Remove another member for good")
def member_remove(host: NodeHost, session: Session, args: Command) -> Reply:
    member, raft = printable(args[2], 80), host.node.raft
    if fault := why_invalid_id(member):
        raise CommandError(f"ERR {fault}")
    if member == raft.id and raft.membership.voters != (member,):
        raise CommandError(f"ERR {member} would stop before it could reply; send this command to another member")
    host.member_requests.request(session.pending_replies[-1], member, is_removal=True)
    return LATER
