"""A set of key or member names that may be too large for memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from hashlib import blake2b

from kvclient.migration.pieces import MigrationError

_LOOKED_UP_MAX = 500


class NameSet:
    """A set of names that holds only a digest of each. Equal names in different databases are distinct."""

    def __init__(self, table: sqlite3.Connection) -> None:
        self._table = table

    def add(self, names: Iterable[bytes], db: int = 0) -> None:
        digests = sorted(_digest(db, name) for name in names)
        self._table.executemany("INSERT OR IGNORE INTO seen VALUES (?)", zip(digests))

    def count(self) -> int:
        return self._table.total_changes

    def absent(self, names: list[bytes], db: int) -> Iterator[bytes]:
        """Yield those of the names that were not added."""
        for start in range(0, len(names), _LOOKED_UP_MAX):
            others = {_digest(db, name): name for name in names[start : start + _LOOKED_UP_MAX]}
            query = f"SELECT name FROM seen WHERE name IN ({','.join('?' * len(others))})"
            for (digest,) in self._table.execute(query, list(others)).fetchall():
                del others[digest]
            yield from others.values()


@contextmanager
def name_set() -> Iterator[NameSet]:
    with temporary_table("seen (name BLOB PRIMARY KEY)", "compared names") as table:
        yield NameSet(table)


@contextmanager
def temporary_table(definition: str, content: str) -> Iterator[sqlite3.Connection]:
    """Yield an SQLite database with one empty table, which moves to disk beyond 32 MiB. Raises MigrationError."""
    try:
        with closing(sqlite3.connect("")) as table:
            table.execute("PRAGMA cache_size = -32768")
            table.execute("PRAGMA journal_mode = OFF")
            table.execute(f"CREATE TABLE {definition} WITHOUT ROWID")
            yield table
    except sqlite3.Error as error:
        raise MigrationError(f"cannot keep the list of {content} in $TMPDIR: {error}") from None


def _digest(db: int, name: bytes) -> bytes:
    return blake2b(b"%d %b" % (db, name), digest_size=12).digest()
