"""Sorts the log after a point by key, in a temporary table, so that one key at a time can be replayed."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count, groupby, takewhile
from operator import itemgetter
from typing import NamedTuple

import msgpack

from kvclient.migration.name_set import temporary_table
from kvnode.admin.recover.finding.point import Later, RecoveryPoint
from kvnode.admin.recover.finding.removals import Effects, evicted_by, removed_by
from kvnode.admin.recover.finding.selection import Name, Scope, Undone
from kvnode.admin.recover.lost.bullmq import FIRST_ID, restarted_queues
from kvnode.admin.recover.lost.earlier import Ledger, digests_in
from kvnode.admin.recover.lost.list_replay import LIST_VERBS
from kvnode.admin.recover.lost.named_keys import endings_of
from kvnode.admin.recover.lost.scanning import entries_after
from kvnode.admin.recover.markers import STEM, is_marker, run_of
from kvnode.log.record import Record
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry, wrap
from kvnode.store.keyspace import KEY_EFFECTS, KeySpace
from kvnode.store.types.registry import effects_of
from kvnode.store.verbs import DELETIONS, effects_in, flushed_by, key_of, keys_of

NAMES_MAX = 100_000
SEARCHED_NAMES_MAX = 20
_LATER_VERBS = LIST_VERBS | DELETIONS | {"HDEL", "SREM", "ZADD", "XDEL", "XDELGROUP"}
"""The effects that still matter after the last undone entry."""
_IGNORED_LATER = KEY_EFFECTS.keys() - _LATER_VERBS


class Event(NamedTuple):
    """The effects of one entry on one key, and what is undone of them.

    `recovery` is the option of the recovery that wrote them, which is "" if it is unknown, or None for a client."""

    seq: int
    effects: tuple[Entry, ...]
    undoes_deletion: bool = False
    undoes_elements: bool = False
    undoes_only_ids: bool = False
    recovery: str | None = None
    digests: bytes | None = None


@dataclass(slots=True)
class Affected:
    """The keys that a recovery may write. `names` is None if they are all keys in `scope`."""

    scope: Scope
    names: set[Name] | None = None
    renamed: set[Name] = field(default_factory=set)
    """The sources and targets of all renames between the first and the last undone entry."""
    ids: set[int] = field(default_factory=set)
    """With `deletions_only`, the hashes of the ids with which the names of the deleted keys may end.

    If `scope` is one key, such as a queue, the deleted keys outside it count too."""
    has_removal: bool = False
    has_deleted_keys: bool = False
    """Keys were lost in another way than by a flush."""
    has_lost_elements: bool = False

    @classmethod
    def by(cls, point: RecoveryPoint, scope: Scope) -> Affected:
        if point.undone is None:
            return cls(scope, has_removal=True)
        found = cls(scope, set())
        for record in point.source.records_after(point.seq):
            for seq, entry in enumerate(record.entries, record.first_seq):
                if point.seq < seq <= point.last_seq:
                    found._add(effects_in(entry), point.undone if seq in point.undone else None)
            if record.last_seq >= point.last_seq:
                break
        return found

    def _add(self, effects: Effects, undone: Undone | None) -> None:
        self.renamed.update((db, key) for db, effect in effects if effect[0] == "RENAME" for key in keys_of(effect))
        if undone:
            removal = evicted_by(effects) if undone.evicted else removed_by(effects)
            if undone.deletions_only and not removal.is_routine:
                for db, key in removal.keys:
                    if self.scope.has(db, key) or self.scope.names_one_key:
                        self.ids.update(map(hash, endings_of(key)))
            self.has_removal |= bool(removal.flushed or removal.keys or removal.elements)
            self.has_deleted_keys |= bool(removal.keys)
            self.has_lost_elements |= bool(removal.elements)
            if self.names is not None:
                self.names.update(name for name in (*removal.keys, *removal.elements) if self.scope.has(*name))
                if removal.flushed or len(self.names) > NAMES_MAX:
                    self.names = None

    @property
    def spares_queues(self) -> bool:
        """Whether the mistake may have left queues in place, because it is no flush."""
        return self.has_deleted_keys or self.has_lost_elements

    @property
    def is_whole(self) -> bool:
        """Whether these are whole databases, so that no key lacks another one that it needs."""
        return self.scope.pattern in (None, b"*") and not self.spares_queues

    def has(self, name: Name) -> bool:
        return self.scope.has(*name) if self.names is None else name in self.names

    def needles(self) -> list[bytes]:
        """Return strings of which each affected key contains one."""
        if self.names is None or len(self.names) > SEARCHED_NAMES_MAX:
            return [self.scope.prefix]
        return [key for _, key in self.names]


class Timeline:
    """The events of the affected keys after a point.

    `flushes` has the seqs of each database's flushes. `markers` are those of unfinished recoveries, and `restarted` the
    BullMQ queues whose ids have started at 1 again. `identity` is that of the source's cluster."""

    def __init__(self, table: sqlite3.Connection, point: RecoveryPoint, affected: Affected, identity: str) -> None:
        self._table, self._point, self._affected, self._identity = table, point, affected, identity
        self.flushes: list[list[int]] = [[] for _ in range(DATABASES)]
        self.markers: set[Name] = set()
        self.restarted: set[Name] = set()
        self.complete_until = point.seq
        """The last seq that was read before any gap."""
        self._runs_with_ledgers: set[str] = set()
        self._numbers = count()
        self._renamed = KeySpace()
        self._pack = msgpack.Packer().pack

    def add_ledger(self, ledger: Ledger) -> None:
        """Add what an earlier recovery has written. Call this before `add_log`."""
        if ledger.identity == self._identity and ledger.seq > self._point.seq:
            self._runs_with_ledgers.add(ledger.run)
            for batch in ledger.batches:
                self._insert(
                    ((db, key), Event(ledger.seq, (), recovery=ledger.option, digests=digests))
                    for db, key, digests in batch
                    if self._affected.has((db, key))
                )

    def add_log(self, later: Later, renamed: Iterable[Entry]) -> None:
        """Add the events of the log. `renamed` creates the keys of `Affected.renamed` as they were at the point."""
        for entry in renamed:
            self._renamed.apply([entry])
        point = self._point
        needles = [*(self._affected.needles() if point.undone else ()), STEM, FIRST_ID, b"FLUSH"]
        for record in later():
            if record.first_seq <= self.complete_until + 1:
                self.complete_until = record.last_seq
            if record.first_seq <= point.last_seq or any(needle in record.raw for needle in needles):
                may_be_recovery, may_restart = STEM in record.raw, FIRST_ID in record.raw
                for seq, entry in enumerate(record.entries, record.first_seq):
                    if seq > point.seq:
                        effects = effects_in(entry)
                        marker = self._marker_in(effects) if may_be_recovery else None
                        if marker or seq <= point.last_seq or {each[0] for _, each in effects} - _IGNORED_LATER:
                            self._insert(self._events(seq, effects, marker))
                        self.restarted.update(restarted_queues(effects) if may_restart else ())
        ends = [seqs[-1] if seqs else 0 for seqs in self.flushes]
        if point.undone and max(ends) > point.last_seq:
            self._add_overwrites(takewhile(lambda record: record.first_seq < max(ends), later()), ends)

    def _add_overwrites(self, records: Iterable[Record], ends: list[int]) -> None:
        """Add the later writes that another flush hides. `ends` has the last flush of each database.

        Any other write shows in the live key, or in the entry that removed it."""
        for seq, _, effects in entries_after(self._point.last_seq, records):
            if not any(map(is_marker, effects)):
                writes = [(db, each) for db, each in effects if each[0] in ("SET", "HSET") and seq < ends[db]]
                self._insert((name, Event(seq, tuple(own))) for name, own in self._split(seq, writes).items())

    def by_key(self) -> Iterator[tuple[Name, Iterator[Event]]]:
        rows = self._table.execute("SELECT db, key, event FROM events ORDER BY db, key, seq, number")
        for name, same in groupby(rows, key=itemgetter(0, 1)):
            yield name, (Event(*msgpack.unpackb(row[2], use_list=False)) for row in same)

    def _insert(self, events: Iterable[tuple[Name, Event]]) -> None:
        if rows := [(*name, event.seq, next(self._numbers), self._pack(event)) for name, event in events]:
            self._table.executemany("INSERT INTO events VALUES (?, ?, ?, ?, ?)", rows)

    def _marker_in(self, effects: Effects) -> Entry | None:
        found = None
        for db, effect in effects:
            if is_marker((db, effect)):
                self.markers.add((db, key_of(found := effect)))
            elif effect[0] in ("DEL", "RENAME", "RENAMED"):
                self.markers.discard((db, key_of(effect)))
        return found

    def _events(self, seq: int, effects: Effects, marker: Entry | None) -> Iterator[tuple[Name, Event]]:
        undone = self._point.undone
        undoes_deletion = undoes_elements = undone is not None and seq <= self._point.last_seq and seq in undone
        only_ids = False
        is_eviction = any(effect[0] == "EVICT" for _, effect in effects)
        if undone and (undone.evicted or is_eviction):
            undoes_deletion, undoes_elements = undoes_deletion and undone.evicted and is_eviction, False
        elif undone and undoes_elements:
            removal = removed_by(effects)
            is_named = undone.spans == (range(seq, seq + 1),) and not removal.keys
            # Safety: A job that a worker took is not lost, and would run twice.
            undoes_elements = is_named or not removal.is_handover
            only_ids = undone.deletions_only and not removal.keys
            if undone.deletions_only and removal.is_routine:
                undoes_deletion = undoes_elements = False
        option = None if marker is None else self._option_in(marker)
        has_ledger = marker is not None and run_of(key_of(marker)) in self._runs_with_ledgers
        for name, own in self._split(seq, effects).items():
            # The elements in a ledger must not count twice.
            digests = b"" if has_ledger else None if option is None else digests_in(own)
            if seq > self._point.last_seq:
                own = [effect for effect in own if undone and effect[0] in _LATER_VERBS]
            if own or option is not None:
                yield name, Event(seq, tuple(own), undoes_deletion, undoes_elements, only_ids, option, digests)

    def _option_in(self, marker: Entry) -> str | None:
        """Return the option in a marker, as in Event.

        A marker of release 0.5.0 has no option. The seqs of another cluster's source mean nothing in this one."""
        if not marker[2][:1].isdigit():
            return ""
        identity, _, option = str(marker[2], errors="replace").partition(" ")[2].partition(" ")
        return option if identity == self._identity else None

    def _split(self, seq: int, effects: Effects) -> dict[Name, list[Entry]]:
        """Return the effects on each affected key. Those before a flush in the same entry are left out."""
        found: dict[Name, list[Entry]] = {}
        renamed = self._affected.renamed if seq <= self._point.last_seq else set()
        for db, effect in effects:
            verb = effect[0]
            if verb in KEY_EFFECTS:
                found.setdefault(name := (db, key_of(effect)), []).append(effect)
                if name in renamed:
                    self._renamed.apply([wrap(db, effect)])
            elif verb == "RENAME":
                for key in keys_of(effect):  # Both old values are gone, but no client has deleted them.
                    found.setdefault((db, key), []).append(("RENAMED", key))
                found[db, keys_of(effect)[1]].extend(self._rename(db, effect) if renamed else ())
            elif flushed := flushed_by(db, effect):
                self._renamed.apply([wrap(db, effect)])
                found = {name: own for name, own in found.items() if name[0] not in flushed}
                for each in flushed:
                    self.flushes[each].append(seq)
        return {name: own for name, own in found.items() if self._affected.has(name)}

    def _rename(self, db: int, effect: Entry) -> Iterator[Entry]:
        """Return the effects that create the target, so that its replay needs no other key."""
        self._renamed.apply([wrap(db, effect)])
        database, target = self._renamed.database(db), keys_of(effect)[1]
        return effects_of(target, database.get(target), database.expiries.time_of(target))


@contextmanager
def open_timeline(point: RecoveryPoint, affected: Affected, identity: str) -> Iterator[Timeline]:
    definition = "events (db, key, seq, number, event, PRIMARY KEY (db, key, seq, number))"
    with temporary_table(definition, "changes") as table:
        yield Timeline(table, point, affected, identity)
