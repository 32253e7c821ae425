"""Log entries. Each is a tuple of a text verb and binary or integer fields; docs/LOG_FORMAT.md lists them.

An entry records what a command did, not what was asked. `INCR n` is logged as `("SET", "n", "42")`, and a failed
command is not logged. Replay therefore executes no commands, and does not depend on what a command means today.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from kvnode.invariant import InvariantError
from kvnode.store.contents import Contents

Entry = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Effect:
    """One kind of entry. `form` has a letter for each field after the verb: "b" for bytes and "n" for a number. Any
    number of groups of `repeated` binary fields may follow. `level` is the cluster version that the entry needs."""

    apply: Callable[[Any, Entry], Any]
    form: str
    repeated: int = 0
    level: int = 0


def existing(contents: Contents, entry: Entry) -> Any:
    """Return the value of the entry's key, which must exist."""
    value = contents.lookup(entry[1])
    if value is None:
        raise InvariantError(f"cannot apply entry: {entry!r:.200}")
    return value
