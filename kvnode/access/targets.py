"""The keys and channels that a request uses, and what it does with each key."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands.spec import CommandSpec

EITHER: Final = 0
"""The request uses only metadata, as EXISTS does. Any pattern that matches the key allows it."""
READS: Final = 1
WRITES: Final = 2
"""READS and WRITES are bits. A key that has both needs one pattern that grants both, as in Redis."""
NO_ACCESS: Final = -1


def sole_key_access(spec: CommandSpec) -> int:
    """If argument 1 is the only target of every such request, return the most that one can need. Else NO_ACCESS."""
    raise NotImplementedError


def keys_used(spec: CommandSpec, args: list[bytes]) -> list[tuple[bytes, int]]:
    """Return each key that the request names, with its access. `args` matches the arity. This never raises."""
    raise NotImplementedError


def all_keys_access(spec: CommandSpec, args: list[bytes]) -> int:
    """Return the access that the request needs to every key, as KEYS and SORT BY do, or NO_ACCESS."""
    raise NotImplementedError


def channels_used(spec: CommandSpec, args: list[bytes]) -> tuple[list[bytes], bool]:
    """Return the channels that the request publishes or subscribes to, and whether they are patterns."""
    raise NotImplementedError
