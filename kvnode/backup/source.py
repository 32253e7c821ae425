"""A state, and the records that follow it without a gap."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record


@dataclass(frozen=True, slots=True)
class Source:
    """`begin`, `begin_ms`: where the state stands, and its log time; `end`, `end_ms`: the same of the last record.
    `size`: of all, in bytes.

    `blocks` gives the shortest log of the state in pieces, `records` what follows. Both read anew with each call, and
    raise BadRecord and OSError: a running node may have changed its files since.
    """

    path: Path
    cluster_id: str
    begin: RecordEnd
    begin_ms: int
    end: RecordEnd
    end_ms: int
    size: int
    has_log: bool
    blocks: Callable[[], Iterator[Sequence[Any]]]
    records: Callable[[], Iterator[Record]]


def latest(sources: Iterable[Source]) -> Source:
    """Safety: The one whose log ends with the highest (term, seq), as in an election: of a majority of the members it
    has all that was committed."""
    return max(sources, key=lambda source: (source.end.term, source.end.seq))


def contradicts(best: Source, other: Source, commit_seq: int) -> bool:
    """Return whether `best`, which `latest` chose, lacks entries that `other` has committed up to `commit_seq`.

    That cannot happen within one history. Sources whose ranges do not overlap may differ without being detected."""
    if commit_seq > best.end.seq:
        return True
    if commit_seq < max(1, best.begin.seq, other.begin.seq):
        return False
    return _checksum_at(best, commit_seq) != _checksum_at(other, commit_seq)


def _checksum_at(source: Source, seq: int) -> int:
    if seq == source.begin.seq:
        return source.begin.checksum
    return next((record.checksum for record in source.records() if record.last_seq >= seq), source.end.checksum)
