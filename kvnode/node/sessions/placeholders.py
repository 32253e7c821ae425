"""A *placeholder* stands in a pipeline for a command whose reply the client's node already knows.

It runs with the reads and writes around it, here or at the leader, and only returns that reply (service/pipelines.py).
"""

from __future__ import annotations

from typing import Final

from kvnode.reply import Encoded, Reply
from kvnode.store.execution.spec import Command, declare

REPLY: Final = b"\0REPLY"
PLACEHOLDER: Final = declare("REPLY name reply", "session", "Return an encoded reply", internal_name=REPLY)


def placeholder(command: Command, reply: bytes) -> Command:
    return [REPLY, command[0], reply]


def known_reply(command: Command, otherwise: Reply = None) -> Reply:
    """Return the reply of a placeholder, or `otherwise` for any other command.

    Safety: A placeholder never fails. An error in place of QUEUED would say that the command was not applied, although
    its EXEC may have been."""
    return Encoded(command[2]) if len(command) == 3 and command[0] == REPLY else otherwise
