"""What each command does with its keys, in the flags of Redis's key specifications.

RO, RW, OW and RM say that a key is read, modified, overwritten or removed. Permissions depend only on the other flags:
`access` means that the value is returned or copied, and `insert`, `update` and `delete` mean that it changes.

Three commands need more than in Redis: XREADGROUP changes a stream's groups, and XCLAIM and XAUTOCLAIM return entries.
A comparison such as IFEQ counts as `access`, because it lets a user test guesses about a value.
"""

from __future__ import annotations

from typing import Final

from kvnode.store.commands.strings.bits import only_reads
from kvnode.store.execution.arguments import OPTIONS_MAX, keyword
from kvnode.store.execution.spec import READ, CommandSpec, counted_keys

_READ: Final = "RO access"
_READ_AND_WRITE: Final = "RW access update"


def widest_flags(spec: CommandSpec) -> tuple[str, str]:
    """Return the flags of the first key and of the other keys, for the request that needs the most.

    Safety: A command that declares no key flags needs all the access that its kind allows."""
    flags = spec.key_flags or (_READ if spec.kind is READ else _READ_AND_WRITE,)
    return flags[0], flags[-1]


def flagged_keys(spec: CommandSpec, args: list[bytes]) -> list[tuple[list[bytes], str]]:
    """Return a request's keys in order, as runs that have the same flags. `args` matches the arity."""
    name = spec.name
    # `keys_of` omits a script's keys, because each call in the script deletes the expired keys that it names.
    keys = counted_keys(2, args) if spec.runs_script else spec.keys_of(args)
    if not keys:
        return []
    if name == "SET" and not _reads_old_value(args):
        return [(keys, "OW update")]
    if name == "DELEX" and len(args) == 2:
        return [(keys, "RM delete")]
    if name == "BITFIELD" and only_reads(args):
        return [(keys, _READ)]
    first, others = widest_flags(spec)
    return [(keys, first)] if first == others or len(keys) == 1 else [(keys[:1], first), (keys[1:], others)]


def _reads_old_value(args: list[bytes]) -> bool:
    """SET refuses more than OPTIONS_MAX options."""
    return any(keyword(word) in (b"GET", b"IFEQ") for word in args[3 : 3 + OPTIONS_MAX])
