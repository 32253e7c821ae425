"""The ACL subcommands. They describe the users of this node, which come from its files."""

from __future__ import annotations

from kvnode.node.commands.host import Host
from kvnode.node.sessions.session import Command, Session
from kvnode.reply import Reply
from kvnode.store.commands.spec import SESSION, command


@command("ACL|WHOAMI", SESSION, "Return the name of this connection's user", loading=True)
def acl_whoami(host: Host, session: Session, args: Command) -> Reply:
    return session.username
