"""A library of Lua functions, as the keyspace stores it.

Its log entry lists the functions that the source registers, so replay runs no Lua.
"""

from __future__ import annotations

from typing import Any, Final

FIELD_BYTES: Final = 16
"""What each field of the entry counts toward a library's size, in addition to its length."""


class Function:
    """One function that a library has registered."""

    def __init__(self, library: bytes, name: bytes, flags: bytes, description: bytes) -> None:
        self.library = library
        self.name = name
        self.flags = flags.split()
        self.description = description


class Library:
    """A loaded library of Lua functions.

    `entry` is ("FUNCTIONLOAD", name, source, function, flags, description, ...)."""

    def __init__(self, entry: tuple[Any, ...]) -> None:
        self.entry = entry
        self.name: bytes = entry[1]
        self.source: bytes = entry[2]
        self.size = sum([len(field) + FIELD_BYTES for field in entry])
        self.functions: dict[bytes, Function] = {
            entry[at]: Function(self.name, entry[at], entry[at + 1], entry[at + 2]) for at in range(3, len(entry), 3)
        }
