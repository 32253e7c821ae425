"""Reduces a source to a few keys, so that replaying it builds no other values.

An effect depends only on its own key, except that RENAME takes the value of another one. The result therefore also has
each key that was renamed to a wanted one, directly or in several steps. Only then is the log read a second time.

The reduced state and log are stored in two temporary files, both in the format of a checkpoint.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path

import msgpack

from kvnode.admin.history.source import IndexedRecords, LogSource, end_of
from kvnode.log.checkpoint import PREAMBLE, StoredState, place_of, write_state
from kvnode.log.files import REAL, file_size
from kvnode.log.record import SEQ_MAX, Record
from kvnode.packing import Packing
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry
from kvnode.store.glob import literals_of, matcher
from kvnode.store.keyspace import KEY_EFFECTS, MESSAGE_EFFECTS

Name = tuple[int, bytes]
"""The number of a database and a key in it."""

RENAMES_MAX = 100_000
"""The number of different renames that are traced in memory. A log with more may not be reduced."""
EMPTY: Entry = ("TX", ())
"""Takes the place of an entry that is left out, so that the others keep their seqs."""


def narrowed(
    source: LogSource,
    place: Path,
    *,
    pattern: bytes | None = None,
    names: Collection[Name] | None = None,
    until_seq: int = SEQ_MAX,
) -> LogSource:
    """Return a source with the same history up to `until_seq` for the keys among `names` that match `pattern`.

    It may have other keys too, whose values may be wrong, and may end with the record of `until_seq`. Its records keep
    their positions and times, and all effects without a key except messages. Their `raw` bytes can be searched for a
    verb or a key, but are not a frame.

    Temporary files are named `<place>.*.tmp`, and the caller must delete them. Raises BadRecord or OSError.
    """
    if pattern in (None, b"*") and names is None:
        return source
    selection = _Selection(b"*" if pattern is None else pattern, names)
    rows = _Rows(source, selection, until_seq)
    log = _store(source, Path(f"{place}.log.tmp"), rows)
    if selection.lacks_a_renamed_key:
        if len(selection.renames) > RENAMES_MAX:
            return source
        selection.add_renamed_keys()
        log = _store(source, log.path, rows)
    state = _store(source, Path(f"{place}.state.tmp"), selection.in_state(source.state) if source.state else ())
    return replace(
        source,
        end=rows.end,
        end_ms=rows.end_ms,
        size=file_size(REAL, state.path) + file_size(REAL, log.path),
        state=state,
        records=IndexedRecords(partial(_records_after, log)),
    )


class _Selection:
    """The keys to keep. `renames` has the database, source and target of each RENAME of another key seen so far."""

    def __init__(self, pattern: bytes, names: Collection[Name] | None) -> None:
        self.renames: set[tuple[int, bytes, bytes]] = set()
        self.lacks_a_renamed_key = False
        self._matches = matcher(pattern)
        self._prefix = literals_of(pattern)[0] if names is None else None
        """The start of every kept key that is not in `_keys`, or None if there is no such key."""
        self._keys: defaultdict[int, set[bytes]] = defaultdict(set)
        self._add(name for name in names or () if self._matches(name[1]))

    def _add(self, names: Iterable[Name]) -> None:
        for db, key in names:
            self._keys[db].add(key)

    def _has(self, db: int, key: bytes) -> bool:
        return key in self._keys[db] or (self._prefix is not None and self._matches(key) is not None)

    def in_state(self, state: StoredState) -> Iterator[Entry]:
        """Keys are sorted, so the first and last one decide for most blocks. All blocks are still verified."""
        starts = [(db, key) for db, keys in self._keys.items() for key in keys]
        if self._prefix is not None:
            starts += [(db, self._prefix) for db in range(DATABASES)]
        starts.sort()
        for block in state.blocks():
            if block[0][0] not in PREAMBLE:
                first, last = place_of(block[0]), place_of(block[-1])
                has_prefix = self._prefix is not None and first[1].startswith(self._prefix)
                if not has_prefix and bisect_left(starts, first) == bisect_right(starts, last):
                    continue
            yield from self.among(block).values()

    def among(self, entries: Sequence[Entry]) -> dict[int, Entry]:
        """Return what remains of the entries, by their position."""
        kept: dict[int, Entry] = {}
        for position, entry in enumerate(entries):
            db, effect = (entry[1], entry[2]) if entry[0] == "IN" else (0, entry)
            verb = effect[0]
            if verb in KEY_EFFECTS or verb == "RENAME":
                if self._has(db, effect[1]):
                    kept[position] = entry
                elif verb == "RENAME":
                    self._note_rename(db, effect[1], effect[2])
            elif verb == "TX":
                if effects := self.among(effect[1]):
                    kept[position] = ("TX", tuple(effects.values()))
            elif verb not in MESSAGE_EFFECTS:
                kept[position] = entry
        return kept

    def _note_rename(self, db: int, source: bytes, target: bytes) -> None:
        if self._has(db, target):
            self.lacks_a_renamed_key = True
        if len(self.renames) <= RENAMES_MAX:
            self.renames.add((db, source, target))

    def add_renamed_keys(self) -> None:
        """Safety: A value may reach a kept key through several names, and needs the effects on each of them."""
        sources: dict[Name, list[Name]] = {}
        while self.renames:
            db, source, target = self.renames.pop()
            sources.setdefault((db, target), []).append((db, source))
        pending = [name for name in sources if self._has(*name)]
        while pending:
            found = sources.pop(pending.pop(), [])
            self._add(found)
            pending += found


class _Rows:
    """The reduced records, as rows for `_records_after`. After an iteration, `end` and `end_ms` describe the last."""

    def __init__(self, source: LogSource, selection: _Selection, until_seq: int) -> None:
        self.end, self.end_ms = source.end, source.end_ms
        self._source, self._selection, self._until_seq = source, selection, until_seq

    def __iter__(self) -> Iterator[Entry]:
        pack = Packing().pack
        for record in self._source.records():
            kept = self._selection.among(record.entries)
            head = record.checksum, record.prev_checksum, record.first_seq, record.term, record.time_ms
            yield "RECORD", pack(kept) if kept else b"", record.last_seq, *head, record.commit_seq
            if record.last_seq >= self._until_seq:
                self.end, self.end_ms = end_of(record), record.time_ms
                return


def _records_after(log: StoredState, seq: int) -> Iterator[Record]:
    for row in chain.from_iterable(log.blocks()):
        _, kept, last_seq, checksum, prev_checksum, first_seq, term, time_ms, commit_seq = row
        if last_seq > seq:
            entries = [EMPTY] * (last_seq + 1 - first_seq)
            if kept:
                for position, entry in msgpack.unpackb(kept, use_list=False, strict_map_key=False).items():
                    entries[position] = entry
            yield Record(kept, checksum, prev_checksum, first_seq, term, time_ms, commit_seq, entries, None)


def _store(source: LogSource, path: Path, entries: Iterable[Entry]) -> StoredState:
    fd = REAL.create(path)
    try:
        write_state(REAL, path, fd, source.cluster_id, source.begin, source.begin_ms, entries)
    finally:
        REAL.close(fd)
    return StoredState(REAL, path)
