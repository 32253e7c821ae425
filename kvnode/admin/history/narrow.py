"""The filters with which `History.narrowed` reduces a history to a few keys, so that a replay builds no other values.

An effect depends only on its own key, except that RENAME takes the value of another one. The result therefore also has
each key that was renamed to a wanted one, directly or in several steps. Only then is the log read a second time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

import msgpack

from kvnode.log.checkpoint import PREAMBLE, StoredState, place_of
from kvnode.log.record import Record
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


@dataclass(frozen=True, slots=True)
class Keys:
    """The keys among `names` that match `pattern`. None sets no limit."""

    pattern: bytes | None = None
    names: Collection[Name] | None = None

    @property
    def are_all(self) -> bool:
        return self.pattern in (None, b"*") and self.names is None


ALL_KEYS = Keys()


class Selection:
    """The keys to keep. `renames` has the database, source and target of each RENAME of another key seen so far."""

    def __init__(self, keys: Keys) -> None:
        pattern, names = b"*" if keys.pattern is None else keys.pattern, keys.names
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
        """Yield what remains of a state.

        Keys are sorted, so the first and last one decide for most blocks. All blocks are still verified."""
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
        if self.has_all_renames:
            self.renames.add((db, source, target))

    @property
    def has_all_renames(self) -> bool:
        return len(self.renames) <= RENAMES_MAX

    def add_renamed_keys(self) -> None:
        """Keep the keys that were renamed to kept ones too.

        Safety: A value may reach a kept key through several names, and needs the effects on each of them."""
        sources: dict[Name, list[Name]] = {}
        while self.renames:
            db, source, target = self.renames.pop()
            sources.setdefault((db, target), []).append((db, source))
        pending = [name for name in sources if self._has(*name)]
        while pending:
            found = sources.pop(pending.pop(), [])
            self._add(found)
            pending += found


class Rows:
    """The reduced records, as rows for `records_in`. An iteration that stops at `until_seq` sets `last`."""

    def __init__(self, records: Callable[[], Iterator[Record]], selection: Selection, until_seq: int) -> None:
        self.last: Record | None = None
        self._records, self._selection, self._until_seq = records, selection, until_seq

    def __iter__(self) -> Iterator[Entry]:
        pack = Packing().pack
        for record in self._records():
            kept = self._selection.among(record.entries)
            head = record.checksum, record.prev_checksum, record.first_seq, record.term, record.time_ms
            yield "RECORD", pack(kept) if kept else b"", record.last_seq, *head, record.commit_seq
            if record.last_seq >= self._until_seq:
                self.last = record
                return


def records_in(log: StoredState, seq: int) -> Iterator[Record]:
    for row in chain.from_iterable(log.blocks()):
        _, kept, last_seq, checksum, prev_checksum, first_seq, term, time_ms, commit_seq = row
        if last_seq > seq:
            entries = [EMPTY] * (last_seq + 1 - first_seq)
            if kept:
                for position, entry in msgpack.unpackb(kept, use_list=False, strict_map_key=False).items():
                    entries[position] = entry
            yield Record(kept, checksum, prev_checksum, first_seq, term, time_ms, commit_seq, entries, None)
