"""Writes the keys of a plan in order, each at most once.

Safety: A retry or a later run must not write a key again, because a client may have changed or consumed it. Each
transaction therefore stores its last key in a marker, of which each database has one, and leaves out the keys up to the
stored one. It watches the marker, which cancels an earlier attempt that is still on its way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from kvclient.migration.pieces import PIECE_BYTES, STEP_SUFFIX, MigrationError, Uncopyable, temporary_name
from kvclient.migration.reading.paging import Vanished
from kvclient.migration.servers.server import Interrupted, NoDatabase, Rejected, Server
from kvclient.migration.writing.building import Builder
from kvclient.replies import ErrorReply
from kvclient.wire import pack
from kvnode.admin.recover.deletions import Name
from kvnode.admin.recover.plan import Tally
from kvnode.admin.recover.values import StoredKey, as_command, as_large, ends_ms
from kvnode.store.glob import literals_of

MARKER_S, PARTIAL_S = 7 * 24 * 3600, 3600
"""How long a marker, and an unfinished large value, outlive a recovery that is never continued."""
_AFTER = b">"
"""Precedes the key in a marker. A new marker is empty, and so sorts before that of the empty key."""


class Markers:
    """The markers of one recovery. If the user may write only the matching keys, their names start like those."""

    def __init__(self, server: Server, id: str, pattern: bytes | None) -> None:
        self._server = server
        prefixes = dict.fromkeys([b"", literals_of(pattern or b"")[0]])
        self._names = [temporary_name(b"%bkvnode-recover-%b" % (prefix, id.encode())) for prefix in prefixes]

    def find(self, db: int) -> bytes | None:
        with suppress(NoDatabase):
            return next((name for name in self._names if self._server.ask(db, b"EXISTS", name) == 1), None)
        return None

    def create(self, db: int) -> bytes:
        """Return the name of a database's marker, which may exist already. Raises Rejected."""
        if found := self.find(db):
            return found
        for name in self._names:
            if not isinstance(reply := self._server.ask(db, b"SET", name, b"", b"NX", b"EX", MARKER_S), ErrorReply):
                return name
        raise Rejected(self._server.refusal(reply), reply)

    def remove(self, databases: Iterable[int]) -> None:
        for db in databases:
            if name := self.find(db):
                self._server.check([self._server.ask(db, b"DEL", name)])


@dataclass(slots=True)
class Outcome:
    """What has become of the keys of a plan.

    `earlier` counts the keys that an earlier run has handled, or an attempt whose reply was lost."""

    written: int = 0
    earlier: int = 0
    expired: int = 0
    existing: Tally = field(default_factory=Tally)


class _Handled(Uncopyable):
    """The marker has passed the large value."""


class Writer:
    """Writes batches of keys to the cluster, in transactions that also record its progress.

    `markers` has a name for each database. `fail` gets each key that the cluster refuses, and the reason."""

    def __init__(
        self, server: Server, markers: dict[int, bytes], fail: Callable[[Name, str], None], *, replace: bool
    ) -> None:
        self._server, self._markers, self._fail, self._replace = server, markers, fail, replace
        self.outcome = Outcome()
        limit = server.ask(server.selected_db, b"CONFIG", b"GET", b"value_bytes_max")
        self._bytes_max = min(PIECE_BYTES, int(limit[1])) if isinstance(limit, list) else PIECE_BYTES

    def write(self, batches: Iterable[list[StoredKey]], report: Callable[[int], None]) -> None:
        """A second thread prepares the next batch. `report` gets the sizes. Raises MigrationError or Rejected."""
        writes = ((len(batch), self._prepare(batch)) for batch in batches)
        with ThreadPoolExecutor(1) as pool:
            ahead = pool.submit(lambda: next(writes, None))
            while prepared := ahead.result():
                ahead = pool.submit(lambda: next(writes, None))
                count, write = prepared
                write()
                report(count)

    def _prepare(self, batch: list[StoredKey]) -> Callable[[], None]:
        strings = [value for row in batch if (value := row.plain_string) is not None]
        if not self._replace and len(strings) == len(batch):
            pairs = [word for row, value in zip(batch, strings, strict=True) for word in (row.name, value)]
            if max(map(len, pairs)) <= self._bytes_max:
                position = self._markers[batch[0].db] + STEP_SUFFIX, _AFTER + batch[-1].name
                return partial(self._write_strings, batch, pack((b"MSETNX", *pairs, *position)))
        return partial(self._write_each, batch, self._commands(batch))

    def _commands(self, batch: list[StoredKey]) -> list[bytes | None]:
        return [as_command(row, self._bytes_max, replace=self._replace) for row in batch]

    def _transact(
        self, db: int, watched: list[bytes], reads: list[bytes], plan: Callable[[bytes, list[Any]], list[bytes]]
    ) -> list[Any]:
        """Like Server.transact, but `plan` also gets the value of the marker."""

        def with_marker(replies: list[Any]) -> list[bytes]:
            if replies[0] is None:
                raise MigrationError(
                    f"the recovery's marker key in database {db} was deleted, by another flush or because the same "
                    "recovery has finished elsewhere. If keys are still missing, repeat the command"
                )
            return plan(replies[0], replies[1:])

        marker = self._markers[db]
        return self._server.transact(db, [marker, *watched], [pack((b"GET", marker)), *reads], with_marker)

    def _advance(self, db: int, key: bytes) -> bytes:
        return bytes(pack((b"SET", self._markers[db], _AFTER + key, b"EX", MARKER_S)))

    def _write_strings(self, batch: list[StoredKey], msetnx: bytes) -> None:
        """MSETNX is much faster than a command for each key. It also creates the next marker, unless a key exists."""
        db, first = batch[0].db, batch[0].name
        next_marker = self._markers[db] + STEP_SUFFIX
        commands = [msetnx, pack((b"EXPIRE", next_marker, MARKER_S)), pack((b"RENAME", next_marker, self._markers[db]))]
        if self._transact(db, [], [], lambda position, _: commands if position < _AFTER + first else [])[:1] == [1]:
            self.outcome.written += len(batch)
        else:
            self._write_each(batch, self._commands(batch))

    def _write_each(self, batch: list[StoredKey], commands: list[bytes | None]) -> None:
        db, step = batch[0].db, []
        for row, command in zip(batch, commands, strict=True):
            if command:
                step.append((row.name, ends_ms(row), command))
            else:
                self._write_small(db, step)
                step = []
                self._write_large(row)
        self._write_small(db, step)

    def _write_small(self, db: int, step: list[tuple[bytes, int, bytes]]) -> None:
        left = live = step

        def plan(position: bytes, _: list[Any]) -> list[bytes]:
            nonlocal left, live
            now_ms = self._server.now_ms()
            left = [each for each in step if _AFTER + each[0] > position]
            # Safety: With --replace, an expiry time in the past would delete the current key.
            live = [each for each in left if not 0 < each[1] <= now_ms]
            return [*[each[2] for each in live], self._advance(db, step[-1][0])] if live else []

        results = self._transact(db, [], [], plan) if step else []
        self._server.check(results[-1:])
        outcome = self.outcome
        outcome.earlier += len(step) - len(left)
        outcome.expired += len(left) - len(live)
        for each, result in zip(live, results[:-1], strict=True):
            if result == b"OK":
                outcome.written += 1
            elif result is None or result.startswith("BUSYKEY"):
                outcome.existing.add(db, [each[0]])
            else:
                self._fail((db, each[0]), self._server.refusal(result))

    def _write_large(self, row: StoredKey) -> None:
        db, key, expires_ms = row.db, row.name, ends_ms(row)
        temporary = [temporary_name(key), temporary_name(key) + STEP_SUFFIX]

        def transact(db: int, keys: list[bytes], reads: list[bytes], build: Callable[..., list[bytes]]) -> list[Any]:
            def plan(position: bytes, replies: list[Any]) -> list[bytes]:
                if _AFTER + key <= position:
                    raise _Handled
                if 0 < expires_ms <= self._server.now_ms():
                    raise Vanished
                commands = build(replies)
                if key in keys:  # Safety: This is the rename, which must not pass the temporary key's TTL on.
                    commands = [pack((b"PERSIST", temporary[0])), *commands, self._advance(db, key)]
                return [*commands, *(pack((b"EXPIRE", name, PARTIAL_S)) for name in temporary)]

            # A busy key would abort every attempt to replace it.
            return self._transact(db, [each for each in keys if each != key or not self._replace], reads, plan)

        try:
            if Builder(self._server, as_large(row), replace=self._replace, transact=transact).write():
                self.outcome.written += 1
            else:
                self.outcome.existing.add(db, [key])
        except _Handled:
            self.outcome.earlier += 1
        except Vanished:
            self.outcome.expired += 1
        except Uncopyable as error:
            if isinstance(error, Rejected) and error.reply.startswith("NOPERM"):
                raise
            self._fail((db, key), str(error))
        except BaseException:  # At maxmemory, the unfinished value would keep the clients from writing.
            self._server.close()
            with suppress(Interrupted, MigrationError):
                self._server.exchange(db, [pack((b"DEL", *temporary))])
            raise
