"""The kinds of objects in an archive, and their names.

Safety: A name determines the object's content. Archivers therefore need no lock and no index. At worst, two of them
store the same records in runs that overlap.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from kvnode.admin.errors import Refusal

LOG, CHECKPOINTS, CONFLICTS, CLAIMS = "log", "checkpoints", "conflicts", "claims"
ANY_VERSION = re.compile(r"(?:.*/)?[0-9]{20}-[^/]*\.v([0-9]+)\.(?:log|gap|checkpoint)")
_SEQ, _NUMBER, _CHECKSUM = "(0[0-9]{19})", "(0|[1-9][0-9]{0,18})", "([0-9a-f]{8})"
_RUN = re.compile(rf"{LOG}/{_SEQ}-{_NUMBER}-{_NUMBER}-{_NUMBER}-{_CHECKSUM}\.v1\.log")
_SKIP_MARKER = re.compile(rf"{LOG}/{_SEQ}-{_NUMBER}\.v1\.gap")
_PART = re.compile(rf"{CHECKPOINTS}/{_SEQ}-{_NUMBER}-([0-9a-f]{{32}})-{_NUMBER}of{_NUMBER}\.v1\.checkpoint")
_CONFLICT = re.compile(rf"{CONFLICTS}/{_SEQ}-{_CHECKSUM}\.v1\.conflict")
_CLAIM = re.compile(rf"{CLAIMS}/{_SEQ}-{_CHECKSUM}\.v1\.claim")


class Point(NamedTuple):
    """The end of a record. Checksums are chained, so a point stands for the whole history up to it."""

    seq: int
    checksum: int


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

    @property
    def end(self) -> Point:
        return Point(self.last_seq, self.checksum)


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

    def name_of(self, part: int) -> str:
        return f"{CHECKPOINTS}/{self.seq:020}-{self.time_ms}-{self.digest}-{part}of{self.parts}.v1.checkpoint"

    def names(self) -> Iterator[str]:
        return map(self.name_of, range(1, self.parts + 1))


@dataclass(frozen=True, slots=True)
class Part:
    """One object of a checkpoint. `number` counts from 1."""

    base: Base
    number: int
    size: int


@dataclass(frozen=True, slots=True)
class Conflict:
    """An empty object, which records that a cluster's log contradicts the folder.

    `shared` is the last archived point that this cluster has confirmed. Its seq is 0 if none is known."""

    shared: Point

    @property
    def name(self) -> str:
        return f"{CONFLICTS}/{self.shared.seq:020}-{self.shared.checksum:08x}.v1.conflict"


class Claim(NamedTuple):
    """An empty object, which says that the cluster with this claim in its log has used the folder in that term."""

    term: int
    checksum: int

    @property
    def name(self) -> str:
        return f"{CLAIMS}/{self.term:020}-{self.checksum:08x}.v1.claim"

    @staticmethod
    def parse(name: str) -> Claim | None:
        return Claim(int(found[1]), int(found[2], 16)) if (found := _CLAIM.fullmatch(name)) else None


Listed = Run | SkipMarker | Part | Conflict


def parse_name(name: str, size: int) -> Listed | None:
    """Return None for an unknown file. Raises Refusal for an object of a later format."""
    if (found := _RUN.fullmatch(name)) and 0 < int(found[1]) <= int(found[2]):
        return Run(int(found[1]), int(found[2]), int(found[3]), int(found[4]), int(found[5], 16), size)
    if found := _SKIP_MARKER.fullmatch(name):
        return SkipMarker(int(found[1]), int(found[2]))
    if (found := _PART.fullmatch(name)) and 0 < int(found[4]) <= int(found[5]):
        return Part(Base(int(found[1]), int(found[2]), found[3], int(found[5])), int(found[4]), size)
    if found := _CONFLICT.fullmatch(name):
        return Conflict(Point(int(found[1]), int(found[2], 16)))
    if (found := ANY_VERSION.fullmatch(name)) and found[1] != "1":
        raise Refusal(f"{name} has archive format {found[1]}, but this release reads only format 1; upgrade kvnode")
    return None


def leading_seq(listed: Listed) -> int:
    """Return the seq with which an object's name starts, and by which a listing is therefore sorted."""
    if isinstance(listed, Part):
        return listed.base.seq
    return listed.shared.seq if isinstance(listed, Conflict) else listed.first_seq
