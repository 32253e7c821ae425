"""Collects the replies and pushes of a connection."""

from hiredis import pack_command

from tests.differential.replies import read

MARK = b"end of replies"


def received(wire, *commands):
    """Send the commands, and return all that arrives before the reply to a later PING."""
    wire.send(b"".join(map(pack_command, [*commands, ("PING", MARK)])))
    replies = []
    while MARK.decode() not in repr(reply := read(wire)):
        replies.append(reply)
    return replies
