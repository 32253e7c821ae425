"""Finds the undone entries that remove something just as the application does at other times.

Safety: The log does not say which client removed something. If the application has made one of these entries amid the
mistake, undoing it repeats a finished job or takes back a logout.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator
from itertools import chain, takewhile

from kvnode.admin.recover.finding.point import Later, RecoveryPoint
from kvnode.admin.recover.finding.removals import BULK, REMOVING, Effects, removed_by
from kvnode.admin.recover.finding.selection import Name, Scope, stem_of
from kvnode.admin.recover.lost.scanning import entries_after, mistake_times
from kvnode.store.verbs import key_of, removed_count

ROUTINE_MS = 600_000
"""How long before and after the undone entries a similar one shows the application's routine."""
_RANGE_VERBS = "LPOP", "RPOP", "ZREMRANGE", "EMPTY"

_Habit = tuple[Name, str]
"""A queue, or the common start of some other keys, and a way to remove from it."""


def lookalikes(point: RecoveryPoint, scope: Scope, queues: dict[Name, set[int]], later: Later) -> dict[Name, list[int]]:
    """Return the seqs of such entries, by their queue or by one of their keys.

    `queues` has the entries whose elements return to each. An entry that is undone alone never counts."""
    undone = point.undone
    if undone is None or undone.first_seq == undone.last_seq:
        return {}
    seqs: defaultdict[_Habit, list[int]] = defaultdict(list)
    examples: dict[_Habit, Name] = {}
    for seq, _, effects in takewhile(lambda each: each.seq <= point.last_seq, entries_after(point.seq, later())):
        for habit, name in _habits(effects, queues):
            if seq in queues.get(name, undone) and scope.has(*name) and not undone.evicted:
                seqs[habit].append(seq)
                examples.setdefault(habit, name)
    if not seqs:
        return {}
    times = mistake_times(point, ROUTINE_MS)
    found: defaultdict[Name, list[int]] = defaultdict(list)
    earlier = takewhile(lambda record: record.last_seq <= point.seq, point.source.records())
    near = (each for each in chain(earlier, later()) if each.time_ms in times)
    for seq, _, effects in entries_after(0, (each for each in near if REMOVING.search(each.raw))):
        for habit, _ in () if seq in undone else _habits(effects, queues):
            if habit in seqs:
                found[examples[habit]] += seqs.pop(habit)
    return {name: sorted(each) for name, each in found.items()}


def _habits(effects: Effects, queues: Container[Name]) -> Iterator[tuple[_Habit, Name]]:
    """Yield how a small entry takes from a queue or only deletes one key, each with that key."""
    for db, effect in effects if len(effects) < BULK else ():
        if effect[0] != "DEL" and not 0 < removed_count(effect) < BULK:
            continue
        if (name := (db, key_of(effect))) in queues:
            if not removed_by(effects).is_handover:
                yield (name, "range" if effect[0] in _RANGE_VERBS else effect[0]), name
        elif effect[0] == "DEL" and len(effects) == 1:
            yield ((db, stem_of(name[1])), "DEL"), name
