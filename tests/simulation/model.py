"""An independent model of what log entries do to collections and databases. It uses none of the product's code.

Values are immutable, so the model keeps every version of every key. A list is a tuple, a set or a hash is a frozenset
of names, a sorted set is a sorted tuple of (score, member), and a string is b"" whatever it holds.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from kvnode.log.record import Record
from tests.simulation.world import Violation

Key = tuple[int, bytes]
"""The number of a database and a key in it."""
Id = tuple[int, ...]
FLUSHES = ("FLUSHALL", "FLUSHDB")
CAUSED_DELETIONS = ("EMPTY", "RENAMED")
DELETIONS = ("DEL", "EVICT", *CAUSED_DELETIONS)
WITHOUT_KEYS = ("NOOP", "CHECKPOINT", "LEVEL", "VERSION", "IDENTITY", "MEMBERS", "SETTING", "SCRIPTLOAD", "SCRIPTFLUSH")
WITHOUT_KEYS += ("FUNCTIONLOAD", "FUNCTIONDELETE")
WITHOUT_EFFECT = (*WITHOUT_KEYS, "EXPIREAT", "PERSIST", "HEXPIREAT", "HPERSIST")
RECEIPTS = b"kvnode:receipts"
EVENTS_DROPPED = b"kvnode:events-dropped"
EVENT_CHANNELS = (b"__keyspace@", b"__keyevent@", EVENTS_DROPPED)


class Message(NamedTuple):
    verb: str
    channel: bytes
    text: bytes


@dataclass(frozen=True)
class Stream:
    """The model of a stream.

    `groups` maps a group to its last delivered id, and `pending` maps a group and an id to the consumer."""

    entries: tuple[tuple[Id, tuple[bytes, ...]], ...] = ()
    last_id: Id = (0, 0)
    groups: dict[bytes, Id] = field(default_factory=dict)
    pending: dict[tuple[bytes, Id], bytes] = field(default_factory=dict)


@dataclass
class Change:
    """What one entry did: the new values of the keys that it changed (None if deleted), and what it published."""

    values: dict[Key, Any] = field(default_factory=dict)
    messages: list[Message] = field(default_factory=list)
    is_flush: bool = False


def parse_id(text: bytes) -> Id:
    ms, _, number = text.partition(b"-")
    return int(ms), int(number or 0)


def effects_of(entry: Any, database: int = 0) -> Iterator[tuple[int, Any]]:
    """Yield each effect of an entry with the number of its database."""
    if entry[0] == "TX":
        for effect in entry[1]:
            yield from effects_of(effect, database)
    elif entry[0] == "IN":
        yield from effects_of(entry[2], entry[1])
    else:
        yield database, entry


class Model:
    """The data that the log's entries produce.

    `values` is the current state, and `changes[seq]` is what the entry at `seq` did."""

    def __init__(self) -> None:
        self.values: dict[Key, Any] = {}
        self.changes = [Change()]
        self._versions: dict[Key, tuple[list[int], list[Any]]] = {}

    @property
    def last_seq(self) -> int:
        return len(self.changes) - 1

    def value(self, key: Key, seq: int) -> Any:
        seqs, values = self._versions.get(key, ([0], [None]))
        return values[bisect_right(seqs, seq) - 1]

    def extend(self, records: Iterable[Record]) -> None:
        for record in records:
            for entry in record.entries:
                self.apply(entry)

    def apply(self, entry: Any) -> Change:
        change = Change()
        self.changes.append(change)
        for database, effect in effects_of(entry):
            self._apply(change, database, effect)
        for key, value in list(change.values.items()):
            seqs, values = self._versions.setdefault(key, ([0], [None]))
            if value == values[-1]:
                del change.values[key]
            else:
                seqs.append(self.last_seq)
                values.append(value)
        return change

    def _apply(self, change: Change, database: int, effect: Any) -> None:
        verb, *operands = effect
        if verb in ("PUBLISH", "SPUBLISH"):
            if not effect[1].startswith(EVENT_CHANNELS):  # No worker sends these, and no subscriber gets them.
                change.messages.append(Message(*effect))
        elif verb in FLUSHES:
            change.is_flush = True
            for key in [key for key in self.values if verb == "FLUSHALL" or key[0] == database]:
                self._put(change, key, None)
        elif verb not in WITHOUT_EFFECT:
            key = database, operands[0] if operands else b""
            old = self.values.get(key)
            try:
                new = None if verb == "RENAME" and old is not None else _changed(old, verb, operands[1:])
            except ValueError as error:
                raise Violation(f"{error}, at seq {self.last_seq}: {effect!r:.200}") from None
            self._put(change, key, new)
            if verb == "RENAME":
                self._put(change, (database, operands[1]), old)

    def _put(self, change: Change, key: Key, value: Any) -> None:
        change.values[key] = value
        if value is None:
            del self.values[key]
        else:
            self.values[key] = value


def _changed(old: Any, verb: str, operands: list[Any]) -> Any:
    """Return a key's value after an effect. Raises ValueError if the effect makes no sense."""
    if verb in ("SET", "APPEND", "SETRANGE"):
        return b""
    if old is None and verb in ("UPD", *DELETIONS, "RENAME", "HDEL", "SREM", "ZREM", "ZREMRANGE", "LPOP", "RPOP"):
        raise ValueError("the log changes a missing key")
    if verb == "EMPTY" and operands != [len(old)]:
        raise ValueError(f"S42 the emptied key had {len(old)} elements")
    if verb in ("UPD", *DELETIONS):
        return b"" if verb == "UPD" else None
    if verb in ("HSET", "SADD"):
        return (old or frozenset()).union(operands[:: 2 if verb == "HSET" else 1])
    if verb in ("HDEL", "SREM"):
        return old.difference(operands) or None
    if verb in ("ZADD", "ZREM"):
        added = dict(zip(operands[1::2], map(float, operands[::2]), strict=True)) if verb == "ZADD" else {}
        kept = [pair for pair in old or () if pair[1] not in (added or operands)]
        return tuple(sorted(kept + [(score, member) for member, score in added.items()])) or None
    if verb == "ZREMRANGE":
        return _changed_list(old, "LSPLICE", operands) or None
    if verb in ("LPUSH", "RPUSH", "LPOP", "RPOP", "LSPLICE", "LREM"):
        return _changed_list(old or (), verb, operands) or None
    return _changed_stream(old or Stream(), verb, operands)


def _changed_list(old: tuple[bytes, ...], verb: str, operands: list[Any]) -> tuple[bytes, ...]:
    if verb.endswith("PUSH"):
        return (*old, *operands) if verb == "RPUSH" else (*reversed(operands), *old)
    if verb == "LSPLICE":
        at, count, *added = operands
    elif verb == "LREM":
        at, count = operands
        added = [element for element in old[at : at + count] if element != old[at]]
    else:
        at, count, added = 0 if verb == "LPOP" else len(old) - operands[0], operands[0], []
    if at < 0 or at + count > len(old):
        raise ValueError("the log removes elements that a list does not have")
    return (*old[:at], *added, *old[at + count :])


def _changed_stream(old: Stream, verb: str, operands: list[Any]) -> Stream:
    if verb == "XADD":
        id_ = parse_id(operands[0])
        if id_ <= old.last_id:
            raise ValueError("a stream's ids do not increase")
        return replace(old, entries=(*old.entries, (id_, tuple(operands[1:]))), last_id=id_)
    if verb == "XTRIM":
        return replace(old, entries=old.entries[operands[0] :])
    if verb == "XSETID":
        return replace(old, last_id=parse_id(operands[0]))
    if verb == "XGROUP":
        return replace(old, groups=old.groups | {operands[0]: parse_id(operands[1])})
    if verb == "XCLAIM":
        group, consumer, _, *deliveries = operands
        return replace(old, pending=old.pending | {(group, parse_id(text)): consumer for text in deliveries[::2]})
    if verb in ("XACK", "XACKFIRST"):
        if verb == "XACK":
            acknowledged = {(operands[0], parse_id(text)) for text in operands[1:]}
        else:
            owned = [name for name, who in old.pending.items() if [name[0], who] == operands[:2]]
            acknowledged = set(sorted(owned)[: operands[2]])
        return replace(old, pending={name: who for name, who in old.pending.items() if name not in acknowledged})
    if verb in ("XCONSUMER", "XDELCONSUMER", "XDELGROUP", "XDEL", "XLOAD"):
        return old  # Consumers are not modeled. No worker causes the others, so only their keys' existence matters.
    raise ValueError("an entry that nobody wrote")
