"""The input of a backup or restore."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain, takewhile
from pathlib import Path

from kvnode.log.checkpoint import PREAMBLE, StoredState
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record


@dataclass(frozen=True, slots=True)
class Source:
    """An initial state and the contiguous records after it, read from a backup or a data directory.

    `begin` and `begin_ms` are the log position and cluster time of the state. `end` and `end_ms` are those of the last
    record. `size` is the total size in bytes.

    `state` is None if the initial state is empty, and `records` yields the records. Both read the files again on every
    use and may raise BadRecord or OSError, because a running node may have changed its files.
    """

    path: Path
    cluster_id: str
    begin: RecordEnd
    begin_ms: int
    end: RecordEnd
    end_ms: int
    size: int
    has_log: bool
    state: StoredState | None
    records: Callable[[], Iterator[Record]]


def identity_of(source: Source) -> str:
    """Return the cluster identity in a source, or "" if it has none. Raises BadRecord or OSError."""
    state = chain.from_iterable(source.state.blocks() if source.state else ())
    preamble = takewhile(lambda entry: entry[0] in PREAMBLE, state)
    entries = chain(preamble, chain.from_iterable(record.entries for record in source.records()))
    return next((str(entry[1], "ascii", "replace") for entry in entries if entry[0] == "IDENTITY"), "")
