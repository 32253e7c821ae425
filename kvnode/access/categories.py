"""The ACL categories of commands."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands.spec import CommandSpec

CATEGORIES: Final = (
    *("keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo"),
    *("stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting"),
)
"""Redis 7.0's categories, in its order."""


def categories_of(spec: CommandSpec) -> frozenset[str]:
    """Return the categories of a command or subcommand."""
    raise NotImplementedError
