"""Decides who may see the name of a key in a report, such as INFO or USAGE."""

from __future__ import annotations

from typing import Final

from kvnode.access.permissions import Permissions
from kvnode.store.command_table import resolve

MATCHED_BYTES_MAX: Final = 1024
"""A report has many names, so longer ones are not matched against patterns. They need a user without restrictions."""
_READS: Final = {
    "string": [b"GET"],
    "hash": [b"HGETALL"],
    "list": [b"LRANGE", b"0", b"0"],
    "set": [b"SMEMBERS"],
    "zset": [b"ZRANGE", b"0", b"0"],
    "stream": [b"XRANGE", b"-", b"+"],
}
"""The command that reads each type, without its key."""


def may_see_name(permissions: Permissions | None, database: int, key: bytes, type_name: str) -> bool:
    """Safety: A key's name is data, which permission for a report alone does not reveal."""
    if permissions is None:
        return False
    if permissions.is_unrestricted or len(key) > MATCHED_BYTES_MAX:
        return permissions.is_unrestricted
    name, *arguments = _READS[type_name]
    commands = [[name, key, *arguments]]
    if database:
        commands.append([b"SELECT", b"%d" % database])
    return all(permissions.check(resolve(command), command) is None for command in commands)
