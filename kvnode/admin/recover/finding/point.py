"""Finds the requested point in a source. These functions raise Refusal, LogError, BadRecord or OSError."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from functools import cache, cached_property

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.history.data_dir import NoStateError
from kvnode.admin.history.places import Place
from kvnode.admin.history.source import LogSource
from kvnode.admin.recover.finding.deletions import flush_seqs
from kvnode.admin.recover.finding.selection import DELETIONS_ONLY, EVICTED, Scope, Undone
from kvnode.admin.reporter import Reporter
from kvnode.log.record import SEQ_MAX


@dataclass(frozen=True, slots=True)
class Wanted:
    """A point as the operator gave it. At most one field is set, and none means the end of the source."""

    seq: int | None = None
    time_ms: int | None = None
    age_ms: int | None = None
    undone: Undone | None = None
    is_last_flush: bool = False


@dataclass(frozen=True)
class Point:
    """The keys as they were at `seq`, or only what the entries `undone` have removed. Those start right after `seq`."""

    source: LogSource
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
    """The reverse of `Point.option`. Other text stands for no point."""
    flag, _, text = option.removesuffix(DELETIONS_ONLY).removesuffix(EVICTED).partition(" ")
    undone = Undone.parse(text, deletions_only=option.endswith(DELETIONS_ONLY), evicted=option.endswith(EVICTED))
    return Wanted(seq=undone.first_seq) if undone and flag == "--until-seq" else Wanted(undone=undone)


@cache
def undone_by(option: str) -> Undone:
    """A recovery to a seq undoes every removal after it."""
    wanted = wanted_by(option)
    return wanted.undone or Undone((range((wanted.seq or 0) + 1, SEQ_MAX),))


def find_point(place: Place, wanted: Wanted, scope: Scope, reporter: Reporter) -> Point:
    """`wanted` must have no age. Raises NoStateError if the point may precede the source."""
    undone, scan = wanted.undone, None
    if wanted.is_last_flush:
        source = place.read_recent()
        if not (latest := deque(flush_seqs(source, scope), 2)):
            raise NoStateError(f"{place} has no flush from {extent(source)}.")
        seq = latest.pop()
        if latest:
            reporter.warn(f"this undoes only the flush at seq {seq}; for the one before it, use --undo {latest[0]}")
        undone = Undone((range(seq, seq + 1),))
    else:
        if undone:
            found = place.read_range(undone.first_seq - 1, undone.last_seq)
        else:
            found = place.read(wanted.seq or SEQ_MAX, wanted.time_ms)
        source, seq, scan = found.source, found.until_seq, found.scan
    point = Point(source, undone.first_seq - 1 if undone else source.end.seq if seq == SEQ_MAX else seq, undone)
    if point.seq < source.begin.seq:
        raise NoStateError(f"{point.option} is too early for {place}, which covers {extent(source)}.")
    if point.last_seq > source.end.seq:
        gap = f" and then has a gap: {scan.why}. Use another member's log" if scan and scan.why else ""
        raise Refusal(f"{point.option} is too late for {place}, which covers {extent(source)}{gap}")
    if scan and not undone:
        if scan.why and point.seq == source.end.seq:
            reporter.warn(f"{place} ends at seq {point.seq} because it has a gap: {scan.why}")
        if point.seq > scan.commit_seq:
            reporter.warn(f"{place} does not show whether its writes after seq {scan.commit_seq} were acknowledged")
    return point


def extent(source: LogSource) -> str:
    start = f"seq {source.begin.seq} ({moment(source.begin_ms)})" if source.begin.seq else "the cluster's start"
    return f"{start} to seq {source.end.seq} ({moment(source.end_ms)})"
