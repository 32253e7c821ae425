"""Tells readers of the log what an effect does, without applying it. The answers come from each verb's `Effect`.

Elements are the items of a list, the members of a set or sorted set, the fields of a hash and the ids of a stream.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KEY_EFFECTS
from kvnode.store.types.registry import TYPES

DELETIONS: Final = frozenset([verb for verb, each in KEY_EFFECTS.items() if each.deletes])
"""The verbs that delete a key of any type. They act alike, and differ only in the cause that they record."""

_TYPE_NAMES: Final = {verb: name for name, type_ in TYPES.items() for verb in type_.effects}
_ADDED: Final = {verb: each.adds for verb, each in KEY_EFFECTS.items() if each.adds}
_REMOVED: Final = {verb: each.removes for verb, each in KEY_EFFECTS.items() if each.removes}
_COUNT_AT: Final = {verb: each.names.index("count") + 1 for verb, each in KEY_EFFECTS.items() if each.removes_count}


def effects_in(entry: Entry) -> list[tuple[int, Entry]]:
    """Return the effects of an entry, each with the number of its database."""
    return [unwrap(effect) for effect in entry[1]] if entry[0] == "TX" else [unwrap(entry)]


def key_of(effect: Entry) -> bytes:
    """Return the key of an effect that has one. For RENAME, this is the source."""
    key: bytes = effect[1]
    return key


def keys_of(effect: Entry) -> Sequence[bytes]:
    """Return the keys that any effect changes by name: none, one, or the source and the target of a RENAME."""
    if effect[0] in KEY_EFFECTS:
        return effect[1:2]
    return effect[1:3] if effect[0] == "RENAME" else ()


def flushed_by(db: int, effect: Entry) -> range:
    """Return the databases that an effect in database `db` empties."""
    return range(DATABASES) if effect[0] == "FLUSHALL" else range(db, db + (effect[0] == "FLUSHDB"))


def value_type(effect: Entry) -> str:
    """Return the type that an effect works on, as TYPE names it, or "" if it belongs to no single type."""
    return _TYPE_NAMES.get(effect[0], "")


def deletes_key(effect: Entry) -> bool:
    """Whether an effect deletes its key whatever that holds. Removing a collection's last element deletes it too."""
    return effect[0] in DELETIONS


def added_by(effect: Entry) -> Sequence[bytes]:
    """Return the elements that an effect adds, or whose value or score it sets. The rows of XLOAD do not count."""
    place = _ADDED.get(effect[0])
    return () if place is None or _replaces(effect) else effect[place]


def removed_names(effect: Entry) -> Sequence[bytes]:
    """Return the elements that an effect removes by name. Some of them may have been missing."""
    place = _REMOVED.get(effect[0])
    return () if place is None else effect[place]


def removed_count(effect: Entry) -> int:
    """Return how many elements an effect says that it removes, by name or by position. LREM gives an upper bound."""
    at = _COUNT_AT.get(effect[0])
    if at is None:
        return len(removed_names(effect))
    count: int = 0 if _replaces(effect) else effect[at]
    return count


def _replaces(effect: Entry) -> bool:
    """A splice that overwrites elements, as LSET does, counts as neither adding nor removing."""
    return bool(effect[0] == "LSPLICE" and effect[3] and len(effect) > 4)
