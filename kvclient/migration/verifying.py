"""--verify: compares every key of a source with a server, and finds the keys that only the server has."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable
from contextlib import closing
from hashlib import blake2b

from kvclient.migration.comparing import Difference, compare_large, compare_small
from kvclient.migration.pieces import Batch, Large, MigrationError, Outcome, Report, Uncopyable
from kvclient.migration.server_source import ServerSource

_LOOKED_UP_MAX = 500


class Verification:
    """One comparison. `is_reversed` says that the server is the source of the copy, as in an export to a file."""

    def __init__(self, other: ServerSource, report: Report, *, is_reversed: bool = False) -> None:
        self._other, self._report = other, report
        absent = [(Outcome.MISSING, "it is missing in the target"), (Outcome.EXTRA, "it is only in the target")]
        self._only_ours, self._only_theirs = reversed(absent) if is_reversed else absent

    def run(self, items: Iterable[Batch | Large], databases: Collection[int] | None) -> None:
        # A temporary SQLite database remembers a digest of each key's name. It moves to disk beyond its cache size.
        try:
            with closing(sqlite3.connect("")) as seen:
                seen.execute("PRAGMA cache_size = -32768")
                seen.execute("PRAGMA journal_mode = OFF")
                seen.execute("CREATE TABLE seen (name BLOB PRIMARY KEY) WITHOUT ROWID")
                for item in items:
                    expiries = self._compare(item)
                    names = sorted(_digest(item.db, key) for key in expiries)
                    seen.executemany("INSERT OR IGNORE INTO seen VALUES (?)", zip(names))
                for db in self._other.sizes(self._report) if databases is None else databases:
                    self._find_others(seen, db)
        except sqlite3.Error as error:
            raise MigrationError(f"cannot keep the list of compared keys in $TMPDIR: {error}") from None

    def _compare(self, item: Batch | Large) -> dict[bytes, int]:
        """Report each key's outcome, and return the keys with their expiry times."""
        expiries = {row[0]: row[2] for row in item.keys} if isinstance(item, Batch) else {item.key: item.expires_ms}
        try:
            if isinstance(item, Batch):
                found = compare_small(self._other, item.db, item.keys)
            else:
                found = {item.key: difference} if (difference := compare_large(self._other, item)) else {}
        except Uncopyable as error:
            found = dict.fromkeys(expiries, Difference(Outcome.FAILED, str(error)))
        self._report.count(Outcome.EQUAL, len(expiries) - len(found))
        now_ms = self._other.server.now_ms()
        for key, (outcome, reason) in found.items():
            if outcome is not Outcome.DIFFERENT and 0 <= expiries[key] <= now_ms:
                self._report.count(Outcome.EXPIRED)
            elif outcome is Outcome.MISSING:
                self._report.problem(self._only_ours[1], item.db, key, self._only_ours[0])
            else:
                self._report.problem(reason, item.db, key, outcome)
        return expiries

    def _find_others(self, seen: sqlite3.Connection, db: int) -> None:
        try:
            for keys in self._other.scan(db):
                for start in range(0, len(keys), _LOOKED_UP_MAX):
                    others = {_digest(db, key): key for key in keys[start : start + _LOOKED_UP_MAX]}
                    query = f"SELECT name FROM seen WHERE name IN ({','.join('?' * len(others))})"
                    for (name,) in seen.execute(query, list(others)).fetchall():
                        del others[name]
                    for key in others.values():
                        self._report.problem(self._only_theirs[1], db, key, self._only_theirs[0])
        except Uncopyable as error:
            self._report.problem(f"its keys cannot be listed, because {error}", db)


def _digest(db: int, key: bytes) -> bytes:
    return blake2b(b"%d %b" % (db, key), digest_size=12).digest()
