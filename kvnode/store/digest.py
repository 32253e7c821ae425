"""A fingerprint of all keys, values and expiry times, which is equal on nodes that hold the same data.

It is the BLAKE2b hash of the keys in order. Each contributes the following, with big-endian numbers:

    key length (4 bytes) | key | the value's `ValueType.digest`
    ff ff ff ff | expiry time in Unix milliseconds (8 bytes)        only if the key has one

The databases follow in order. Each that has keys, except database 0, starts with `ff ff ff fc` and its number (1 byte).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack
from hashlib import blake2b
from itertools import groupby
from typing import Any

from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KeySpace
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
            yield _heading(number), 0
        for keys in snapshot.slices():
            for key in keys:
                yield from _pieces(key, snapshot.lookup(key), snapshot.expires_ms(key))


def _heading(number: int) -> bytes:
    return b"\xff\xff\xff\xfc" + bytes([number])


def _pieces(key: bytes, value: Any, expires_ms: int) -> Iterator[DigestPiece]:
    pieces = type_of(value).digest(value)
    first, cost = next(pieces)  # The type copies the value before the caller can pause.
    yield length_of(key) + key + first, cost
    yield from pieces
    if expires_ms:
        yield b"\xff\xff\xff\xff" + expires_ms.to_bytes(8, "big"), 0


def digest_of_log(folded: Iterable[Entry]) -> tuple[int, str]:
    """Return the number of keys and the digest of the state that a checkpoint's key entries create."""
    state = blake2b(digest_size=DIGEST_BYTES)
    scratch = KeySpace()
    keys = previous = 0
    for (number, key), entries in groupby(map(unwrap, folded), key=lambda pair: (pair[0], pair[1][1])):
        keys += 1
        if number != previous:
            state.update(_heading(number))
            previous = number
        for _, entry in entries:
            scratch.apply_entry(entry)
        for piece, _ in _pieces(key, scratch.lookup(key), scratch.expires_ms(key)):
            state.update(piece)
        scratch.apply((("DEL", key),))
        while scratch.free_some():
            pass
    return keys, state.hexdigest()
