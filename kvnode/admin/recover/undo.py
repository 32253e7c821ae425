"""Replays a log without the deletions in a range of its entries.

The state before the range would lack what clients wrote during a long burst. Instead, each key is frozen just before
the entry that first deletes it: that entry and later ones do not change it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from kvclient.migration.name_set import temporary_table
from kvnode.admin.backup.source import LogSource
from kvnode.admin.recover.deletions import effects_in, removed_by
from kvnode.admin.recover.values import StoredKey
from kvnode.log.record import Record
from kvnode.store.effects import Entry, wrap
from kvnode.store.keyspace import KEY_EFFECTS


class Undo:
    """A log from which the deletions in the entries `seqs` are left out.

    `source` is the changed log. `deleted_among` is valid once that has been replayed to the end of `seqs`."""

    def __init__(self, source: LogSource, seqs: range, table: sqlite3.Connection) -> None:
        self._seqs, self._table = seqs, table
        self._flushed: set[int] = set()
        self.source = replace(source, records=lambda: map(self._changed_record, source.records()))

    @property
    def is_empty(self) -> bool:
        return not self._flushed and not self._table.total_changes

    def deleted_among(self, keys: list[StoredKey]) -> list[StoredKey]:
        return [row for row in keys if row.db in self._flushed or self._row(row.db, row.name) == (1,)]

    def _is_frozen(self, db: int, key: bytes) -> bool:
        return db in self._flushed or self._row(db, key) is not None

    def _row(self, db: int, key: bytes) -> object:
        return self._table.execute("SELECT is_deleted FROM frozen WHERE db = ? AND key = ?", (db, key)).fetchone()

    def _changed_record(self, record: Record) -> Record:
        if record.last_seq >= self._seqs.start:
            record.entries = [
                ("TX", [*self._remaining(entry)]) if seq in self._seqs else entry
                for seq, entry in enumerate(record.entries, record.first_seq)
            ]
        return record

    def _remaining(self, entry: Entry) -> Iterator[Entry]:
        effects = effects_in(entry)
        flushed, deleted = removed_by(effects)
        self._flushed |= flushed
        self._table.executemany("INSERT OR IGNORE INTO frozen VALUES (?, ?, 1)", deleted)
        for db, effect in effects:
            if effect[0] != "RENAME":
                if effect[0] in KEY_EFFECTS and not self._is_frozen(db, effect[1]):
                    yield wrap(db, effect)
            elif self._is_frozen(db, effect[1]):  # The target's later effects need a value that was not replayed.
                self._table.execute("INSERT OR IGNORE INTO frozen VALUES (?, ?, 0)", (db, effect[2]))
            else:
                yield wrap(db, ("DEL", effect[1]) if self._is_frozen(db, effect[2]) else effect)


@contextmanager
def undoing(source: LogSource, seqs: range) -> Iterator[Undo]:
    with temporary_table("frozen (db, key, is_deleted, PRIMARY KEY (db, key))", "deleted keys") as table:
        yield Undo(source, seqs, table)
