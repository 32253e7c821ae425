"""Tells what an entry removes, from its effects alone."""

from __future__ import annotations

from dataclasses import dataclass, field

from kvclient.migration.servers.receipts import RECEIPTS
from kvnode.admin.recover.finding.selection import Name
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KEY_EFFECTS

Effects = list[tuple[int, Entry]]
"""The effects of one entry, each with the number of its database."""

BULK = 10
"""An entry that removes this many keys and elements is not taken for a worker's step."""
NAMED_REMOVALS = frozenset({"HDEL", "SREM", "ZREM", "XDEL"})
_COUNT_AT = {"LPOP": 2, "RPOP": 2, "XTRIM": 2, "ZREMRANGE": 3, "LSPLICE": 3, "LREM": 3}
_FIELDS_PER_ELEMENT = {"LPUSH": 1, "RPUSH": 1, "SADD": 1, "ZADD": 2, "HSET": 2}
_ENQUEUEING = frozenset({"LPUSH", "RPUSH", "ZADD"})


def effects_in(entry: Entry) -> Effects:
    """Return the effects of an entry, with DEL in place of EMPTY and RENAMED."""
    effects = map(unwrap, entry[1]) if entry[0] == "TX" else [unwrap(entry)]
    return [(db, ("DEL", each[1]) if each[0] in ("EMPTY", "RENAMED") else each) for db, each in effects]


def flushed_by(db: int, effect: Entry) -> range:
    return range(DATABASES) if effect[0] == "FLUSHALL" else range(db, db + (effect[0] == "FLUSHDB"))


def removed_count(effect: Entry) -> int:
    """Return how many elements an effect removes. For LREM, this is an upper bound. LSET removes none."""
    if effect[0] in NAMED_REMOVALS:
        return len(effect) - 2
    return int(effect[-1]) if _COUNT_AT.get(effect[0]) == len(effect) - 1 else 0


def added_count(effect: Entry) -> int:
    """Return how many elements an effect adds or overwrites."""
    fields = _FIELDS_PER_ELEMENT.get(effect[0])
    return (len(effect) - 2) // fields if fields else int(effect[0] == "XADD")


@dataclass(slots=True)
class Removal:
    """What one entry removes."""

    flushed: set[int] = field(default_factory=set)
    keys: dict[Name, None] = field(default_factory=dict)
    """The keys that it deletes without creating them again, in order."""
    elements: dict[Name, int] = field(default_factory=dict)
    written: set[Name] = field(default_factory=set)
    is_handover: bool = False
    """Its elements are not lost: it gives them to a worker, or moves them to another queue."""

    @property
    def is_routine(self) -> bool:
        """It removes little and also writes, as when a job finishes."""
        lost = [count for name, count in self.elements.items() if not self.is_handover and name not in self.written]
        return bool(self.written) and not self.flushed and len(self.keys) + sum(lost) < BULK


def evicted_by(effects: Effects) -> Removal:
    return Removal(keys={(db, effect[1]): None for db, effect in effects if effect[0] == "EVICT"})


def removed_by(effects: Effects) -> Removal:
    found = Removal()
    queues, dequeued = set(), 0
    for db, effect in effects:
        verb = effect[0]
        if verb == "DEL":
            found.keys[db, effect[1]] = None
        elif count := removed_count(effect):
            found.elements[db, effect[1]] = found.elements.get((db, effect[1]), 0) + count
            dequeued += 0 if verb == "XTRIM" else count
        elif verb == "EVICT":
            continue  # Safety: The application may have invalidated the value since, so it returns only on request.
        elif verb in KEY_EFFECTS or verb == "RENAME":
            name = db, effect[2 if verb == "RENAME" else 1]
            found.keys.pop(name, None)
            found.written.add(name)
            found.is_handover |= name[1] == RECEIPTS
            if verb in _ENQUEUEING:
                queues.add(name)
                dequeued -= added_count(effect)
        else:
            found.flushed.update(flushed_by(db, effect))
    # A scheduler moves any number of due jobs at once, so only the balance counts.
    if queues and found.elements and len(queues | found.elements.keys()) > 1 and dequeued < BULK:
        found.is_handover = True
    return found
