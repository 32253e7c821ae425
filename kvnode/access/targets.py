"""The keys and channels that a request uses, and what it does with each key."""

from __future__ import annotations

from functools import cache
from typing import Final

from kvnode.access.key_flags import flagged_keys, widest_flags
from kvnode.store.commands.keys.sort import reads_other_keys
from kvnode.store.execution.spec import READ, SESSION, CommandSpec

READS: Final = 1
WRITES: Final = 2
"""READS and WRITES are bits. A key that has both needs one pattern that grants both, as in Redis.

A request that uses only metadata, as EXISTS does, has neither. Any pattern that matches the key allows it."""
NO_ACCESS: Final = -1

_SORTS: Final = ("SORT", "SORT_RO")


@cache
def _access_of(flags: str) -> int:
    words = flags.split()
    return (READS if "access" in words else 0) | (0 if words[0] == "RO" else WRITES)


def sole_key_access(spec: CommandSpec) -> int:
    """If argument 1 is the only target of every such request, return the most that one can need. Else NO_ACCESS."""
    if spec.keys != (1, 1, 1) or spec.more_keys is not None or spec.name in _SORTS:
        return NO_ACCESS
    return _access_of(widest_flags(spec)[0])


def keys_by_access(spec: CommandSpec, args: list[bytes]) -> list[tuple[list[bytes], int]]:
    """Return the request's keys, as at most two runs with the same access. `args` matches the arity."""
    return [(keys, _access_of(flags)) for keys, flags in flagged_keys(spec, args)]


def all_keys_access(spec: CommandSpec, args: list[bytes]) -> int:
    """Return the access that the request needs to every key, as KEYS and SORT BY do, or NO_ACCESS."""
    if spec.name in _SORTS:
        return READS if reads_other_keys(args) else NO_ACCESS
    if spec.kind is SESSION:
        return READS if spec.name in ("BACKUP", "DEBUG|DIGEST", "MONITOR") else NO_ACCESS
    if spec.keys[0] or spec.more_keys is not None or spec.group in ("pubsub", "scripting") or spec.internal_name:
        return NO_ACCESS
    # Safety: A data command that declares no keys may use any key.
    return READS if spec.kind is READ else WRITES


def channels_used(spec: CommandSpec, args: list[bytes]) -> tuple[list[bytes], bool]:
    """Return the channels that the request publishes or subscribes to, and whether they are patterns."""
    if spec.name in ("PUBLISH", "SPUBLISH"):
        return args[1:2], False
    if spec.name in ("SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE"):
        return args[1:], spec.name == "PSUBSCRIBE"
    if spec.name == "MONITOR":  # Safety: It shows what is published to any channel.
        return [b"*"], True
    return [], False
