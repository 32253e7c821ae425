"""A state, and the records that follow it without a gap."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvnode.log.mark import Mark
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
    begin: Mark
    begin_ms: int
    end: Mark
    end_ms: int
    size: int
    has_log: bool
    blocks: Callable[[], Iterator[Sequence[Any]]]
    records: Callable[[], Iterator[Record]]


def latest(sources: Iterable[Source]) -> Source:
    """**S** The one whose log ends with the highest (term, seq), as in an election: of a majority of the members it has
    all that was committed."""
    return max(sources, key=lambda source: (source.end.term, source.end.seq))
