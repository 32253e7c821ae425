"""What a value type provides. Replay, checkpoints, digests and generic commands such as COPY use nothing else."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode.store.effects import Effect, Entry

WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
DIGEST_BYTES: Final = 16


def length_of(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big")


class ValueType:
    """`name` is the reply to TYPE, and `classes` are the Python classes of the type's values.

    A value is either immutable bytes, or has a `copy` method and is known to `table.memory_of`. `effects` are the log
    entries that change it, through the primitives of `Contents`."""

    def __init__(self, name: str, classes: tuple[type, ...], effects: dict[str, Effect]) -> None:
        self.name = name
        self.classes = classes
        self.effects = effects

    def dump(self, value: Any) -> Iterator[list[bytes]]:
        """Yield the value's contents in slices, which may be empty. The value may change after the first slice.

        Safety: the dump depends on the contents alone, because members compare their checkpoints byte by byte."""
        raise NotImplementedError

    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        """Yield the entries that create a missing key from a dump. Raises ValueError if the dump is invalid."""
        raise NotImplementedError

    def digest(self, value: Any) -> Iterator[bytes]:
        """Yield one or more pieces for the value's digest. An empty piece asks the caller to pause."""
        raise NotImplementedError

    def extent(self, value: Any) -> tuple[int, int]:
        """Return the number of elements and the number of bytes in the dump."""
        raise NotImplementedError

    def encoding(self, value: Any) -> str:
        """Return the reply to OBJECT ENCODING: what Redis would use with its default settings."""
        raise NotImplementedError
