"""Deletes the expired fields of hashes, and keeps commands from seeing them.

Safety: like a key, a field expires through a logged effect. A hidden field would return when time goes back, so only
READONLY reads hide fields.

A million fields of one hash may expire together, and the leader then deletes them in slices. Meanwhile, a command
deletes only the fields that it names, and a read of all fields waits. A hash without a live field counts as an expired
key (`Evaluation.expire`), so other commands need not know about field TTLs.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode.store import events
from kvnode.store.effects import split
from kvnode.store.evaluation import Evaluation
from kvnode.store.expiries import Expiring
from kvnode.store.table import Map
from kvnode.store.types.hashes import HASH, expired_count, expires_ms_of, times_of
from kvnode.store.view import DETACHED, View

FIELDS_PER_SLICE = 1_000
"""It is not Final, so that tests can lower it."""
KEY_COST: Final = 10
"""Expiring anything in a hash costs as much as deleting this many fields."""
KEYS_AT_ONCE: Final = 100
"""Of more hashes with one expiry time, each process takes different ones, so a simulation would not repeat."""


# Deleting


def expire_named(store: Evaluation, key: bytes, names: list[bytes]) -> None:
    """Delete the expired fields among `names`, which may be all arguments of a request."""
    if store.keyspace.has_expired_fields(key):
        fields, now_ms = store.keyspace.lookup(key), store.now_ms
        _delete(store, key, [name for name in dict.fromkeys(names) if 0 < expires_ms_of(fields, name) <= now_ms])


def expire_slice(store: Evaluation, keys: list[bytes], budget: int = 0) -> int:
    """Delete up to `budget` expired fields of these keys, by default a slice. Return the rest of the budget."""
    keyspace, budget = store.keyspace, budget or FIELDS_PER_SLICE
    for key in keys:
        if budget <= 0:
            break
        if not keyspace.has_expired_fields(key):
            continue
        fields = keyspace.lookup(key)
        count = expired_count(fields, store.now_ms)
        if count > budget and keyspace.is_expired(key):
            store.expire([key])
        else:
            names = [pair[1] for pair in times_of(fields).between(0, min(count, budget))]
            _delete(store, key, list(next(split("HDEL", key, names))[2:]))  # One entry limits the bytes too.
            budget -= len(names)
        budget -= KEY_COST
    return budget


def expire_earliest(store: Evaluation, budget: int = 0) -> bool:
    """Like `expire_slice`, for all hashes in the selected database. Return whether more may remain.

    The hashes without a live field come first, because SCAN waits for them."""
    db, budget = store.keyspace.db, budget or FIELDS_PER_SLICE
    for index in (db.hash_expiries, db.field_expiries):
        while budget > 0 and (keys := index.expired(store.now_ms, KEYS_AT_ONCE)):
            budget = expire_slice(store, keys, budget)
        if budget <= 0 or not index.is_indexed(store.now_ms):
            return True
    return False


def _delete(store: Evaluation, key: bytes, names: list[bytes]) -> None:
    if names:
        store.apply_split("HDEL", key, names)
        store.notify(events.HASH, b"hexpired", key)
        store.expired_fields += len(names)


# Reading


def value_of(view: View, fields: Map, name: bytes) -> bytes | None:
    """Return the value of a field that the request names, or None."""
    if view.hides_expired and 0 < expires_ms_of(fields, name) <= view.now_ms:
        return None
    value: bytes | None = fields.get(name)
    return value


def all_fields(view: View, key: bytes, *, waits: bool = True) -> Map:
    """Return a hash for a read of all its fields. The caller must leave out `hidden_count` of them.

    The leader first deletes up to one slice of expired fields. If there are more, `waits` raises Expiring."""
    keyspace = view.keyspace
    if keyspace.has_expired_fields(key) and isinstance(view, Evaluation):
        if expired_count(keyspace.lookup(key), view.now_ms) <= FIELDS_PER_SLICE:
            expire_slice(view, [key])
        if waits and keyspace.has_expired_fields(key):
            raise Expiring("CLUSTERDOWN expired hash fields are still being deleted; the command was not applied")
    return HASH.read(view.lookup(key))


def hidden_count(view: View, fields: Map) -> int:
    return expired_count(fields, view.now_ms) if view.hides_expired else 0


def visible_fields(view: View, key: bytes) -> Generator[Any, None, Map]:
    """Return a hash, or a copy of it without the hidden fields."""
    fields = HASH.read(view.lookup(key))
    if count := hidden_count(view, fields):
        fields = fields.copy()
        for pairs in times_of(fields).slices(0, count):
            for pair in pairs:
                fields.put(pair[1], None)
            yield DETACHED
    return fields
