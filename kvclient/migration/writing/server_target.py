"""Writes keys to a server, so that a write can be repeated after an unknown outcome and a run after an interruption.

    strings             MSETNX or SET NX; with --replace, MSET or SET
    small collections   a transaction that creates the missing keys; with --replace, one that deletes them first
    large values        see building.py

Without --replace, a key that exists is compared and never written.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from typing import Any

from kvclient.migration.pieces import (
    HASH,
    NO_EXPIRY,
    STEP_SUFFIX,
    STRING,
    TEMPORARY_PATTERN,
    ZSET,
    Batch,
    Large,
    Libraries,
    MigrationError,
    Outcome,
    Report,
    Small,
    Uncopyable,
    all_fields_expire_by,
    field_expiry,
    is_temporary,
    weight,
)
from kvclient.migration.reading.field_expiry import why_no_field_expiry
from kvclient.migration.reading.paging import Vanished
from kvclient.migration.reading.server_source import ServerSource, for_each
from kvclient.migration.servers.checks import check_eviction, check_pause, count_expired, refuse_replica
from kvclient.migration.servers.libraries import load_libraries
from kvclient.migration.servers.receipts import without_denied_receipts
from kvclient.migration.servers.server import PAUSE_S, NoDatabase, Rejected, Server, fields
from kvclient.migration.writing.building import STEP_ARGUMENTS, Builder, Command, create_commands
from kvclient.migration.writing.comparing import MISSING, Difference, compare_large, compare_small
from kvclient.replies import ErrorReply
from kvclient.wire import pack

MSET_KEYS = 500
CLUSTER_VERSION = 2
_NEGATIVE_ZEROS = frozenset({b"-0", b"-0.0"})


class ServerTarget:
    """A Target that is a server. Creating it raises MigrationError if the server cannot take a copy."""

    def __init__(self, server: Server, databases: Collection[int] | None, report: Report, *, replace: bool) -> None:
        self._server, self._databases, self._replace = server, databases, replace
        self._reader = ServerSource(server)
        self._swept: set[int] = set()
        self._value_bytes_max: int | None = None
        check_pause(server, report)
        if server.is_kvnode:
            if server.info:  # Otherwise the cluster refuses each key that its version cannot hold.
                self._await_cluster_version()
            if isinstance(limits := server.ask(0, b"CONFIG", b"GET", b"value_bytes_max"), list) and limits:
                self._value_bytes_max = int(fields(limits)[b"value_bytes_max"])
        else:
            refuse_replica(server)
        if server.info or not server.is_kvnode:  # A cluster evicts only what its operator has declared.
            check_eviction(server, report)

    def _await_cluster_version(self) -> None:
        """A new cluster raises its version soon after its first election."""
        server = self._server
        deadline = None
        while (version := server.info.get("cluster_version", 0)) < CLUSTER_VERSION:
            server.ask(0, b"DBSIZE")  # This waits for a leader.
            deadline = deadline or time.monotonic() + server.endpoint.timeouts.node_s
            if server.info.get("cluster_version_max", 0) < CLUSTER_VERSION or time.monotonic() > deadline:
                raise MigrationError(
                    f"{server.name} is at cluster version {version}, but a copy needs version {CLUSTER_VERSION}; run "
                    "all members with kvnode 0.3.0 or newer, and without cluster_version_max"
                )
            time.sleep(0.1)
            server.refresh_info()

    def write(self, item: Batch | Large, report: Report) -> None:
        item = without_denied_receipts(item, self._server, report)
        if item.db not in self._swept:
            self._sweep(item.db, report)
        if isinstance(item, Large):
            self._write_large(item, report)
            return
        now_ms = self._server.now_ms()
        keys = [row for row in item.keys if row[2] == NO_EXPIRY or row[2] > now_ms]
        keys = [row for row in keys if row[1] != HASH or not all_fields_expire_by(row[3], now_ms)]
        count_expired(self._server, report, len(item.keys) - len(keys))
        keys = self._storable(item.db, keys, report)
        if self._server.is_kvnode:
            _warn_of_differences(keys, report)
        for distinct in _without_repeats(keys):
            try:
                self._write_strings(item.db, [row for row in distinct if row[1] == STRING], report)
                for part in _transactions([row for row in distinct if row[1] != STRING]):
                    self._write_collections(item.db, part, report)
            except NoDatabase as error:
                for row in distinct:
                    report.problem(str(error), item.db, row[0])

    def _storable(self, db: int, keys: list[Small], report: Report) -> list[Small]:
        """Safety: a transaction continues after a refused HPEXPIREAT, and would replace the key's old value."""
        expiring = [row[0] for row in keys if row[1] == HASH and field_expiry(row[3])]
        if not expiring or not (reason := why_no_field_expiry(self._server)):
            return keys
        for key in expiring:
            report.problem(reason, db, key)
        return [row for row in keys if not field_expiry(row[3])]

    def write_libraries(self, libraries: Libraries, report: Report) -> None:
        load_libraries(self._server, libraries, report, self._send, replace=self._replace)

    def _send(self, command: Command) -> Any:
        """Return the reply to a write that concerns no database."""
        return self._each(min(self._databases or [0]), [command])[0]

    def finish(self, report: Report) -> None:
        """Remove leftovers from the databases that got no key. Every write has already been acknowledged."""
        for db in set(self._reader.sizes() if self._databases is None else self._databases) - self._swept:
            self._sweep(db, report)

    def _sweep(self, db: int, report: Report) -> None:
        """Remove the temporary keys of interrupted runs. A value and its step go together, so a live run notices."""
        self._swept.add(db)
        try:
            for keys in self._reader.scan(db, b"MATCH", TEMPORARY_PATTERN):
                for name in {key.removesuffix(STEP_SUFFIX) for key in keys if is_temporary(key)}:
                    self._server.check([self._server.ask(db, b"DEL", name, name + STEP_SUFFIX)])
        except NoDatabase:
            pass  # Each key for this database is reported.
        except Uncopyable as error:
            report.warn(f"cannot check for and remove the temporary keys of an interrupted copy, because {error}")

    # --- small keys ---

    def _write_strings(self, db: int, keys: list[Small], report: Report) -> None:
        singles = [row for row in keys if row[2] != NO_EXPIRY]
        plain = [row for row in keys if row[2] == NO_EXPIRY] if singles else keys
        parts = [plain[start : start + MSET_KEYS] for start in range(0, len(plain), MSET_KEYS)]
        name = b"MSET" if self._replace else b"MSETNX"
        commands = [(name, *[word for row in part for word in (row[0], row[3])]) for part in parts]
        existing: list[Small] = []
        for part, reply in zip(parts, self._each(db, commands), strict=True):
            if isinstance(reply, ErrorReply):
                singles += part
            elif reply:
                report.count(Outcome.COPIED, len(part))
            else:
                existing += part
        singles += self._compare(db, existing, report)
        while singles:
            only_new = () if self._replace else (b"NX",)
            commands = [
                (b"SET", key, value, *only_new, *(() if expires_ms == NO_EXPIRY else (b"PXAT", expires_ms)))
                for key, _, expires_ms, value in singles
            ]
            existing = []
            failed = 0
            for row, reply in zip(singles, self._each(db, commands), strict=True):
                if reply is None:
                    existing.append(row)
                elif isinstance(reply, ErrorReply):
                    failed += 1
                    report.problem(self._server.refusal(reply), db, row[0])
            report.count(Outcome.COPIED, len(singles) - len(existing) - failed)
            singles = self._compare(db, existing, report)

    def _each(self, db: int, commands: list[Command]) -> list[Any]:
        """Like Server.each, but a command that makes the server reject the whole batch gets an ErrorReply."""
        try:
            return self._send_batch(db, commands)
        except NoDatabase:
            raise
        except Rejected as error:
            if len(commands) == 1:
                return [error.reply]
        return self._each(db, commands[: len(commands) // 2]) + self._each(db, commands[len(commands) // 2 :])

    def _send_batch(self, db: int, commands: list[Command]) -> list[Any]:
        return self._server.each(db, [*map(pack, commands)])

    def _transact(
        self, db: int, keys: list[bytes], reads: list[bytes], plan: Callable[[list[Any]], list[bytes]]
    ) -> list[Any]:
        """Keys are written only here and in `_send_batch`. Mirror overrides both. `keys` are those that may change."""
        if self._replace and reads:  # The old value does not matter, and its expiring fields would abort the WATCH.
            keys = [*filter(is_temporary, keys)]
        return self._server.transact(db, keys if reads else [], reads, plan)

    def _write_collections(self, db: int, keys: list[Small], report: Report) -> None:
        names = [row[0] for row in keys]
        existing: list[Small] = []
        commands: list[bytes] = []
        owners: list[bytes] = []

        def plan(replies: list[Any]) -> list[bytes]:
            del existing[:], commands[:], owners[:]
            found = [0] * len(keys)
            if replies and replies[0]:
                found = self._server.exchange(db, for_each(names, b"EXISTS"))
            if self._replace:
                commands.append(pack((b"DEL", *names)))
                owners.append(names[0])
            for row, exists in zip(keys, found, strict=True):
                key, type, expires_ms, value = row
                if exists:
                    existing.append(row)
                    continue
                own = create_commands(key, type, value)
                if expires_ms != NO_EXPIRY:
                    own.append((b"PEXPIREAT", key, expires_ms))
                commands.extend(map(pack, own))
                owners.extend([key] * len(own))
            return commands

        reads = [] if self._replace else [pack((b"EXISTS", *names))]
        try:
            results = self._transact(db, names, reads, plan)
        except NoDatabase:
            raise
        except Uncopyable as error:  # Nothing was written. Halving finds the keys that cause it.
            if len(keys) == 1:
                report.problem(str(error), db, names[0])
            else:
                self._write_collections(db, keys[: len(keys) // 2], report)
                self._write_collections(db, keys[len(keys) // 2 :], report)
            return
        failed: dict[bytes, ErrorReply] = {}
        for key, result in zip(owners, results, strict=True):
            if isinstance(result, ErrorReply):
                failed.setdefault(key, result)
        if failed:  # Safety: a transaction continues after an error, so it has written the rest of a stream.
            self._each(db, [(b"DEL", *failed)])
        for key, result in failed.items():
            report.problem(self._server.refusal(result), db, key)
        report.count(Outcome.COPIED, len(keys) - len(existing) - len(failed))
        if missing := self._compare(db, existing, report):
            time.sleep(PAUSE_S)  # In Redis, a hash exists for a moment after its last field has expired.
            self._write_collections(db, missing, report)

    def _compare(self, db: int, keys: list[Small], report: Report) -> list[Small]:
        """Report the keys that exist in the target, and return the others."""
        if not keys:
            return []
        found = compare_small(self._reader, db, keys)
        report.count(Outcome.ALREADY_COPIED, len(keys) - len(found))
        for key, difference in found.items():
            if difference is not MISSING:
                _report_conflict(difference, db, key, report)
        return [row for row in keys if found.get(row[0]) is MISSING]

    # --- large values ---

    def _write_large(self, item: Large, report: Report) -> None:
        db, key, limit = item.db, item.key, self._value_bytes_max
        if item.expires_ms != NO_EXPIRY and item.expires_ms <= self._server.now_ms():
            count_expired(self._server, report)
            return
        if self._server.is_kvnode and item.type == ZSET:
            item = item._replace(pieces=_with_warnings(item, report))
        try:
            if item.type == STRING and limit is not None and (item.length or 0) > limit:
                raise Uncopyable(f"it has {item.length:,} bytes, but value_bytes_max is {limit:,} in the target")
            difference = MISSING if self._replace else compare_large(self._reader, item)
            if difference is None:
                report.count(Outcome.ALREADY_COPIED)
            elif difference is not MISSING:
                _report_conflict(difference, db, key, report)
            elif Builder(self._server, item, replace=self._replace, transact=self._transact).write():
                report.count(Outcome.COPIED)
            else:
                _report_conflict(Difference(Outcome.DIFFERENT, "it was created during the copy"), db, key, report)
        except Vanished:
            report.count(Outcome.EXPIRED)
        except Uncopyable as error:
            report.problem(str(error), db, key)


def _report_conflict(difference: Difference, db: int, key: bytes, report: Report) -> None:
    if difference.outcome is Outcome.FAILED:
        report.problem(f"it exists in the target and cannot be compared: {difference.reason}", db, key)
    else:
        report.problem(f"it exists in the target, and {difference.reason}", db, key, Outcome.CONFLICT)


def _without_repeats(keys: list[Small]) -> Iterator[list[Small]]:
    """Split the keys so that no part has a key twice. Safety: one transaction would append a list to itself."""
    if len({row[0] for row in keys}) == len(keys):
        yield keys
        return
    part: dict[bytes, Small] = {}
    for row in keys:
        if row[0] in part:
            yield list(part.values())
            part = {}
        part[row[0]] = row
    yield list(part.values())


def _transactions(keys: list[Small]) -> Iterator[list[Small]]:
    start = arguments = 0
    for end, row in enumerate(keys, 1):
        arguments += weight(row[1], row[3])
        if arguments >= STEP_ARGUMENTS or end == len(keys):
            yield keys[start:end]
            start, arguments = end, 0


def _warn_of_differences(keys: list[Small], report: Report) -> None:
    """Tell the user about values that mean something else in kvnode."""
    for _, type, _, value in keys:
        if type == ZSET and not _NEGATIVE_ZEROS.isdisjoint(value[1::2]):
            report.warn("kvnode stores a score of -0 as 0, which sorts the same")


def _with_warnings(item: Large, report: Report) -> Iterator[Any]:
    for piece in item.pieces:
        _warn_of_differences([(item.key, item.type, item.expires_ms, piece)], report)
        yield piece
