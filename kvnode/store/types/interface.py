"""What a type of values provides.

rows          its commands, in commands/: they look at values, and ask the evaluation for effects
effects       the entries of the log that change such a value: the form of each, and how it is applied
undo          nothing of its own: an effect changes a key by `Contents.put` or `put_elements`, which note what was
dump, load    a value as a list of bytes, and the entries that make it of these: for checkpoints, COPY and RESTORE
size          what it counts for at a limit
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from kvnode.invariant import InvariantError
from kvnode.store.contents import Contents
from kvnode.store.effects import Entry


@dataclass(frozen=True, slots=True)
class Effect:
    """`form`: what follows the verb, "b" for a binary and "n" for a number; the key is first. `repeated`: how many
    binaries may follow that again and again. `level`: what members must know for it to be logged, 0 since 0.1.0."""

    apply: Callable[[Any, Entry], None]
    form: str
    repeated: int = 0
    level: int = 0


@dataclass(frozen=True, slots=True)
class ValueType:
    """`name`: as TYPE answers it. `classes`: of its values in the key space.

    `dump`: follows from what the value holds, however that came about. `load`: takes a key that is not there, and a
    dump; raises ValueError for a list that is none. `size`: the bytes of its dump, without making one."""

    name: str
    classes: tuple[type, ...]
    effects: dict[str, Effect]
    dump: Callable[[Any], list[bytes]]
    load: Callable[[bytes, list[bytes]], Iterator[Entry]]
    size: Callable[[Any], int]


def existing(contents: Contents, entry: Entry) -> Any:
    """The value that the entry changes."""
    value = contents.values.get(entry[1])
    if value is None:
        raise InvariantError(f"cannot apply entry: {entry!r:.200}")
    return value
