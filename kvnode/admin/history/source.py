"""The input of a backup or restore."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, dropwhile, takewhile
from pathlib import Path

from kvnode.admin.logged_members import last_membership
from kvnode.log.checkpoint import PREAMBLE, StoredState
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record
from kvnode.membership import Membership
from kvnode.store.effects import Entry
from kvnode.store.setting_names import USER


@dataclass(frozen=True, slots=True)
class LogSource:
    """An initial state and the contiguous records after it, read from a backup, a data directory or an archive.

    `begin` and `begin_ms` are the log position and cluster time of the state. `end` and `end_ms` are those of the last
    record. `size` is the total size in bytes. For an archive, `path` is its location as a string.

    `state` is None if the initial state is empty, and `records` yields the records. Both read the files again on every
    use and may raise BadRecord or OSError, because a running node may have changed its files.
    """

    path: Path | str
    cluster_id: str
    begin: RecordEnd
    begin_ms: int
    end: RecordEnd
    end_ms: int
    size: int
    has_log: bool
    state: StoredState | None
    records: Callable[[], Iterator[Record]]

    def records_after(self, seq: int) -> Iterator[Record]:
        """Yield the records that end after `seq`. The first one may have earlier entries too."""
        records = self.records.seek(seq) if isinstance(self.records, IndexedRecords) else self.records()
        return dropwhile(lambda record: record.last_seq <= seq, records)


@dataclass(frozen=True, slots=True)
class IndexedRecords:
    """A value for `LogSource.records` whose `seek(seq)` skips most or all of the records that end by `seq`."""

    seek: Callable[[int], Iterator[Record]]

    def __call__(self) -> Iterator[Record]:
        return self.seek(0)


def end_of(record: Record) -> RecordEnd:
    return RecordEnd(record.last_seq, record.term, record.checksum)


def identity_of(source: LogSource) -> str:
    """Return the cluster identity in a source, or "" if it has none. Raises BadRecord or OSError."""
    return first_identity(_without_stored_keys(source.state, source.records()))


def membership_after(state: StoredState | None, records: Iterable[Record]) -> Membership | None:
    """Return the last logged membership, whether or not it is committed. Raises BadRecord or OSError."""
    return last_membership(_without_stored_keys(state, records))


def users_of(source: LogSource) -> dict[bytes, bytes]:
    """Return the SETTING values of the cluster users at the end of a source. Raises BadRecord or OSError."""
    entries = _without_stored_keys(source.state, source.records())
    effects = (effect for entry in entries for effect in (entry[1] if entry[0] == "TX" else (entry,)))
    return {name: rules for name, rules in settings_in(effects).items() if name.startswith(USER)}


def settings_in(entries: Iterable[Entry]) -> dict[bytes, bytes]:
    last = {entry[1]: entry[2] for entry in entries if entry[0] == "SETTING"}
    return {name: value for name, value in last.items() if value}


def _without_stored_keys(state: StoredState | None, records: Iterable[Record]) -> Iterator[Entry]:
    stored = chain.from_iterable(state.blocks() if state else ())
    preamble = takewhile(lambda entry: entry[0] in PREAMBLE, stored)
    return chain(preamble, chain.from_iterable(record.entries for record in records))


def split_preamble(entries: Iterator[Entry]) -> tuple[list[Entry], Iterator[Entry]]:
    """Split the entries of a state into those that precede the first key, and the rest."""
    preamble: list[Entry] = []
    for entry in entries:
        if entry[0] not in PREAMBLE:
            return preamble, chain([entry], entries)
        preamble.append(entry)
    return preamble, entries


def first_identity(entries: Iterable[Entry]) -> str:
    return next((str(entry[1], "ascii", "replace") for entry in entries if entry[0] == "IDENTITY"), "")
