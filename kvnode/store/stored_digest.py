"""Computes the digest of digest.py from the entries of a checkpoint, one key at a time.

A string or a hash that has one entry is hashed from that entry. Any other value is built first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hashlib import blake2b

from kvnode.store.digest import database_piece, expiry_piece, key_pieces
from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.hashes import digest_of_fields
from kvnode.store.types.interface import DIGEST_BYTES, length_of


def digest_of_log(folded: Iterable[Entry]) -> tuple[int, str]:
    """Return the number of keys and the digest of the state that a checkpoint's key entries create."""
    state = blake2b(digest_size=DIGEST_BYTES)
    current = _Key(state.update)
    keys = previous = 0
    for entry in folded:
        number, effect = unwrap(entry)
        name: bytes = effect[1]
        if keys and number == previous and name == current.name:
            current.add(effect)
            continue
        if keys:
            current.finish()
        if number != previous:
            state.update(database_piece(number))
        current.begin(effect)
        keys, previous = keys + 1, number
    if keys:
        current.finish()
    return keys, state.hexdigest()


class _Key:
    """The key whose entries are being read. It is either in `_first` and `_expires_ms`, or built in `_scratch`."""

    def __init__(self, update: Callable[[bytes], None]) -> None:
        self.name = b""
        self._update = update
        self._first: Entry = ()
        self._expires_ms = 0
        self._scratch = KeySpace()

    def begin(self, effect: Entry) -> None:
        self.name, self._first, self._expires_ms = effect[1], effect, 0

    def add(self, effect: Entry) -> None:
        verb: str = effect[0]
        if self._first and verb == "EXPIREAT" and len(effect) == 3:
            self._expires_ms = effect[2]
        else:
            self._build()
            self._scratch.apply_entry(effect)

    def _build(self) -> None:
        if self._first:
            self._scratch.apply_entry(self._first)
            if self._expires_ms:
                self._scratch.apply_entry(("EXPIREAT", self.name, self._expires_ms))
            self._first = ()

    def finish(self) -> None:
        name, scratch = self.name, self._scratch
        value = _digest_of_entry(self._first) if self._first else None
        if value is not None:
            self._update(b"%b%b%b%b" % (length_of(name), name, value, expiry_piece(self._expires_ms)))
            return
        self._build()
        for piece, _ in key_pieces(name, scratch.lookup(name), scratch.expires_ms(name)):
            self._update(piece)
        scratch.apply((("DEL", name),))
        while scratch.free_some():
            pass


def _digest_of_entry(effect: Entry) -> bytes | None:
    """Return the `ValueType.digest` of the value that an effect creates, or None if the value must be built."""
    verb: str = effect[0]
    if verb == "SET" and len(effect) == 3:
        value: bytes = effect[2]
        return length_of(value) + value
    return digest_of_fields(effect[2:]) if verb == "HSET" else None
