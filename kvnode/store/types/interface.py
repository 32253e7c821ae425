"""What a value type provides. Replay, checkpoints, digests and generic commands such as COPY use nothing else."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final

from kvnode.store.effects import Effect, Entry

WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
DIGEST_BYTES: Final = 16
DIGEST_SLICE_BYTES: Final = 2 * 1024 * 1024  # hashed in 2 to 3 milliseconds
DIGEST_ITEM_BYTES: Final = 1024  # the fixed cost of an item, as a number of hashed bytes

DigestPiece = tuple[bytes, int]
"""Bytes to add to a digest, which may be empty, and the work that producing them took, as a number of hashed bytes."""


def length_of(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big")


class ValueType:
    """The interface of a data type, such as lists or hashes.

    `name` is the reply to TYPE, and `classes` are the Python classes of the type's values.

    A value is either immutable bytes, a bytearray or a `Collection`. `effects` are the log entries that change it,
    through the primitives of `Contents`."""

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

    def entries(self, key: bytes, value: Any) -> Iterator[Entry]:
        """Yield the entries that create a missing key with this value."""
        return self.load(key, chain.from_iterable(self.dump(value)))

    def digest(self, value: Any) -> Iterator[DigestPiece]:
        """Yield the pieces of the value's digest: at least one, and one for each slice of work.

        The default is `ff ff ff fd` and the BLAKE2b of the type's name and its dump, each item after its length."""
        hashed = blake2b(length_of(self.name.encode()) + self.name.encode(), digest_size=DIGEST_BYTES)
        work = 0
        for items in self.dump(value):
            work += 0 if items else DIGEST_SLICE_BYTES
            for item in items:
                hashed.update(length_of(item))
                hashed.update(item)
                work += DIGEST_ITEM_BYTES + len(item)
                if work > DIGEST_SLICE_BYTES:
                    yield b"", work
                    work = 0
            if work >= DIGEST_SLICE_BYTES:
                yield b"", work
                work = 0
        yield b"\xff\xff\xff\xfd" + hashed.digest(), work

    def extent(self, value: Any) -> tuple[int, int]:
        """Return the number of elements and the number of bytes in the dump."""
        raise NotImplementedError

    def encoding(self, value: Any) -> str:
        """Return the reply to OBJECT ENCODING: what Redis would use with its default settings."""
        raise NotImplementedError
