"""Finds what other clients have written to the target of --follow, in the cluster's change feed.

The import's own log entries set the marker key, or change only temporary keys. The feed shows an expiry as a DEL or an
HDEL, so the expiry times of the copied keys and fields are kept in a table. It shows an eviction as a DEL too, so the
deletion of a cache key is no sign of another client.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import groupby
from operator import itemgetter
from typing import Any

from kvclient.migration.name_set import temporary_table
from kvclient.migration.pieces import NO_EXPIRY, MigrationError, Report, field_expiry, is_temporary, temporary_name
from kvclient.migration.servers.cache import DeclaredCache
from kvclient.migration.servers.server import Interrupted, Server
from kvclient.replies import ErrorReply
from kvclient.wire import pack

MARKER = temporary_name(b"follow")
EXAMPLES = 5
KEY_BYTES_SHOWN = 100
_OF_FIELD_EXPIRY = (b"HDEL", b"EXPIREAT")
_NEVER = 2**63 - 1
_WHOLE_KEY = 0
"""Takes the place of a field's name in the table."""


class Disturbed(MigrationError):
    """Another client has changed the target, or that cannot be ruled out."""


def written_by_another(server: Server, what: str, listing: str) -> Disturbed:
    return Disturbed(
        f"another client has written to {server.name} ({what}). Point that client at the source, and repeat its writes "
        f"there before you delete the copy. `kvclient {listing}` shows them"
    )


def seq_of(cursor: bytes) -> int:
    return int(cursor.partition(b"-")[0])


class OtherWriters:
    """Detects the writes of other clients to the target.

    No other client has written up to `cursor`, which is empty until the run starts.

    `own_entries` counts the import's acknowledged transactions after it. Each has logged one entry.
    `shrinking` holds the hashes in which the latest check has seen a field expire.
    `evicted` counts the keys without a TTL that each database has lost to eviction.
    """

    def __init__(self, server: Server, databases: Collection[int] | None, table: sqlite3.Connection) -> None:
        self._server, self._databases, self._table = server, databases, table
        self.cursor = b""
        self.own_entries = 0
        self.evicted: Counter[int] = Counter()
        self.shrinking: set[tuple[int, bytes]] = set()

    def note_expiries(self, db: int, keys: Iterable[tuple[bytes, int]]) -> None:
        """Call this before the keys are written. SCAN can return a key twice, and either copy may expire."""
        rows = sorted((db, key, _WHOLE_KEY, expires_ms) for key, expires_ms in keys if expires_ms != NO_EXPIRY)
        self._table.executemany("INSERT OR IGNORE INTO expiries VALUES (?, ?, ?, ?)", rows)

    def note_field_expiry(self, db: int, key: bytes, piece: list[bytes]) -> list[bytes]:
        """Call this before a piece of a hash is written. Return the piece."""
        if times := field_expiry(piece):
            rows = ((db, key, field, expires_ms) for field, expires_ms in times.items())
            self._table.executemany("INSERT OR IGNORE INTO expiries VALUES (?, ?, ?, ?)", rows)
        return piece

    def forget_expiries(self, db: int, keys: list[bytes]) -> None:
        self._table.executemany("DELETE FROM expiries WHERE db = ? AND key = ?", ((db, key) for key in keys))

    def _has_expired(self, db: int, key: bytes, field: bytes | int, time_ms: int) -> bool:
        query = "SELECT 1 FROM expiries WHERE db = ? AND key = ? AND field = ? AND ms <= ?"
        return self._table.execute(query, (db, key, field, time_ms)).fetchone() is not None

    def _note_eviction(self, cache: DeclaredCache, db: int, key: bytes) -> bool:
        """Count the deletion of a key if it may be an eviction, and return whether it may."""
        has_ttl = self._has_expired(db, key, _WHOLE_KEY, _NEVER)
        is_cache = cache.covers(db, key, has_ttl=has_ttl)
        self.evicted[db] += is_cache and not has_ttl
        return is_cache

    def current_cursor(self) -> bytes:
        return self._read(b"$")[0]

    def check(self) -> None:
        """Raise Disturbed if another client has written. Raises Interrupted, and can be called under WATCH."""
        end = self.current_cursor()
        self.shrinking.clear()
        if seq_of(end) != seq_of(self.cursor) + self.own_entries:  # Safety: otherwise all entries are the import's.
            self._examine(self.cursor, end, self._has_expired)
        self.cursor, self.own_entries = end, 0

    def check_if_available(self) -> None:
        with suppress(Interrupted):
            self.check()

    def check_earlier_run(self, cursor: bytes) -> None:
        """Continue the check of a run that has ended. Its expiry times are unknown, so deletions are ignored."""
        self._server.retry(lambda: self._examine(cursor, self.current_cursor(), lambda *_: True))

    def _examine(self, cursor: bytes, end: bytes, has_expired: Callable[[int, bytes, bytes | int, int], bool]) -> None:
        cache = DeclaredCache(self._server.info)
        while seq_of(cursor) < seq_of(end):
            cursor, changes = self._read(cursor)
            own = {change[0] for change in changes if change[4] == MARKER and change[3] == b"SET"}
            found: dict[str, int] = {}  # the first seq of each key
            for seq, time_ms, db, verb, key, *arguments in self._with_arguments(changes, own):
                if seq in own or (self._databases and db not in self._databases and verb != b"FLUSHALL"):
                    continue
                if key is None:
                    raise Disturbed(f"{self._server.name} was flushed")
                if verb == b"HDEL" and all(has_expired(db, key, field, time_ms) for field in arguments):
                    self.shrinking.add((db, key))
                elif verb == b"EXPIREAT" and arguments and int(arguments[0]) <= time_ms:
                    self.note_expiries(db, [(key, time_ms)])  # The last fields have expired, and a DEL follows.
                elif verb == b"DEL" and (
                    has_expired(db, key, _WHOLE_KEY, time_ms) or self._note_eviction(cache, db, key)
                ):
                    continue
                elif not is_temporary(key):
                    name = json.dumps(key[:KEY_BYTES_SHOWN].decode(errors="replace"))
                    found.setdefault(f"{name} in database {db}", seq)
            if found:
                keys = ", ".join([*found][:EXAMPLES])
                raise written_by_another(self._server, f"including {keys}", f"watch --from {min(found.values()) - 1}")

    def _with_arguments(self, changes: list[Any], own: set[int]) -> Iterator[Any]:
        """Read the entries again that may be an expiry of fields, because KEYSONLY has omitted their arguments."""
        seqs = {change[0] for change in changes if change[3] in _OF_FIELD_EXPIRY and not is_temporary(change[4])} - own
        for seq, entry in groupby(changes, itemgetter(0)):
            yield from self._read(b"%d" % (seq - 1), (b"COUNT", b"1"))[1] if seq in seqs else entry

    def _read(self, cursor: bytes, options: tuple[bytes, ...] = (b"KEYSONLY",)) -> tuple[bytes, list[Any]]:
        server = self._server
        [reply] = server.exchange(server.selected_db, [pack((b"CHANGES", cursor, *options))])
        if isinstance(reply, ErrorReply):
            needs = "--follow needs kvnode 0.4.0 or newer, and a user with +changes"
            advice = needs if cursor == b"$" else "Save any such writes before you delete the copy"
            reason = server.refusal(reply).partition(";")[0]
            raise Disturbed(f"cannot check whether other clients have written, because {reason}. {advice}")
        return reply[0], reply[1]


@contextmanager
def other_writers(server: Server, databases: Collection[int] | None, report: Report) -> Iterator[OtherWriters]:
    """Safety: a run that fails for another reason warns of such writes, because its operator will flush the target."""
    with temporary_table("expiries (db, key, field, ms, PRIMARY KEY (db, key, field, ms))", "expiry times") as table:
        writers = OtherWriters(server, databases, table)
        try:
            yield writers
        except BaseException as error:
            if writers.cursor and not isinstance(error, Disturbed):
                server.close()  # The run may have ended in the middle of an exchange.
                try:
                    writers.check_if_available()
                except MigrationError as found:
                    report.warn(str(found))
            raise
