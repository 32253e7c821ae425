"""Converts a key space to plain, comparable values that do not depend on its internal representation."""

from __future__ import annotations

from typing import Any

from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.hashes import Hash
from kvnode.store.values import LongString

Content = dict[bytes, tuple[Any, int]]
"""key -> (bytes, or a dict of fields; deadline)"""


def plain(value: Any, before: dict[Any, Any] | None = None) -> Any:
    """`before`: what elements were that have changed since."""
    if type(value) is LongString:
        return value.earlier(before) if before else value.joined()
    if type(value) is Hash:
        fields = {field: each for dict_ in value.dicts() for field, each in dict_.items()} | (before or {})
        return {field: each for field, each in sorted(fields.items()) if each is not None}
    return value


def content(keyspace: KeySpace) -> Content:
    return _content(keyspace.values, keyspace.deadlines)


def committed_content(evaluation: Evaluation) -> Content:
    """Without what a leader has evaluated and nobody has committed yet."""
    found = content(evaluation.keyspace)
    changed: dict[bytes, dict[Any, Any]] = {}
    whole: dict[bytes, Any] = {}
    for layer in [*reversed(evaluation.layers)]:
        if layer.aside is not None:
            found, whole, changed = _content(*layer.aside[:2]), {}, {}
            continue
        for key, value in layer.values.items():
            if value is None:
                found.pop(key, None)
                whole.pop(key, None)
                continue
            if whole.get(key) is not value and key in whole:
                changed.pop(key, None)
            whole[key] = value
            changed[key] = changed.get(key, {}) | layer.elements.get(key, {})
            found[key] = plain(value, changed[key]), layer.deadlines.get(key, 0)
    return found


def _content(values: Any, deadlines: Any) -> Content:
    return {key: (plain(value), deadlines.get(key)) for dict_ in values.dicts() for key, value in dict_.items()}
