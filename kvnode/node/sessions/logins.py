"""Recognizes the commands that change a connection's user, and those that need the current cluster users."""

from __future__ import annotations

from functools import cache
from typing import Final

from kvnode.access.categories import categories_of
from kvnode.store.command_table import find_full
from kvnode.store.execution.arguments import keyword
from kvnode.store.execution.spec import SESSION, Command, CommandSpec

SHOWS_USERS: Final = frozenset(("ACL|DRYRUN", "ACL|GETUSER", "ACL|LIST", "ACL|OLDLOGINS", "ACL|ORIGINS", "ACL|USERS"))
_NEVER_WAITS: Final = frozenset(("SCRIPT|KILL", "FUNCTION|KILL", "ROLE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"))
"""No read barrier is passed during the script that is to be killed. The others neither reveal nor change any data."""


def changes_user(name: bytes) -> bool:
    """Whether a command is AUTH, HELLO or RESET. The tests of single bytes keep this cheap on the hot path."""
    if not 4 <= len(name) <= 5:
        return False
    last = name[len(name) - 1] | 0x20
    is_likely = last == 0x68 or last == 0x6F or (last == 0x74 and name[0] | 0x20 == 0x72)  # *h, *o or r*t
    return is_likely and name.upper() in (b"AUTH", b"HELLO", b"RESET")


def credentials_in(command: Command) -> tuple[bytes, bytes] | None:
    """Return the name and the password with which AUTH or HELLO logs in, if it names a user."""
    if len(command) < 3 or not changes_user(command[0]):
        return None
    if keyword(command[0]) == b"AUTH":
        return command[1], command[2]
    credentials, at = None, 2
    while at + 2 < len(command):
        if keyword(command[at]) == b"AUTH":
            credentials = command[at + 1], command[at + 2]
            at += 1
        at += 2
    return credentials


def is_privileged(spec: CommandSpec) -> bool:
    """Whether a command reveals or changes something, although it passes neither the leader nor a read barrier."""
    return spec.kind is SESSION and _is_privileged(spec.name)


@cache
def _is_privileged(name: str) -> bool:
    spec = find_full(name.encode())
    if spec is None or name in _NEVER_WAITS:
        return False
    return name == "READONLY" or spec.group in ("pubsub", "scripting") or "admin" in categories_of(spec)
