"""Hashes: fields and their values."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final

from kvnode import versions
from kvnode.store.contents import Contents
from kvnode.store.effects import Effect, Entry, existing, split
from kvnode.store.table import Table
from kvnode.store.types.interface import DIGEST_BYTES, DIGEST_ITEM_BYTES, DIGEST_SLICE_BYTES, DigestPiece, length_of
from kvnode.store.types.tables import TableType

LISTPACK_FIELDS_MAX: Final = 512
LISTPACK_BYTES_MAX: Final = 64


class Hash(Table):
    pass


def _hset(contents: Contents, entry: Entry) -> int:
    """Return the number of new fields."""
    if len(entry) % 2:
        raise ValueError("hash field has no value")
    return HASH.write(contents, entry[1], entry[2::2], entry[3::2])


def _hdel(contents: Contents, entry: Entry) -> None:
    existing(contents, entry)
    HASH.write(contents, entry[1], entry[2:], [None] * (len(entry) - 2))


class HashType(TableType):
    def load(self, key: bytes, items: Iterable[bytes]) -> Iterator[Entry]:
        return split("HSET", key, items, 2)

    def digest(self, value: Any) -> Iterator[DigestPiece]:
        """Yield `ff ff ff fe`, the number of fields (8 bytes) and the sum of their hashes modulo 2^128 (16 bytes).

        A field's hash is the BLAKE2b of its length (4 bytes), the field and the value."""
        fields = self.read(value).copy()
        total = work = 0
        for dict_ in fields.dicts:
            for field, each in dict_.items():
                of_field = blake2b(length_of(field) + field + each, digest_size=DIGEST_BYTES)
                total += int.from_bytes(of_field.digest(), "big")
                work += 2 * DIGEST_ITEM_BYTES + len(field) + len(each)
                if work > DIGEST_SLICE_BYTES:
                    yield b"", work
                    work = 0
        total %= 1 << 8 * DIGEST_BYTES
        yield b"\xff\xff\xff\xfe" + fields.count.to_bytes(8, "big") + total.to_bytes(DIGEST_BYTES, "big"), work

    def encoding(self, value: Any) -> str:
        fields = self.read(value)
        is_small = fields.count <= LISTPACK_FIELDS_MAX and all(
            max(len(field), len(each)) <= LISTPACK_BYTES_MAX for dict_ in fields.dicts for field, each in dict_.items()
        )
        return "listpack" if is_small else "hashtable"


HASH: Final[HashType] = HashType(
    "hash",
    Hash,
    {
        "HSET": Effect(_hset, "key fields", repeated=2, version=versions.HASHES_AND_EXPIRY),
        "HDEL": Effect(_hdel, "key fields", repeated=1, version=versions.HASHES_AND_EXPIRY),
    },
)
