"""A fingerprint of all keys, values and expiry times, which is equal on nodes that hold the same data.

It is the BLAKE2b hash of the keys in order. Each contributes the following, with big-endian numbers:

    key length (4 bytes) | key | the value's `ValueType.digest`
    ff ff ff ff | expiry time in Unix milliseconds (8 bytes)        only if the key has one

The databases follow in order. Each that has keys, except database 0, starts with `ff ff ff fc` and its number (1 byte).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import ExitStack
from hashlib import blake2b
from typing import Any

from kvnode.store.types.interface import DIGEST_BYTES, DIGEST_ITEM_BYTES, DIGEST_SLICE_BYTES, DigestPiece, length_of
from kvnode.store.types.registry import type_of
from kvnode.store.view import DETACHED, Snapshot, View


def digest(view: View) -> Generator[Any, None, str]:
    """Compute the digest in slices, as 32 hexadecimal digits."""
    state = blake2b(digest_size=DIGEST_BYTES)
    work = 0
    while view.keyspace.merge_some():
        yield
    with ExitStack() as stack:
        used = [(number, db) for number, db in sorted(view.keyspace.databases.items()) if db.count]
        snapshots = {number: stack.enter_context(Snapshot(view, db=db)) for number, db in used}
        yield DETACHED
        for piece, cost in _pieces_of_all(snapshots):
            work += DIGEST_ITEM_BYTES + cost
            for start in range(0, len(piece) or 1, DIGEST_SLICE_BYTES):
                part = piece[start : start + DIGEST_SLICE_BYTES]
                state.update(part)
                work += len(part)
                if work >= DIGEST_SLICE_BYTES:
                    work = 0
                    yield
    return state.hexdigest()


def _pieces_of_all(snapshots: dict[int, Snapshot]) -> Iterator[DigestPiece]:
    for number, snapshot in snapshots.items():
        if number:
            yield database_piece(number), 0
        for keys in snapshot.slices():
            for key in keys:
                yield from key_pieces(key, snapshot.lookup(key), snapshot.expires_ms(key))


def database_piece(number: int) -> bytes:
    return b"\xff\xff\xff\xfc" + bytes([number])


def key_pieces(key: bytes, value: Any, expires_ms: int) -> Iterator[DigestPiece]:
    pieces = type_of(value).digest(value)
    first, cost = next(pieces)  # The type copies the value before the caller can pause.
    yield length_of(key) + key + first, cost
    yield from pieces
    if expires_ms:
        yield expiry_piece(expires_ms), 0


def expiry_piece(expires_ms: int) -> bytes:
    return b"\xff\xff\xff\xff" + expires_ms.to_bytes(8, "big") if expires_ms else b""
