"""Loads a checkpoint. The result equals that of `KeySpace.apply`, but the most common entries take a shorter path.

A checkpoint is sorted, so the index of the keys is completed along the way at little cost.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvnode import versions
from kvnode.invariant import InvariantError, invariant
from kvnode.store.database import DATABASES, Database
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.hashes import pack_plain_hash


def load_block(keyspace: KeySpace, entries: Sequence[Entry]) -> None:
    """Apply the next entries of a checkpoint. Raises InvariantError as `KeySpace.apply` does.

    Safety: the shorter path bypasses the journal and the snapshots, so nothing may use the keyspace yet."""
    invariant(keyspace.journal.open is None and not keyspace.db.snapshots, "cannot load into a keyspace that is in use")
    try:
        _apply(keyspace, tuple(entries))
    except (LookupError, TypeError, ValueError) as error:
        raise InvariantError(f"malformed entry in {entries!r:.200}") from error
    while keyspace.merge_some():
        pass


def _apply(keyspace: KeySpace, entries: tuple[Entry, ...]) -> None:
    created: bytes | None = None  # the key that the previous entry created, in `created_in`
    created_in = keyspace.db
    for entry in entries:
        db, effect = keyspace.db, entry
        if _is_in_other_database(entry):
            keyspace.raise_version(versions.DATABASES)
            db, effect = keyspace.database(entry[1]), entry[2]
        if created is not None and db is created_in and _is_expiry_of(created, effect):
            keyspace.raise_version(versions.HASHES_AND_EXPIRY)
            db.expiries.put(created, effect[2] or None)  # Both tables share the key's object and its hash.
            continue
        created, created_in = _create(keyspace, db, effect), db
        if created is None:
            keyspace.apply_entry(entry)


def _is_in_other_database(entry: Entry) -> bool:
    verb: str = entry[0]
    return verb == "IN" and len(entry) == 3 and type(entry[1]) is int and 0 < entry[1] < DATABASES


def _is_expiry_of(key: bytes, effect: Entry) -> bool:
    verb: str = effect[0]
    return verb == "EXPIREAT" and len(effect) == 3 and type(effect[2]) is int and bool(effect[1] == key)


def _create(keyspace: KeySpace, db: Database, effect: Entry) -> bytes | None:
    """If the effect creates a string or a small hash, apply it and return its key."""
    verb: str = effect[0]
    value: Any = None
    if verb == "SET" and len(effect) == 3:
        value = effect[2]
    elif verb == "HSET":
        keyspace.raise_version(versions.HASHES_AND_EXPIRY)
        value = pack_plain_hash(effect[2:])
    if value is None:
        return None
    key: bytes = effect[1]
    if (old := db.put(key, value)) is not None:  # This is rare, and checking first would cost every key a lookup.
        db.put(key, old)
        return None
    return key
