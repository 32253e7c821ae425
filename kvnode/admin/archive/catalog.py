"""The names of an archive's objects, and what a listing of them shows to be restorable. This module does no I/O.

Safety: A name determines the object's content. Archivers therefore need no lock and no index. At worst, two of them
store the same records in runs that overlap.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice

from kvnode.admin.errors import Refusal
from kvnode.admin.formatting import moment

LOG, CHECKPOINTS = "log", "checkpoints"
OBJECT_BYTES = 8 * 1024 * 1024
"""The size of a checkpoint's parts, and the size at which a run ends."""
ANY_VERSION = re.compile(r"(?:.*/)?[0-9]{20}-[^/]*\.v([0-9]+)\.(?:log|gap|checkpoint)")
_NUMBER = "(0|[1-9][0-9]*)"
_RUN = re.compile(rf"{LOG}/([0-9]{{20}})-{_NUMBER}-{_NUMBER}-{_NUMBER}-([0-9a-f]{{8}})\.v1\.log")
_SKIP_MARKER = re.compile(rf"{LOG}/([0-9]{{20}})-{_NUMBER}\.v1\.gap")
_PART = re.compile(rf"{CHECKPOINTS}/([0-9]{{20}})-{_NUMBER}-([0-9a-f]{{32}})-{_NUMBER}of{_NUMBER}\.v1\.checkpoint")


@dataclass(frozen=True, slots=True)
class Run:
    """An object with consecutive records. `checksum` is that of the last one."""

    first_seq: int
    last_seq: int
    earliest_ms: int
    latest_ms: int
    checksum: int
    size: int = field(compare=False)

    @property
    def name(self) -> str:
        seqs, times = f"{self.first_seq:020}-{self.last_seq}", f"{self.earliest_ms}-{self.latest_ms}"
        return f"{LOG}/{seqs}-{times}-{self.checksum:08x}.v1.log"


@dataclass(frozen=True, slots=True)
class SkipMarker:
    """An empty object, which records that the archiver skipped these entries, and continued from a checkpoint."""

    first_seq: int
    last_seq: int

    @property
    def name(self) -> str:
        return f"{LOG}/{self.first_seq:020}-{self.last_seq}.v1.gap"


@dataclass(frozen=True, slots=True, order=True)
class Base:
    """An archived checkpoint, which is stored in `parts` objects. The one at seq 0 is the empty state."""

    seq: int
    time_ms: int
    digest: str
    parts: int

    def names(self) -> Iterator[str]:
        for part in range(1, self.parts + 1):
            yield f"{CHECKPOINTS}/{self.seq:020}-{self.time_ms}-{self.digest}-{part}of{self.parts}.v1.checkpoint"


@dataclass(frozen=True, slots=True)
class Span:
    """A range of seqs that can all be restored."""

    first_seq: int
    first_ms: int
    last_seq: int
    last_ms: int

    def __str__(self) -> str:
        return f"{moment(self.first_ms)} to {moment(self.last_ms)} (seq {self.first_seq} to {self.last_seq})"


@dataclass(frozen=True, slots=True)
class MissingRange:
    """Entries that the archive lacks. Unless `was_skipped` is set, an object is missing or corrupt."""

    first_seq: int
    last_seq: int
    was_skipped: bool

    def __str__(self) -> str:
        seqs = f"seq {self.first_seq} to {self.last_seq}"
        if self.was_skipped:
            return f"the cluster compacted {seqs} before they were archived"
        return f"the objects with {seqs} are missing or corrupt"


class Catalog:
    """The objects in one cluster's folder, without unknown files. `corrupt` has the reason for each unusable object.

    - `runs` has all runs, and `parts` the names that each checkpoint has so far.
    - `log` has the usable runs that no other one contains. Both their first and their last seqs ascend.
    - `bases` has the usable checkpoints, oldest first.
    - `first_seq` is where the log starts, and `last_seq` is the highest archived seq, even if it cannot be restored.
    """

    def __init__(self, sizes: Mapping[str, int], corrupt: Mapping[str, str]) -> None:
        self.sizes = sizes
        self.runs: list[Run] = []
        self.skip_markers: list[SkipMarker] = []
        self.parts: dict[Base, list[str]] = {}
        for name, size in sizes.items():
            self._add(name, size)
        self.runs.sort(key=lambda run: (run.first_seq, -run.last_seq, run.checksum))
        self.log: list[Run] = []
        for run in self.runs:
            if run.name not in corrupt and (not self.log or run.last_seq > self.log[-1].last_seq):
                self.log.append(run)
        complete = sorted(base for base, names in self.parts.items() if len(names) == base.parts)
        self.bases = [base for base in complete if not any(name in corrupt for name in base.names())]
        self.first_seq = min([run.first_seq for run in self.runs] + [base.seq + 1 for base in complete], default=1)
        self.last_seq = max([0, *(run.last_seq for run in self.runs), *(base.seq for base in complete)])

    def _add(self, name: str, size: int) -> None:
        if found := _RUN.fullmatch(name):
            first_seq, last_seq, earliest_ms, latest_ms = map(int, found.groups()[:4])
            self.runs.append(Run(first_seq, last_seq, earliest_ms, latest_ms, int(found[5], 16), size))
        elif found := _SKIP_MARKER.fullmatch(name):
            self.skip_markers.append(SkipMarker(int(found[1]), int(found[2])))
        elif (found := _PART.fullmatch(name)) and 0 < int(found[4]) <= int(found[5]):
            self.parts.setdefault(Base(int(found[1]), int(found[2]), found[3], int(found[5])), []).append(name)
        elif (found := ANY_VERSION.fullmatch(name)) and found[1] != "1":
            raise Refusal(f"{name} has archive format {found[1]}, but this release reads only format 1; upgrade kvnode")

    def size_of(self, base: Base) -> int:
        return sum(self.sizes[name] for name in self.parts[base])

    def runs_after(self, seq: int) -> list[Run]:
        """Return the runs that continue the log after `seq`, up to the first missing range."""
        found = []
        for run in islice(self.log, bisect_right(self.log, seq, key=lambda run: run.last_seq), None):
            if run.first_seq > seq + 1:
                break
            found.append(run)
            seq = run.last_seq
        return found

    def end_of_log_after(self, seq: int) -> int:
        return runs[-1].last_seq if (runs := self.runs_after(seq)) else seq

    def base_for(self, seq: int) -> Base | None:
        """Return the checkpoint from which `seq` is restored, or None if it cannot be restored."""
        base = max((base for base in self.bases if base.seq <= seq), default=None)
        return base if base and self.end_of_log_after(base.seq) >= seq else None

    def spans(self) -> list[Span]:
        spans: list[Span] = []
        for base in self.bases:
            if spans and base.seq <= spans[-1].last_seq:
                continue
            if runs := self.runs_after(base.seq):
                first = (base.seq, base.time_ms) if base.seq else (1, runs[0].earliest_ms)
                spans.append(Span(*first, runs[-1].last_seq, runs[-1].latest_ms))
            elif base.seq:
                spans.append(Span(base.seq, base.time_ms, base.seq, base.time_ms))
        return spans

    def missing_ranges(self) -> list[MissingRange]:
        """Return the missing ranges in the log after the oldest checkpoint."""
        ranges, seq = [], self.bases[0].seq if self.bases else self.last_seq
        for run in self.log:
            if run.first_seq > seq + 1:
                ranges.append(self.missing_range(seq + 1, run.first_seq - 1))
            seq = max(seq, run.last_seq)
        return [*ranges, self.missing_range(seq + 1, self.last_seq)] if seq < self.last_seq else ranges

    def missing_range(self, first_seq: int, last_seq: int) -> MissingRange:
        explained_seq = first_seq - 1
        for marker in sorted(self.skip_markers, key=lambda marker: marker.first_seq):
            if marker.first_seq <= explained_seq + 1:
                explained_seq = max(explained_seq, marker.last_seq)
        return MissingRange(first_seq, last_seq, was_skipped=explained_seq >= last_seq)
