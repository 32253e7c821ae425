"""Finds the requested point in a source. These functions raise Refusal, LogError, BadRecord or OSError."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache, cached_property

from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.history import History
from kvnode.admin.history.places import Place
from kvnode.admin.history.point import Point
from kvnode.admin.recover.finding.flushes import flush_seqs
from kvnode.admin.recover.finding.selection import DELETIONS_ONLY, EVICTED, Scope, Undone
from kvnode.admin.reporter import Reporter
from kvnode.log.record import SEQ_MAX, Record

Later = Callable[[], Iterable[Record]]
"""Returns the records after a point, each time that it is called."""


@dataclass(frozen=True, slots=True)
class Wanted(Point):
    """A point as the operator gave it, or the entries to undo. At most one field is set."""

    undone: Undone | None = None
    is_last_flush: bool = False


@dataclass(frozen=True)
class RecoveryPoint:
    """The keys as they were at `seq`, or only what the entries `undone` have removed. Those start right after `seq`."""

    source: History
    seq: int
    undone: Undone | None

    @cached_property
    def last_seq(self) -> int:
        return self.undone.last_seq if self.undone else self.seq

    @property
    def option(self) -> str:
        return self.undone.option if self.undone else f"--until-seq {self.seq}"

    def time_ms(self) -> int:
        if self.last_seq == self.source.begin.seq:
            return self.source.begin_ms
        return next(self.source.records_after(self.last_seq - 1)).time_ms


def wanted_by(option: str) -> Wanted:
    """The reverse of `RecoveryPoint.option`. Other text stands for no point."""
    flag, _, text = option.removesuffix(DELETIONS_ONLY).removesuffix(EVICTED).partition(" ")
    undone = Undone.parse(text, deletions_only=option.endswith(DELETIONS_ONLY), evicted=option.endswith(EVICTED))
    return Wanted(seq=undone.first_seq) if undone and flag == "--until-seq" else Wanted(undone=undone)


@cache
def undone_by(option: str) -> Undone:
    """Return the entries that an option undoes. A recovery to a seq undoes every removal after it."""
    wanted = wanted_by(option)
    return wanted.undone or Undone((range((wanted.seq or 0) + 1, SEQ_MAX),))


def find_point(place: Place, wanted: Wanted, scope: Scope, reporter: Reporter) -> RecoveryPoint:
    """Read what `wanted` needs, which must have no age. Raises NoStateError if the point may precede the source."""
    if wanted.is_last_flush:
        source = place.read_recent()
        if not (latest := deque(flush_seqs(source, scope), 2)):
            raise NoStateError(f"{place} has no flush from {source.extent}.")
        seq = latest.pop()
        if latest:
            reporter.warn(f"this undoes only the flush at seq {seq}; for the one before it, use --undo {latest[0]}")
        undone = Undone((range(seq, seq + 1),))
    elif wanted.undone:
        undone = wanted.undone
        source = place.read_range(undone.first_seq - 1, undone.last_seq)
    else:
        source = place.read_exactly(wanted)
        return RecoveryPoint(source, source.until_seq, None)
    place.require(source, undone.first_seq - 1, undone.last_seq, undone.option)
    return RecoveryPoint(source, undone.first_seq - 1, undone)
