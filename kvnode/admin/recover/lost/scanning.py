"""Reads the entries around a mistake, for the checks that look at more keys than a recovery writes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import NamedTuple

from kvnode.admin.recover.finding.point import RecoveryPoint
from kvnode.admin.recover.finding.removals import Effects
from kvnode.log.record import Record
from kvnode.store.effects import unwrap
from kvnode.store.verbs import effects_in

SAME_MISTAKE_MS = 5000
"""A removal this close to the undone entries may be another part of the mistake, which the list shows separately."""


class Scanned(NamedTuple):
    seq: int
    time_ms: int
    effects: Effects


def entries_until(point: RecoveryPoint, last_seq: int) -> Iterator[Scanned]:
    """Yield the blocks of the source's first state, with seq and time 0, and then its entries up to `last_seq`."""
    source = point.source
    for block in source.state.blocks() if source.state else ():
        yield Scanned(0, 0, [*map(unwrap, block)])
    yield from takewhile(lambda each: each.seq <= last_seq, entries_after(source.begin.seq, source.records()))


def entries_after(seq: int, records: Iterable[Record]) -> Iterator[Scanned]:
    for record in records:
        for number, entry in enumerate(record.entries, record.first_seq):
            if number > seq:
                yield Scanned(number, record.time_ms, effects_in(entry))


def until_gap(seq: int, records: Iterable[Record]) -> Iterator[Record]:
    """Yield the records that continue from a seq. A source may end before the cluster's retained log begins."""
    for record in records:
        if record.first_seq > seq + 1:
            return
        seq = max(seq, record.last_seq)
        yield record


def mistake_times(point: RecoveryPoint, margin_ms: int = SAME_MISTAKE_MS) -> range:
    """Return the cluster times of the undone entries, with a margin on both sides."""
    first = next(point.source.records_after(point.seq), None) if point.undone else None
    last_ms = point.time_ms()
    first_ms = min(first.time_ms, last_ms) if first else last_ms
    return range(first_ms - margin_ms, last_ms + margin_ms)
