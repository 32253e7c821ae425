"""Finds the requested point in a source. These functions raise Refusal, LogError, BadRecord or OSError."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from kvnode.admin.archive.catalog import Hole
from kvnode.admin.archive.reader import ArchiveReader
from kvnode.admin.backup.data_dir import Copy, NoStateError, read_copy
from kvnode.admin.backup.source import Source
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.recover.deletions import Scope, flush_seqs
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.source_conflicts import source_of
from kvnode.admin.restore.sources import Place, read_source
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, Record

RECENT_MS = 24 * 3600 * 1000
"""How much of an archive is searched for deletions, at least."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """A point as the operator gave it. At most one field is set, and none means the end of the source."""

    seq: int | None = None
    time_ms: int | None = None
    age_ms: int | None = None
    undone: range = range(0)
    is_last_flush: bool = False


@dataclass(frozen=True, slots=True)
class Point:
    """The keys as they were at `seq`, or only those that the entries `undone` have deleted."""

    source: Source
    seq: int
    undone: range

    @property
    def option(self) -> str:
        return undo_option(self.undone.start, self.seq) if self.undone else f"--until-seq {self.seq}"


def undo_option(first_seq: int, last_seq: int) -> str:
    return f"--undo {first_seq}" if first_seq == last_seq else f"--undo {first_seq}-{last_seq}"


def find_point(place: Place, wanted: Wanted, scope: Scope, reporter: Reporter) -> Point:
    """`wanted` must have no age. Raises NoStateError if the point may precede the source."""
    undone = wanted.undone
    found: Source | Copy
    if wanted.is_last_flush:
        found = read_recent(place, reporter)
        if not (latest := deque(flush_seqs(source_of(found), scope), 2)):
            raise NoStateError(f"{place} has no flush from {extent(source_of(found))}.")
        seq = latest.pop()
        if latest:
            reporter.warn(f"this undoes only the flush at seq {seq}; for the one before it, use --undo {latest[0]}")
        undone = range(seq, seq + 1)
    elif not undone:
        found, seq = read_source(place, wanted.seq or SEQ_MAX, wanted.time_ms, reporter)
    elif isinstance(place, ArchiveReader):
        found, seq = _archived(place, undone.start - 1, undone[-1]), undone[-1]
    else:
        found, seq = read_source(place, undone.start - 1, None, reporter)[0], undone[-1]
    source = source_of(found)
    point = Point(source, source.end.seq if seq == SEQ_MAX else seq, undone)
    if (undone.start - 1 if undone else point.seq) < source.begin.seq:
        raise NoStateError(f"{point.option} is too early for {place}, which covers {extent(source)}.")
    if point.seq > source.end.seq:
        raise Refusal(f"{point.option} is too late for {place}, which covers {extent(source)}")
    if isinstance(found, Copy) and not undone:
        if found.why and point.seq == source.end.seq:
            reporter.warn(f"{place} ends at seq {point.seq} because it has a gap: {found.why}")
        if point.seq > found.commit_seq:
            reporter.warn(f"{place} does not show whether its writes after seq {found.commit_seq} were acknowledged")
    return point


def extent(source: Source) -> str:
    start = f"seq {source.begin.seq} ({moment(source.begin_ms)})" if source.begin.seq else "the cluster's start"
    return f"{start} to seq {source.end.seq} ({moment(source.end_ms)})"


def read_recent(place: Place, reporter: Reporter) -> Source:
    """Return the whole log of a backup or directory, or the last day of an archive."""
    if isinstance(place, Path) and place.is_dir():
        require_data_directory(place)
        with reporter.progress(f"reading {place}") as progress:
            return read_copy(REAL, place, progress=progress.of, from_oldest=True).source
    if isinstance(place, Path) or not (spans := place.catalog.spans()):
        return source_of(read_source(place, SEQ_MAX, None, reporter)[0])
    span = spans[-1]
    old_enough = [base.seq for base in place.catalog.bases if base.time_ms <= span.last_ms - RECENT_MS]
    first_seq = max([span.first_seq, *old_enough])
    for hole in place.catalog.holes():
        if hole.last_seq >= first_seq:
            reporter.warn(f"{place}: {hole}")
    return _archived(place, first_seq, span.last_seq)


def _archived(archive: ArchiveReader, first_seq: int, last_seq: int) -> Source:
    """Return a source with the states from `first_seq` to `last_seq`. Its later records are streamed."""
    start = archive.source(first_seq)
    last_seq = min(last_seq, archive.catalog.last_seq)

    def records() -> Iterator[Record]:
        yield from start.records()
        for item in archive.items(start.end.seq + 1, last_seq):
            if isinstance(item, Hole):  # Safety: The keys would lack the writes in the hole.
                raise archive.refusal(f"seq {last_seq}", str(item))
            yield item.record

    runs = [run for run in archive.catalog.runs_after(start.end.seq) if run.first_seq <= last_seq]
    size, end_ms = start.size + sum(run.size for run in runs), runs[-1].latest_ms if runs else start.end_ms
    return replace(start, end=RecordEnd(last_seq), end_ms=end_ms, size=size, records=records)
