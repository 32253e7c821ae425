"""Finds the deleted keys whose ids have left their queues, and do not return with them.

A worker that takes an id while its key is missing drops the id. Recovering the key does not bring that back.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, takewhile
from pathlib import Path

from kvclient.job_libraries import resembles
from kvclient.migration.pieces import HASH, LIST, STRING, ZSET
from kvnode.admin.history.narrow import Keys
from kvnode.admin.recover.finding.point import Later, RecoveryPoint, undone_by
from kvnode.admin.recover.finding.removals import QUEUE_TYPES, REMOVING
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.list_replay import LIST_VERBS, ListReplay
from kvnode.admin.recover.lost.named_keys import elements_in, endings_of
from kvnode.admin.recover.lost.scanning import entries_after, mistake_times, until_gap
from kvnode.admin.recover.lost.undo import removed_elements
from kvnode.admin.recover.markers import is_marker
from kvnode.admin.recover.values import Rows, StoredKey, keys_in
from kvnode.log.checkpoint import key_entries
from kvnode.log.record import Record
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.verbs import added_by, deletes_key, flushed_by, key_of, keys_of, removed_count, value_type

LOOK_BACK = 10_000
"""The entries before the point in which the purge of a queue is looked for."""


def in_no_queue(
    point: RecoveryPoint,
    is_elsewhere: Callable[[Name], bool],
    lost: Rows,
    later: Later,
    place: Path,
    after_seq: int = 0,
) -> dict[Name, Name]:
    """Return those among the `lost` keys, each with the first queue that its id has left after `after_seq`.

    `is_elsewhere` tells the queues whose undone removals a branch or another run takes care of. Temporary files are
    named after `place`."""
    ids = {hash((row.db, id)) for row in lost(STRING, HASH) for id in _ids_of(row)}
    names = _shortened(point, later, after_seq, ids) if ids else {}
    if not names or not (left := _departures(point, is_elsewhere, later, names, ids, place)):
        return {}
    undone = undone_by(point.option)
    for row in lost(LIST, ZSET):
        for name in left.keys() & {(row.db, id) for id in elements_in(row)}:
            # One queue is enough for an id that the mistake has removed from several.
            taken = {queue: seq for queue, seq in left[name].items() if seq > point.seq and seq not in undone}
            left[name] = {queue: seq for queue, seq in taken.items() if queue != row.name}
    seqs = {
        row[:2]: found
        for row in lost(STRING, HASH)
        if (found := _by_seq((left.get((row.db, id), {}) for id in _ids_of(row)), after_seq))
    }
    if seqs:
        _forget_handled(point, later, seqs)
    return {name: (name[0], found[min(found)]) for name, found in sorted(seqs.items()) if found}


def _by_seq(departures: Iterable[dict[bytes, int]], after_seq: int) -> dict[int, bytes]:
    return {seq: queue for each in departures for queue, seq in each.items() if seq > after_seq}


def _ids_of(row: StoredKey) -> list[bytes]:
    """Return the ids whose data a string or a hash may hold."""
    return [*endings_of(row.name), *elements_in(row)]


def _shortened(point: RecoveryPoint, later: Later, after_seq: int, ids: set[int]) -> dict[Name, int]:
    """Return the queues that may have lost ids, each with the first seq at which it did.

    Before the point, only a purge counts, because a job that a worker took then still had its data."""
    times, found = mistake_times(point), dict[Name, int]()
    start = after_seq or max(point.source.begin.seq, point.seq - LOOK_BACK)
    records = (record for record in _records_after(point, start, later) if REMOVING.search(record.raw))
    for seq, time_ms, effects in entries_after(start, records):
        for db, effect in effects:
            # The name of a lost string or hash is among the ids.
            is_purge = effect[0] in ("DEL", "EMPTY") and hash((db, key_of(effect))) not in ids
            is_taken = value_type(effect) in QUEUE_TYPES and removed_count(effect)
            counts = (is_purge or is_taken) if seq > point.seq else is_purge and time_ms in times
            if counts and not resembles(key_of(effect), "signals"):
                found.setdefault((db, key_of(effect)), seq)
    return found


def _records_after(point: RecoveryPoint, seq: int, later: Later) -> Iterator[Record]:
    """Yield the records after a seq, up to any gap, across which removals by position cannot be replayed."""
    earlier = point.source.records_after(seq) if seq < point.seq else iter(())
    return until_gap(point.seq, chain(takewhile(lambda record: record.last_seq <= point.seq, earlier), later()))


def _departures(
    point: RecoveryPoint,
    is_elsewhere: Callable[[Name], bool],
    later: Later,
    shortened: dict[Name, int],
    ids: set[int],
    place: Path,
) -> dict[Name, dict[bytes, int]]:
    """Return the queues that each of `ids` has left for good, each with the seq of that removal."""
    queues, undone, names = _Queues(), undone_by(point.option), set(shortened)
    start = min(point.seq, min(shortened.values()) - 1)
    for row in keys_in(key_entries(point.source.state_at(start, Keys(names=names), place=place).entries())):
        for effect in row.effects if row[:2] in names else ():
            queues.apply(row.db, effect)
    left: defaultdict[Name, dict[bytes, int]] = defaultdict(dict)
    others: set[tuple[int, bytes, bytes]] = set()  # An equal id that is pushed after the mistake is another job's.
    for seq, _, effects in entries_after(start, _records_after(point, start, later)):
        for db, effect in effects:
            if effect[0] == "RENAME" or flushed_by(db, effect):  # What these keys hold from now on is not known.
                flushed = flushed_by(db, effect)
                names = {each for each in names if each[0] not in flushed} - {(db, key) for key in keys_of(effect)}
            elif keys_of(effect) and (db, key := key_of(effect)) in names:
                is_capped = any(added_by(each) and key_of(each) == key for _, each in effects)
                counts = not is_capped and not (seq in undone and is_elsewhere((db, key)))
                counts &= seq > point.seq or deletes_key(effect)
                for id in queues.apply(db, effect):
                    if counts and hash((db, id)) in ids and (db, key, id) not in others:
                        left[db, id][key] = seq
            for id in added_by(effect) if value_type(effect) in QUEUE_TYPES else ():
                if hash((db, id)) in ids:
                    # A scheduler moves an id to its queue. A worker's own list, to which it moves one, is no queue.
                    own, key = left[db, id], key_of(effect)
                    origins = [each for each in own if each == key or queues.is_schedule((db, each))]
                    for each in origins:
                        del own[each]
                    if not origins and seq > point.last_seq:
                        others.add((db, key, id))
    return {name: seqs for name, seqs in left.items() if seqs}


def _forget_handled(point: RecoveryPoint, later: Later, seqs: dict[Name, dict[int, bytes]]) -> None:
    """Remove from `seqs` the removals of ids whose keys existed, as a client's write or a recovery shows."""
    undone, missing = undone_by(point.option), set()
    for seq, _, effects in entries_after(point.seq, later()):
        for db, effect in effects:
            if not (keys_of(effect) and seqs.get(name := (db, keys_of(effect)[-1]))):
                continue
            if (deletes_key(effect) or removed_count(effect)) and seq in undone:
                missing.add(name)
            elif name not in missing:
                seqs[name] = {each: queue for each, queue in seqs[name].items() if each > seq}
            elif any(map(is_marker, effects)):
                seqs[name] = {each: queue for each, queue in seqs[name].items() if each < seq}


class _Queues:
    """Replays lists and sorted sets."""

    def __init__(self) -> None:
        self._lists: defaultdict[Name, ListReplay] = defaultdict(ListReplay)
        self._sorted_sets: defaultdict[int, KeySpace] = defaultdict(KeySpace)
        self._scored: set[Name] = set()

    def is_schedule(self, name: Name) -> bool:
        return name in self._scored and not resembles(name[1], "queues")

    def apply(self, db: int, effect: Entry) -> Iterable[bytes]:
        """Return the elements that an effect removes, unless they live on under another name."""
        verb, key = effect[0], key_of(effect)
        if verb in LIST_VERBS:
            return [item.value for item in self._lists[db, key].apply(effect, 0)]
        sorted_sets = self._sorted_sets[db]
        value = sorted_sets.lookup(key)
        if deletes_key(effect):
            removed = [item.value for item in self._lists.pop((db, key), ListReplay()).items]
            if value is not None:
                removed += value.names_between(0, value.count)
                sorted_sets.apply([effect])
            return () if verb == "RENAMED" else removed
        if verb == "ZADD" or (value_type(effect) == "zset" and value is not None):
            members = [*removed_elements(value, effect)] if removed_count(effect) else []
            sorted_sets.apply([effect])
            self._scored.add((db, key))
            return members
        return ()
