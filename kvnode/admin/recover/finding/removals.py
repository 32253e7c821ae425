"""Tells what an entry removes, from its effects alone."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from kvclient.migration.servers.receipts import RECEIPTS
from kvnode.admin.recover.finding.selection import Name
from kvnode.store.effects import Entry
from kvnode.store.verbs import added_by, deletes_key, flushed_by, key_of, keys_of, removed_count, value_type

Effects = list[tuple[int, Entry]]
"""The effects of one entry, each with the number of its database."""

BULK = 10
"""An entry that removes this many keys and elements is not taken for a worker's step."""
REMOVING = re.compile(rb"DEL|EMPTY|FLUSH|REM|POP|LSPLICE|XTRIM")
"""A record that removes anything has one of these in its bytes."""
QUEUE_TYPES = frozenset({"list", "zset"})


@dataclass(slots=True)
class Removal:
    """What one entry removes."""

    flushed: set[int] = field(default_factory=set)
    keys: dict[Name, None] = field(default_factory=dict)
    """The keys that it deletes without creating them again, in order."""
    elements: dict[Name, int] = field(default_factory=dict)
    written: set[Name] = field(default_factory=set)
    is_handover: bool = False
    """Its elements are not lost: it gives them to a worker, or moves them to another collection."""

    @property
    def is_routine(self) -> bool:
        """Whether it removes little and also writes, as when a job finishes."""
        lost = [count for name, count in self.elements.items() if not self.is_handover and name not in self.written]
        return bool(self.written) and not self.flushed and len(self.keys) + sum(lost) < BULK


def evicted_by(effects: Effects) -> Removal:
    return Removal(keys={(db, key_of(effect)): None for db, effect in effects if effect[0] == "EVICT"})


def removed_by(effects: Effects) -> Removal:
    found = Removal()
    queues, dequeued = set(), 0
    for db, effect in effects:
        if not (keys := keys_of(effect)):
            found.flushed.update(flushed_by(db, effect))
            continue
        name = db, keys[-1]
        if effect[0] == "DEL":
            found.keys[name] = None
        elif count := removed_count(effect):
            found.elements[name] = found.elements.get(name, 0) + count
            dequeued += 0 if effect[0] == "XTRIM" else count
        # Safety: A renamed value is not lost. An evicted one may be invalid by now, so it returns only on request.
        elif not deletes_key(effect):
            found.keys.pop(name, None)
            found.written.add(name)
            found.is_handover |= name[1] == RECEIPTS
            if value_type(effect) in (*QUEUE_TYPES, "set") and (added := added_by(effect)):
                queues.add(name)
                dequeued -= len(added)
    # A scheduler moves any number of due jobs at once, so only the balance counts.
    if queues and found.elements and len(queues | found.elements.keys()) > 1 and dequeued < BULK:
        found.is_handover = True
    return found
