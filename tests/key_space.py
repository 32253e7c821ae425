"""Converts a key space to plain, comparable values that do not depend on its internal representation."""

from __future__ import annotations

from typing import Any

from kvnode.store.evaluation import Evaluation
from kvnode.store.journal import STEP
from kvnode.store.keyspace import KeySpace
from kvnode.store.table import Table
from kvnode.store.types.hashes import HASH

Content = dict[bytes, tuple[Any, int]]
"""Maps each key to its value (bytes, or a dict of fields) and its expiry time."""


def content(keyspace: KeySpace) -> Content:
    return _content(keyspace.db, {})


def committed_content(evaluation: Evaluation) -> Content:
    """Return the content without uncommitted changes, by applying the journal to copies of the changed objects."""
    db, copies = evaluation.keyspace.db, {}
    steps = [step for batch in evaluation.journal.batches for step in batch.steps]
    for at in range(len(steps) - STEP, -1, -STEP):
        target, where, old = steps[at : at + STEP]
        if target is evaluation.keyspace:
            db = old if where == "db" else db
        elif isinstance(target, Table):
            if id(target) not in copies:
                copies[id(target)] = _items(target, {})
            copies[id(target)][where] = old
        else:
            copies.setdefault(id(target), target.copy())[where[0] : where[0] + where[1]] = old
    return _content(db, copies)


def plain(value: Any, copies: dict[int, Any] | None = None) -> Any:
    if type(value) in (bytes, bytearray):
        return bytes((copies or {}).get(id(value), value))
    return None if value is None else dict(sorted(_items(HASH.read(value), copies or {}).items()))


def _items(table: Table, copies: dict[int, Any]) -> dict[bytes, Any]:
    dicts = [copies[id(table)]] if id(table) in copies else table.dicts
    return {name: value for dict_ in dicts for name, value in dict_.items() if value is not None}


def _content(db: Any, copies: dict[int, Any]) -> Content:
    expiries = _items(db.expiries, copies)
    return {key: (plain(value, copies), expiries.get(key, 0)) for key, value in _items(db, copies).items()}
