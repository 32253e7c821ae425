"""The target of --follow, in which keys are overwritten and deleted many times.

Safety: a write that timed out can be applied much later, for example when a frozen node resumes, and would bring an old
value back. Each write is therefore a transaction that watches and sets a marker key, so its retry cancels it. The
marker holds the ID of the run, and so also reveals a second copy.

Safety: no write of another client is overwritten. Each transaction watches its keys and then checks the change feed, so
such a write is either found or aborts it. The marker also holds the checked cursor, from which a later run continues.
A hash whose fields keep expiring would abort every attempt. A retry therefore does not watch it, but renames it, and
deletes it only after another check of the feed.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from kvclient.migration.follow.other_writers import MARKER, Disturbed, OtherWriters, seq_of, written_by_another
from kvclient.migration.pieces import HASH, Batch, Large, Libraries, MigrationError, Report, Source, temporary_name
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.libraries import LIST_LIBRARIES, list_libraries, load_libraries, parse_libraries
from kvclient.migration.servers.server import NoDatabase, Rejected, Server
from kvclient.migration.writing.building import Command
from kvclient.migration.writing.server_target import ServerTarget
from kvclient.replies import ErrorReply
from kvclient.wire import pack

DELETED_KEYS_MAX = 500
"""The expiry of a watched key aborts a transaction, so a much larger one might never succeed."""
_KEYS: dict[object, slice] = {
    b"MSET": slice(1, None, 2),
    b"SET": slice(1, 2),
    b"DEL": slice(1, None),
    b"EXISTS": slice(0),
    b"FUNCTION": slice(0),
}
"""Which arguments of a command are keys that it changes."""


def how_to_empty(target: Endpoint, databases: Collection[int] | None) -> str:
    """The command names a node, so that it cannot reach the default cluster by mistake."""
    flush = "flushall" if databases is None else f"--db {min(databases)} raw FLUSHDB"
    return (
        f"{_command(target, flush)}. That also deletes whatever other clients have written. "
        f"It keeps function libraries; {_how_to_delete_libraries(target)}"
    )


def _how_to_delete_libraries(target: Endpoint) -> str:
    return f"delete one with {_command(target, 'raw FUNCTION DELETE NAME')}, or all with FUNCTION FLUSH"


def _command(target: Endpoint, words: str) -> str:
    return f"`kvclient --node {','.join(map(str, target.addresses))} {words}`"


def check_libraries(source: Source, target: Server, *, allows_extra: bool) -> None:
    """Raise MigrationError if a library in the target would fail the run after the downtime."""
    silent = Report(lambda _: None)  # The copy reports libraries that cannot be listed.
    if not (existing := list_libraries(target, silent)) or (wanted := source.libraries(silent)) is None:
        return
    names = [
        name for name, code in existing.items() if wanted.get(name) != code and (name in wanted or not allows_extra)
    ]
    if names:
        raise MigrationError(
            f"{target.name} has function libraries that differ from the source's ({', '.join(sorted(names))}). "
            f"If an unfinished import has left them, {_how_to_delete_libraries(target.endpoint)}"
        )


class Mirror(ServerTarget):
    """A Target whose keys are overwritten and deleted as the source changes.

    Creating it raises MigrationError unless the target is empty. `used` holds the databases that it has written."""

    def __init__(self, server: Server, others: OtherWriters, databases: Collection[int] | None, report: Report) -> None:
        super().__init__(server, databases, report, replace=True)
        self.used: set[int] = set()
        self._marked: set[int] = set()
        self._run = secrets.token_hex(8).encode()
        self._libraries: Libraries = {}
        self._others = others
        cursor = server.retry(others.current_cursor)  # Safety: a write is either counted below or follows the cursor.
        if (count := self._reader.count(databases)) is None:
            raise MigrationError(f"--follow cannot check whether {server.name} is empty; allow SELECT and DBSIZE")
        if count:  # Safety: its keys would be overwritten or deleted.
            raise MigrationError(self._why_not_empty(count))
        others.cursor = cursor

    def _why_not_empty(self, count: int) -> str:
        server = self._server
        replies = (server.ask(db, b"GET", MARKER) for db in self._databases or self._reader.sizes())
        markers = [reply for reply in replies if isinstance(reply, bytes)]
        origin = f", besides the marker {MARKER.decode()} of an interrupted or running --follow" if markers else ""
        advice = "If an unfinished import has left them all,"
        if cursors := [found[1] for marker in markers if (found := re.fullmatch(rb"\w+ (\d{1,20}-.*)", marker))]:
            try:
                self._others.check_earlier_run(max(cursors, key=seq_of))
            except Disturbed as error:
                advice = f"Caution: {error}. Only then"
        return (
            f"--follow overwrites and deletes keys, so it needs an empty target, but {server.name} has "
            f"{count - len(markers):,}{origin}. {advice} run {how_to_empty(server.endpoint, self._databases)}"
        )

    def _sweep(self, db: int, report: Report) -> None:
        """The target was empty, and the marker must stay."""

    def write(self, item: Batch | Large, report: Report) -> None:
        if item.db not in self._marked:
            self._mark(item.db)
        expiries = [(row[0], row[2]) for row in item.keys] if isinstance(item, Batch) else [(item.key, item.expires_ms)]
        self._others.note_expiries(item.db, expiries)
        if isinstance(item, Batch):
            for key, type, _, value in item.keys:
                if type == HASH:
                    self._others.note_field_expiry(item.db, key, value)
        elif item.type == HASH:
            item = item._replace(pieces=map(partial(self._others.note_field_expiry, item.db, item.key), item.pieces))
        super().write(item, report)

    def _mark(self, db: int) -> None:
        try:
            self._transact(db, [], [], lambda _: [])
        except NoDatabase:
            pass  # Each key for this database is reported.
        except Rejected as error:
            raise MigrationError(f"--follow needs to write all keys in transactions, but {error}") from None

    def delete(self, db: int, keys: list[bytes]) -> None:
        """Raises MigrationError, unless the keys are gone."""
        for start in range(0, len(keys), DELETED_KEYS_MAX):
            part = keys[start : start + DELETED_KEYS_MAX]
            [reply] = self._each(db, [(b"DEL", *part)])
            if not isinstance(reply, ErrorReply):
                continue
            if len(part) > 1:
                self.delete(db, part[: len(part) // 2])
                self.delete(db, part[len(part) // 2 :])
            elif self._each(db, [(b"EXISTS", *part)]) == [1]:  # A name that is too long fails both commands.
                raise MigrationError(f"--follow needs to delete keys, but {self._server.refusal(reply)}")
        self._server.retry(self._others.check)  # Fields may have expired just before the deletion.
        self._others.forget_expiries(db, keys)

    def write_libraries(self, libraries: Libraries, report: Report) -> None:
        """Libraries that have never been equal to the source's belong to someone else, and stay."""
        if self._libraries:
            self._delete_libraries([name for name, code in self._libraries.items() if libraries.get(name) != code])
        self._libraries = {}
        if libraries:
            load_libraries(self._server, libraries, report, self._send, replace=False)
            self._libraries = dict(libraries.items() & (list_libraries(self._server, report) or {}).items())

    def _delete_libraries(self, names: list[str]) -> None:
        """Safety: neither WATCH nor the feed covers libraries. The transaction therefore returns what it deletes."""
        listing = pack(LIST_LIBRARIES)

        def check(found: Libraries) -> None:
            if changed := [name for name, code in self._libraries.items() if found.get(name) != code]:
                raise written_by_another(
                    self._server, f"the library {changed[0]} has changed or is gone", "raw FUNCTION LIST WITHCODE"
                )

        def plan(replies: list[Any]) -> list[bytes]:
            check(parse_libraries(replies[0]))
            return [listing, *(pack((b"FUNCTION", b"DELETE", name)) for name in names)]

        listed, *results = self._transact(min(self._databases or [0]), [], [listing], plan)
        self._server.check([listed])
        before = parse_libraries(listed)
        for name in before.keys() & names:
            if before[name] != self._libraries[name]:
                self._server.check([self._server.ask(0, b"FUNCTION", b"LOAD", before[name])])
        check(before)
        self._server.check(results)

    def finish(self, report: Report) -> None:
        """Remove the markers. A later write sets them again."""
        self._server.retry(self._others.check)
        for db in sorted(self._marked):
            self._mark(db)  # Safety: a second copy may have taken the database since its last write.
        while self._marked:
            self._server.check([self._server.ask(self._marked.pop(), b"DEL", MARKER)])

    def _send_batch(self, db: int, commands: list[Command]) -> list[Any]:
        keys: list[Any] = [key for command in commands for key in command[_KEYS[command[0]]]]
        packed = [*map(pack, commands)]
        return self._transact(db, keys, [], lambda _: packed) if commands else []

    def _transact(
        self, db: int, keys: list[bytes], reads: list[bytes], plan: Callable[[list[Any]], list[bytes]]
    ) -> list[Any]:
        watched = [MARKER, *keys]
        saved: dict[bytes, bytes] = {}  # the temporary name of each hash that is replaced without WATCH
        commands: list[bytes] = []

        def marking(replies: list[Any]) -> list[bytes]:
            if not (replies[0] or b"").startswith(self._run) and (replies[0] is not None or db in self._marked):
                raise MigrationError(f"database {db} of {self._server.name} was flushed, or a second copy is running")
            self._check_others(saved)
            commands[:] = plan(replies[1:])
            unwatched = set(keys).difference(watched) if commands else ()
            saved.update((key, temporary_name(key + b":replaced")) for key in unwatched)
            if shrinking := self._others.shrinking:  # This concerns the next attempt.
                watched[:] = [key for key in watched if (db, key) not in shrinking]
            renames = [pack((b"RENAME", key, saved[key])) for key in unwatched]
            return [pack((b"SET", MARKER, b"%b %b" % (self._run, self._others.cursor))), *renames, *commands]

        marked, *results = self._server.transact(db, watched, [pack((b"GET", MARKER)), *reads], marking)
        self._server.check([marked])
        self._others.own_entries += 1
        self._marked.add(db)
        self.used.add(db)
        if saved:
            self._server.retry(lambda: self._check_others(saved))
            self._server.check(self._transact(db, [], [], lambda _: [pack((b"DEL", *saved.values()))]))
        return results[len(results) - len(commands) :]

    def _check_others(self, saved: dict[bytes, bytes]) -> None:
        try:
            self._others.check()
        except Disturbed as error:
            if not saved:
                raise
            names = ", ".join(json.dumps(name.decode(errors="replace")) for name in saved.values())
            raise Disturbed(f"{error}. The hashes that were just replaced are kept as {names}") from None
