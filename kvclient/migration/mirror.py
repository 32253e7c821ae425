"""The target of --follow, in which keys are overwritten and deleted many times.

Safety: a write that timed out can be applied much later, for example when a frozen node resumes, and would bring an old
value back. Each write is therefore a transaction that watches and sets a marker key, so its retry cancels it. The
marker holds the ID of the run, and so also reveals a flush of the target or a second copy.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection
from typing import Any

from kvclient.migration.connection import Endpoint
from kvclient.migration.libraries import list_libraries, load_libraries
from kvclient.migration.pieces import Batch, Large, Libraries, MigrationError, Report, temporary_name
from kvclient.migration.server import NoDatabase, Rejected, Server
from kvclient.migration.server_target import MSET_KEYS, ServerTarget
from kvclient.replies import ErrorReply
from kvclient.wire import pack

MARKER = temporary_name(b"follow")


def how_to_empty(target: Endpoint, databases: Collection[int] | None) -> str:
    """The command names a node, so that it cannot reach the default cluster by mistake."""
    flush = "flushall" if databases is None else f"--db {min(databases)} raw FLUSHDB"
    return f"{_command(target, flush)}. That keeps function libraries; {_how_to_delete_libraries(target)}"


def _how_to_delete_libraries(target: Endpoint) -> str:
    return f"delete one with {_command(target, 'raw FUNCTION DELETE NAME')}, or all with FUNCTION FLUSH"


def _command(target: Endpoint, words: str) -> str:
    return f"`kvclient --node {','.join(map(str, target.addresses))} {words}`"


def check_libraries(source: Server, target: Server, *, allows_extra: bool) -> None:
    """Raise MigrationError if a library in the target would fail the run after the downtime."""
    silent = Report(lambda _: None)  # The copy reports libraries that cannot be listed.
    if not (existing := list_libraries(target, silent)) or (wanted := list_libraries(source, silent)) is None:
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
    """Creating it raises MigrationError unless the target is empty. `used` holds the databases that it has written."""

    def __init__(self, server: Server, databases: Collection[int] | None, report: Report) -> None:
        super().__init__(server, databases, report, replace=True)
        self.used: set[int] = set()
        self._marked: set[int] = set()
        self._run = secrets.token_hex(8).encode()
        self._libraries: Libraries = {}
        if (count := self._reader.count(databases)) is None:
            raise MigrationError(f"--follow cannot check whether {server.name} is empty; allow SELECT and DBSIZE")
        if count:  # Safety: its keys would be overwritten or deleted.
            markers = sum(server.ask(db, b"EXISTS", MARKER) == 1 for db in databases or self._reader.sizes())
            origin = f", besides the marker {MARKER.decode()} of an interrupted or running --follow" if markers else ""
            raise MigrationError(
                f"--follow overwrites and deletes keys, so it needs an empty target, but {server.name} has "
                f"{count - markers:,}{origin}. "
                f"If an unfinished import has left them all, run {how_to_empty(server.endpoint, databases)}"
            )

    def _sweep(self, db: int, report: Report) -> None:
        """The target was empty, and the marker must stay."""

    def write(self, item: Batch | Large, report: Report) -> None:
        if item.db not in self._marked:
            self._mark(item.db)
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
        parts = [keys[start : start + MSET_KEYS] for start in range(0, len(keys), MSET_KEYS)]
        for part, reply in zip(parts, self._each(db, [pack((b"DEL", *part)) for part in parts]), strict=True):
            if not isinstance(reply, ErrorReply):
                continue
            if len(part) > 1:
                self.delete(db, part[: len(part) // 2])
                self.delete(db, part[len(part) // 2 :])
            elif self._each(db, [pack((b"EXISTS", *part))]) == [1]:  # A name that is too long fails both commands.
                raise MigrationError(f"--follow needs to delete keys, but {self._server.refusal(reply)}")

    def write_libraries(self, libraries: Libraries, report: Report) -> None:
        """Libraries that have never been equal to the source's belong to someone else, and stay."""
        for name, code in self._libraries.items():
            if libraries.get(name) != code:
                reply = self._send(pack((b"FUNCTION", b"DELETE", name)))
                if isinstance(reply, ErrorReply) and "not found" not in reply:
                    raise MigrationError(f"cannot delete the library {name}, because {self._server.refusal(reply)}")
        self._libraries = {}
        if libraries:
            load_libraries(self._server, libraries, report, self._send, replace=False)
            self._libraries = dict(libraries.items() & (list_libraries(self._server, report) or {}).items())

    def finish(self, report: Report) -> None:
        """Remove the markers. A later write sets them again."""
        for db in sorted(self._marked):
            self._mark(db)  # Safety: the database may have been flushed since its last write.
        while self._marked:
            self._server.check([self._server.ask(self._marked.pop(), b"DEL", MARKER)])

    def _send_batch(self, db: int, commands: list[bytes]) -> list[Any]:
        return self._transact(db, [], [], lambda _: commands) if commands else []

    def _transact(
        self, db: int, watched: list[bytes], reads: list[bytes], plan: Callable[[list[Any]], list[bytes]]
    ) -> list[Any]:
        def marking(replies: list[Any]) -> list[bytes]:
            if replies[0] != self._run and (replies[0] is not None or db in self._marked):
                raise MigrationError(f"database {db} of {self._server.name} was flushed, or a second copy is running")
            return [pack((b"SET", MARKER, self._run)), *plan(replies[1:])]

        marked, *results = self._server.transact(db, [MARKER, *watched], [pack((b"GET", MARKER)), *reads], marking)
        self._server.check([marked])
        self._marked.add(db)
        self.used.add(db)
        return results
