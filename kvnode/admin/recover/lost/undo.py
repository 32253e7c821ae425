"""Replays each key from a point on, and collects what the undone entries removed from it.

The state before those entries would lack what clients wrote during a long burst, and would have the jobs that workers
took meanwhile. A recovery to a seq or a time counts as the undoing of a flush right after that point.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

from kvclient.job_libraries import resembles
from kvclient.migration.pieces import HASH, LIST, SET, STREAM, STRING, ZSET, id_order
from kvnode.admin.history.history import ignore_progress
from kvnode.admin.history.narrow import Keys
from kvnode.admin.recover.finding.point import Later, RecoveryPoint, undone_by
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.lost.earlier import digests_in
from kvnode.admin.recover.lost.list_replay import LIST_VERBS, Item, ListReplay, Rank
from kvnode.admin.recover.lost.loss import STREAM_HEADER, Loss, effects_from, elements_of
from kvnode.admin.recover.lost.timeline import Affected, Event, Timeline
from kvnode.admin.recover.values import ENTRIES, GROUPS, StoredKey, group_of, keys_in
from kvnode.log.checkpoint import key_entries, place_of
from kvnode.log.record import Record
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.types import stream_value as stream
from kvnode.store.types.hashes import expires_ms_of
from kvnode.store.types.registry import effects_of, type_name
from kvnode.store.types.sorted_sets import logged_score
from kvnode.store.verbs import DELETIONS, added_by, effects_in, key_of, removed_count, removed_names

QUEUES = LIST, ZSET, STREAM
_NAMED_REMOVALS = {"zset": "ZREM", "set": "SREM", "hash": "HDEL"}


class Undo:
    """Finds what a recovery should write.

    `again` ignores all that followed the undone entries. With `ignores_clients`, the later writes of clients do not
    count. The tallies are complete once `lost` has ended."""

    def __init__(
        self, point: RecoveryPoint, affected: Affected, timeline: Timeline, *, replace: bool, again: bool
    ) -> None:
        self.point, self.affected, self.timeline = point, affected, timeline
        self.replaces, self.again = replace, again
        self.ignores_clients = replace or again
        self.recovered = Tally()
        """The keys that earlier recoveries wrote."""
        self.superseded: list[Name] = []
        """The keys with elements that clients have written or removed since."""
        self.deleted: list[Name] = []
        """The keys that clients have created and deleted since."""
        self.deleted_queues: list[Name] = []
        """Those among them that may have held jobs."""
        self.queue_seqs: dict[Name, set[int]] = {}
        """If several entries are undone, those whose elements each list and sorted set gets back."""
        self.reordered = Tally()
        """The lists whose lost elements were between two that remain."""
        self.scratch = KeySpace()
        self._left_pushes: Counter[int] = Counter()
        """By the hash of a list's name, its pushes at the head less those at the tail, up to the point."""

    def read_log(self, later: Later, work: Path) -> None:
        """Fill the timeline. Temporary files are left in `work`."""
        self.timeline.add_log(later, self._renamed_keys(work / "renamed"))

    def for_branch(self) -> Undo:
        """Return the same undo for keys whose ids have restarted.

        Safety: What clients have done to an equal key or element since then concerned another job or record."""
        other = Undo(self.point, self.affected, self.timeline, replace=False, again=self.again)
        other.ignores_clients = True
        return other

    def lost(self, place: Path, report: Callable[[int], None] = ignore_progress) -> Iterator[StoredKey]:
        """Yield the lost keys in order. Temporary files are named after `place`."""
        point, affected = self.point, self.affected
        keys = Keys(affected.scope.pattern, affected.names)
        state = point.source.state_at(point.seq, keys, place=place, report=report, on_record=self._count_pushes)
        rows = (row for row in keys_in(key_entries(state.entries())) if affected.has(row[:2]))
        is_flushed = [
            point.undone is None or (seqs and point.undone.has_flush(seqs[0])) for seqs in self.timeline.flushes
        ]
        for name, row, events in _joined(rows, self.timeline.by_key()):
            if events is None and not is_flushed[name[0]]:
                continue
            if row and events is None and row.effects[0][0] != "RPUSH":
                yield row
                continue
            first = [*islice(events or (), 1)]
            if row and first and is_flushed[row.db] and self._brings_back(first[0], row):
                self.recovered.add(row.db, [row.name])
            elif row or first[0].seq <= point.last_seq:
                yield from _KeyReplay(self, name, row).run(chain(first, events or ()), self._left_pushes[hash(name)])

    def _brings_back(self, first: Event, row: StoredKey) -> bool:
        """Return whether the first event of a flushed key is a recovery of all of it, so that it needs no replay.

        After a first run, this is true of nearly every key."""
        if first.recovery is None or self.again or not self.point.undone or first.seq <= self.point.last_seq:
            return False
        flush_seq = self.timeline.flushes[row.db][0]
        return first.digests == digests_in(row.effects) and self.was_undone(first.recovery, row.type, flush_seq)

    def _renamed_keys(self, place: Path) -> Iterator[Entry]:
        if names := self.affected.renamed:
            state = self.point.source.state_at(self.point.seq, Keys(names=names), place=place)
            yield from (each for each in key_entries(state.entries()) if place_of(each) in names)

    def _count_pushes(self, record: Record) -> None:
        if self.point.undone and b"PUSH" in record.raw:
            for db, effect in chain.from_iterable(map(effects_in, record.entries)):
                if effect[0] in ("LPUSH", "RPUSH"):
                    self._left_pushes[hash((db, key_of(effect)))] += 1 if effect[0] == "LPUSH" else -1

    def was_undone(self, option: str, type: bytes, seq: int) -> bool:
        """Return whether the recovery with `option` has dealt with what the entry `seq` removed.

        An operator may try several times in turn, and replace the values of one with those of another. The jobs in a
        list or a sorted set are the same at each of them."""
        earlier = undone_by(option)
        if earlier.first_seq == self.point.seq + 1:
            return seq in earlier
        return not self.replaces and (seq in earlier if self.point.undone else type in (LIST, ZSET))


def _joined(
    rows: Iterator[StoredKey], changed: Iterator[tuple[Name, Iterator[Event]]]
) -> Iterator[tuple[Name, StoredKey | None, Iterator[Event] | None]]:
    row = next(rows, None)
    for name, events in changed:
        while row and row[:2] < name:
            yield row[:2], row, None
            row = next(rows, None)
        if row and row[:2] == name:
            yield name, row, events
            row = next(rows, None)
        else:
            yield name, None, events
    for each in chain([row], rows) if row else ():
        yield each[:2], each, None


class _KeyReplay:
    """The replay of one key. Its value is `_unchanged` until an effect needs it in `_list` or the scratch keyspace."""

    def __init__(self, undo: Undo, name: Name, row: StoredKey | None) -> None:
        self._undo, (self._db, self._key) = undo, name
        self._first = self._unchanged = row
        self._expires_ms = row.expires_ms if row else 0
        self._list = ListReplay()
        self._loss = Loss()
        self._seq = undo.point.seq
        self._deleted: list[Loss] = []
        """What a client's later deletion keeps out."""
        self._left_pushes = 0
        self._ranks: dict[bytes, Rank | None] = {}
        """The rank of each element that a list has lost, or None if it has lost several equal ones."""

    def run(self, events: Iterable[Event], earlier_left_pushes: int) -> Iterator[StoredKey]:
        undo = self._undo
        if undo.point.undone is None:
            self._lose_all(undo.point.seq + 1)
        for event in events:
            self._flush_until(event.seq)
            self._apply(event)
        self._flush_until(None)
        loss, tail = self._loss, 0
        if loss.type == LIST:
            is_left = (self._left_pushes or earlier_left_pushes) > 0
            remaining = ListReplay() if loss.is_whole else self._list
            tail = remaining.tail_count([*loss.elements], min(loss.seqs.values()), is_pushed_left=is_left)
            undo.reordered.add(self._db, [self._key] * remaining.surrounds(loss.elements))
        self._clear()
        self._count_deleted()
        undo.recovered.add(self._db, [self._key] * loss.was_recovered)
        undo.superseded += [(self._db, self._key)] * bool(loss.superseded)
        if loss.elements:
            if loss.type in (LIST, ZSET) and undo.point.last_seq > undo.point.seq + 1:
                undo.queue_seqs[self._db, self._key] = {loss.seqs[name] for name in loss.elements}
            effects = effects_from(loss.type, self._key, loss.elements)
            yield StoredKey(self._db, self._key, loss.expires_ms, effects, not loss.is_whole, tail)

    def _count_deleted(self) -> None:
        end_ms = self._undo.point.source.end_ms
        if kept_out := [each for each in self._deleted if each.elements and not 0 < each.expires_ms <= end_ms]:
            self._undo.deleted.append((self._db, self._key))
            # Safety: A worker may have read the queue and then deleted it, so the old jobs have not run.
            if any(each.type in QUEUES for each in kept_out) and not resembles(self._key, "signals"):
                self._undo.deleted_queues.append((self._db, self._key))

    def _flush_until(self, seq: int | None) -> None:
        """Apply the first flush since the last event. The key is missing at any further one."""
        flushes, undone = self._undo.timeline.flushes[self._db], self._undo.point.undone
        at = bisect_right(flushes, self._seq)
        if at < len(flushes) and (seq is None or flushes[at] <= seq):
            if undone is None:  # What a recovery to this point has written is gone again.
                self._loss, self._unchanged = Loss(), self._first
                self._expires_ms = self._first.expires_ms if self._first else 0
                self._lose_all(self._undo.point.seq + 1)
            elif undone.has_flush(flushes[at]):
                self._lose_all(flushes[at])
            else:
                self._loss.drop_overwritten()
            self._clear()
        self._seq = seq or self._seq

    def _apply(self, event: Event) -> None:
        undo = self._undo
        if event.undoes_deletion and event.effects[-1][0] in ("DEL", "EVICT"):
            self._lose_all(event.seq)
            return
        # Safety: Workers may have consumed what an earlier recovery wrote, so the live key does not show it.
        if event.recovery is not None and event.digests != b"" and not undo.again:
            for loss in self._loss, *self._deleted:
                loss.cancel(event.digests, partial(undo.was_undone, event.recovery, loss.type))
        self._load()
        is_undone = event.undoes_elements and bool(self._list.items or undo.scratch.lookup(self._key) is not None)
        supersedes = not (is_undone or undo.ignores_clients) and event.recovery is None
        for effect in event.effects:
            verb = effect[0]
            if verb == "EMPTY" and (is_undone or self._list.items):
                effect = self._as_removal(effect)
                verb = effect[0]
            if verb in DELETIONS:
                if supersedes:
                    self._let_deletion_win(verb)
                self._clear()
            elif verb in LIST_VERBS:
                self._apply_to_list(event, effect, is_undone=is_undone, supersedes=supersedes)
            elif verb in ("EXPIREAT", "PERSIST"):
                self._expires_ms = effect[2] if verb == "EXPIREAT" else 0
            else:
                if verb == "SET":
                    self._clear()
                if supersedes:
                    _supersede(self._loss, effect)
                if event.seq <= undo.point.last_seq:
                    self._apply_to_scratch(event, effect, is_undone=is_undone)

    def _as_removal(self, emptying: Entry) -> Entry:
        """Return an effect that removes the same elements as an EMPTY."""
        if self._list.items:
            return "LPOP", self._key, len(self._list.items)
        value = self._undo.scratch.lookup(self._key)
        if value is None or (type := type_name(value)) not in _NAMED_REMOVALS:
            return emptying
        return _NAMED_REMOVALS[type], self._key, *elements_of([*effects_of(self._key, value)])

    def _let_deletion_win(self, verb: str) -> None:
        """Keep the lost value out, because a client has created the key again and it is gone once more.

        Safety: This would have deleted the old value too, as a logout does. A collection that was emptied,
        renamed or evicted has lost only its new elements, but in a string or a hash those had replaced the old ones."""
        if self._loss.elements and (verb == "DEL" or self._loss.type in (STRING, HASH)):
            self._deleted.append(self._loss)
            self._loss = Loss()

    def _apply_to_list(self, event: Event, effect: Entry, *, is_undone: bool, supersedes: bool) -> None:
        is_clients = event.recovery is None
        self._left_pushes += is_clients * ((effect[0] == "LPUSH") - (effect[0] == "RPUSH"))
        removed = self._list.apply(effect, event.seq * is_clients)
        if is_undone and (lost := [item for item in removed if self._undoes(event, item.value)]):
            self._lose_items(event.seq, lost, is_whole=False)
        for item in removed if supersedes else ():
            # Safety: Somebody has queued this job again, and it has run.
            if item.seq > self._loss.seqs.get(rank := self._ranks.get(item.value), item.seq):
                self._loss.supersede(LIST, [rank])
        if not self._list.items:
            self._expires_ms = 0

    def _apply_to_scratch(self, event: Event, effect: Entry, *, is_undone: bool) -> None:
        scratch = self._undo.scratch
        if is_undone and removed_count(effect):
            value = scratch.lookup(self._key)
            if lost := {
                name: each for name, each in removed_elements(value, effect).items() if self._undoes(event, name)
            }:
                self._loss.add(event.seq, type_name(value).encode(), self._expires_ms, lost, is_whole=False)
        scratch.apply([effect])
        if scratch.lookup(self._key) is None:
            self._expires_ms = 0

    def _undoes(self, event: Event, element: object) -> bool:
        return not event.undoes_only_ids or hash(element) in self._undo.affected.ids

    def _load(self) -> None:
        row, self._unchanged = self._unchanged, None
        for effect in row.effects if row else ():
            if effect[0] == "RPUSH":
                self._list.apply(effect, 0)
            else:
                self._undo.scratch.apply([effect])

    def _lose_all(self, seq: int) -> None:
        if self._unchanged and self._unchanged.type == LIST:
            self._load()
        row = self._unchanged
        if (value := self._undo.scratch.lookup(self._key)) is not None:
            row = StoredKey(self._db, self._key, 0, [*effects_of(self._key, value)])
        if row:
            self._loss.add(seq, row.type, self._expires_ms, elements_of(row.effects), is_whole=True)
        elif self._list.items:
            self._lose_items(seq, self._list.items, is_whole=True)
        self._clear()

    def _lose_items(self, seq: int, items: Iterable[Item], *, is_whole: bool) -> None:
        elements = {item.rank: item.value for item in items}
        self._loss.add(seq, LIST, self._expires_ms, elements, is_whole=is_whole)
        for rank, value in elements.items():
            self._ranks[value] = None if value in self._ranks else rank

    def _clear(self) -> None:
        scratch = self._undo.scratch
        self._unchanged, self._expires_ms = None, 0
        self._list.items.clear()
        if scratch.lookup(self._key) is not None:
            scratch.apply([("DEL", self._key)])
            while scratch.merge_some() or scratch.free_some():
                pass


def removed_elements(value: Any, effect: Entry) -> dict[Any, Any]:
    """Return the elements that an effect is about to remove, as in loss.py. A stream's groups come with its entries."""
    verb, _, *operands = effect
    if verb == "SREM":
        return {name: None for name in operands if value.get(name) is not None}
    if verb == "HDEL":
        times = {name: expires_ms_of(value, name) for name in operands if value.get(name) is not None}
        return {name: (value.get(name), b"%d" % ms if ms else None) for name, ms in times.items()}
    if verb in ("ZREM", "ZREMRANGE"):
        names = operands if verb == "ZREM" else value.names_between(operands[0], sum(operands))
        return {name: logged_score(score) for name in names if (score := value.get(name)) is not None}
    if verb == "XTRIM":
        entries = value.entries.page_between(b"", stream.END, operands[0])
    else:
        entries = [each for id in map(_packed_id, operands) for each in (id, value.entries.get(id))]
    groups = value.groups.page_between(b"", stream.END, value.groups.count)
    header = stream.format_id(value.last_id()), value.added(), stream.format_id(value.deleted_id())
    return {STREAM_HEADER: header} | elements_of([("XLOAD", b"", ENTRIES, *entries), ("XLOAD", b"", GROUPS, *groups)])


def _supersede(loss: Loss, effect: Entry) -> None:
    """Let a client's effect win over the lost elements that it names.

    Safety: What a client has removed stays removed. A member that was added again is live, or was removed."""
    verb = effect[0]
    if verb in ("SET", "HSET"):
        loss.overwrite(*((STRING, [None]) if verb == "SET" else (HASH, added_by(effect))))
    elif verb in ("HDEL", "SREM"):
        loss.supersede(HASH if verb == "HDEL" else SET, removed_names(effect))
    elif verb == "ZADD":
        loss.supersede(ZSET, added_by(effect))
    elif verb == "XDEL":
        loss.supersede(STREAM, [(ENTRIES, _packed_id(id)) for id in removed_names(effect)])
    elif verb == "XDELGROUP" and loss.type == STREAM:
        loss.supersede(STREAM, [name for name in loss.elements if group_of(*name) == effect[2]])


def _packed_id(id: bytes) -> bytes:
    return stream.pack_id(*id_order(id))
