"""Converts a key space to plain, comparable values that do not depend on its internal representation."""

from __future__ import annotations

from itertools import chain
from typing import Any

from kvnode.store.database import Database
from kvnode.store.evaluation import Evaluation
from kvnode.store.expiries import Expiries
from kvnode.store.journal import STEP
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import Collection, Map, Table
from kvnode.store.types.hashes import HASH, Hash, times_of
from kvnode.store.types.registry import type_name, type_of

Content = dict[Any, tuple[Any, int]]
"""Maps each key to its value and its expiry time. A value is bytes, a dict of hash fields, or its type and its dump.

A key outside database 0 is given as (number, key), and the value of a field with a TTL as (value, expiry time)."""


def content(keyspace: KeySpace) -> Content:
    return _content(keyspace.databases, {})


def committed_content(evaluation: Evaluation) -> Content:
    """Return the content without uncommitted changes, by applying the journal to copies of the changed objects.

    Collections other than large hashes are rolled back in place and then restored."""
    databases, copies, redo = evaluation.keyspace.databases, {}, []
    steps = [step for batch in evaluation.journal.batches for step in batch.steps]
    for at in range(len(steps) - STEP, -1, -STEP):
        target, where, old = steps[at : at + STEP]
        target = target[1] if isinstance(target, tuple) else target
        if isinstance(target, Collection) and not isinstance(target, (Database, Expiries, Hash)):
            redo.append((target, *_swap(target, where, old)))
        elif target is evaluation.keyspace:
            databases = old if where == "databases" else databases
        elif isinstance(target, Table):
            if id(target) not in copies:
                copies[id(target)] = _items(target, {})
            copies[id(target)][where] = old
        elif target is not evaluation.keyspace.libraries and target is not evaluation.watches:
            copies.setdefault(id(target), target.copy())[where[0] : where[0] + where[1]] = old
    found = _content(databases, copies)
    for step in reversed(redo):
        _swap(*step)
    return found


def _swap(target: Any, where: Any, old: Any) -> tuple[Any, Any]:
    """Apply a journal step to a collection, and return the step that reverses it."""
    if isinstance(target, Map):
        return where, target.put(where, old)
    return (where[0], len(old)), target.splice(*where, old)


def plain(value: Any, copies: dict[int, Any] | None = None) -> Any:
    if type(value) in (bytes, bytearray):
        return bytes((copies or {}).get(id(value), value))
    if value is not None and type_of(value) is not HASH:
        return type_name(value), *chain.from_iterable(type_of(value).dump(value))
    if value is None:
        return None
    fields, times = sorted(_items(HASH.read(value), copies or {}).items()), times_of(value)
    return {name: (each, int(times.get(name))) if times.get(name) else each for name, each in fields}


def _items(table: Map, copies: dict[int, Any]) -> dict[bytes, Any]:
    dicts = [copies[id(table)]] if id(table) in copies else table.unpacked().dicts
    return {name: value for dict_ in dicts for name, value in dict_.items() if value is not None}


def _content(databases: dict[int, Database], copies: dict[int, Any]) -> Content:
    found: Content = {}
    for number, db in databases.items():
        expiries = _items(db.expiries, copies)
        for key, value in _items(db, copies).items():
            found[(number, key) if number else key] = plain(value, copies), expiries.get(key, 0)
    return found
