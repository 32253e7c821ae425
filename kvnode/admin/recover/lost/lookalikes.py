"""Finds the undone entries that take from a queue just as the application does at other times.

Safety: The log does not say which client removed something. If a worker has made one of these entries amid the
mistake, undoing it repeats a finished job.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator
from itertools import chain, takewhile

from kvnode.admin.recover.finding.point import Later, RecoveryPoint
from kvnode.admin.recover.finding.removals import BULK, Effects, removed_by
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.scanning import entries_after
from kvnode.store.verbs import key_of, removed_count

ROUTINE_MS = 600_000
"""How long before and after the undone entries a similar one shows the application's routine."""
_RANGE_VERBS = "LPOP", "RPOP", "ZREMRANGE", "EMPTY"


def lookalikes(point: RecoveryPoint, queues: dict[Name, set[int]], later: Later) -> dict[Name, list[int]]:
    """Return such entries for each of the `queues`, among those whose elements return to it."""
    undone = point.undone
    if undone is None or not queues:
        return {}
    seqs: defaultdict[tuple[Name, str], list[int]] = defaultdict(list)
    for seq, _, effects in takewhile(lambda each: each.seq <= point.last_seq, entries_after(point.seq, later())):
        for step in _steps(effects, queues):
            if seq in queues[step[0]]:
                seqs[step].append(seq)
    if not seqs:
        return {}
    time_ms, keys = point.time_ms(), {name[1] for name, _ in seqs}
    found: defaultdict[Name, list[int]] = defaultdict(list)
    earlier = takewhile(lambda record: record.last_seq <= point.seq, point.source.records())
    near = (each for each in chain(earlier, later()) if abs(each.time_ms - time_ms) < ROUTINE_MS)
    relevant = (each for each in near if len(keys) > BULK or any(key in each.raw for key in keys))
    for seq, _, effects in entries_after(0, relevant):
        for step in () if seq in undone else _steps(effects, queues):
            found[step[0]] += seqs.pop(step, ())
    return {name: sorted(each) for name, each in found.items() if each}


def _steps(effects: Effects, queues: Container[Name]) -> Iterator[tuple[Name, str]]:
    """Yield the queues from which a small entry removes something, each with its way of doing so."""
    for db, effect in effects if len(effects) < BULK else ():
        is_removal = effect[0] == "DEL" or 0 < removed_count(effect) < BULK
        if is_removal and (name := (db, key_of(effect))) in queues and not removed_by(effects).is_handover:
            yield name, "range" if effect[0] in _RANGE_VERBS else effect[0]
