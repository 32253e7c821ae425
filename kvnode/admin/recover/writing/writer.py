"""Writes the steps of a plan in order, each at most once.

Safety: A retry or a later run must not write a step again, because a client may have changed or consumed its key. Each
transaction therefore stores the number of its last step in a marker, and leaves out the steps up to the stored one.
It watches the marker, which cancels an earlier attempt that is still on its way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from kvclient.migration.pieces import (
    PIECE_BYTES,
    STEP_SUFFIX,
    STREAM,
    STRING,
    MigrationError,
    Uncopyable,
    temporary_name,
)
from kvclient.migration.reading.paging import Vanished
from kvclient.migration.reading.server_source import for_each
from kvclient.migration.servers.server import Interrupted, Rejected, Server
from kvclient.migration.writing.building import Builder
from kvclient.replies import ErrorReply
from kvclient.wire import pack
from kvnode.admin.errors import Failure
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.lost.job_data import MissingData
from kvnode.admin.recover.markers import MARKER_S, Markers, step_in
from kvnode.admin.recover.values import StoredKey, as_command, as_large, ends_ms
from kvnode.admin.recover.writing.differences import live_types
from kvnode.admin.recover.writing.merging import merge_commands
from kvnode.admin.recover.writing.streams import StreamMerge

PARTIAL_S = 3600
"""How long an unfinished large value outlives a recovery that is never continued."""


@dataclass(slots=True)
class Outcome:
    """What has become of the keys of a plan.

    `earlier` counts the keys that an earlier run has handled, or an attempt whose reply was lost."""

    written: int = 0
    earlier: int = 0
    expired: int = 0
    existing: Tally = field(default_factory=Tally)
    held_back: Tally = field(default_factory=Tally)


class OutdatedPlan(Failure):
    """The cluster has changed in a way that needs a new plan."""


class _Handled(Uncopyable):
    """The marker has passed the large value."""


class _Step(NamedTuple):
    """A row of the plan. `command` writes a whole key, and `keys` is 0 if the previous step has the same key."""

    number: int
    row: StoredKey
    command: bytes | None
    keys: int


class Writer:
    """Writes batches of steps to the cluster, in transactions that also record its progress.

    It notes in `job` what it has left out, and then calls `save`. `show_failure` gets each refused key, and why."""

    def __init__(
        self,
        server: Server,
        job: Job,
        save: Callable[[], None],
        show_failure: Callable[[Name, str], None],
        *,
        replace: bool,
    ) -> None:
        self._server, self._job, self._save, self._show_failure, self._replace = (
            server,
            job,
            save,
            show_failure,
            replace,
        )
        self._markers = Markers(server, job)
        self._names = self._markers.names()
        self._skipped = set(job.skipped)
        self._missing_data = MissingData()
        self._last_failed: Name | None = None
        self.outcome = Outcome()
        limit = server.ask(server.selected_db, b"CONFIG", b"GET", b"value_bytes_max")
        self._bytes_max = min(PIECE_BYTES, int(limit[1])) if isinstance(limit, list) else PIECE_BYTES

    def write(self, batches: Iterable[list[StoredKey]], report: Callable[[int], None]) -> None:
        """Write the batches of a plan.

        A second thread prepares the next batch. `report` gets the sizes. Raises the errors of `explained`."""
        writes, done = self._prepared(batches), 0
        with ThreadPoolExecutor(1) as pool:
            ahead = pool.submit(lambda: next(writes, None))
            while prepared := ahead.result():
                ahead = pool.submit(lambda: next(writes, None))
                count, write = prepared
                done += count
                self._job.attempted = max(self._job.attempted, done)
                self._save()
                write()
                report(count)

    def _prepared(self, batches: Iterable[list[StoredKey]]) -> Iterator[tuple[int, Callable[[], None]]]:
        done, previous = 0, None
        for batch in batches:
            if msetnx := self._as_msetnx(batch, done):
                yield len(batch), partial(self._write_strings, batch, done, msetnx)
            else:
                yield len(batch), partial(self._write_each, self._steps(batch, done, previous))
            done, previous = done + len(batch), batch[-1][:2]

    def _as_msetnx(self, batch: list[StoredKey], done: int) -> bytes | None:
        """Return one command for a batch of plain strings, or None for any other batch.

        MSETNX is much faster than a command for each key. It also creates the next marker, unless a key exists."""
        strings = [value for row in batch if (value := row.plain_string) is not None]
        if self._replace or len(strings) < len(batch):
            return None
        pairs = [word for row, value in zip(batch, strings, strict=True) for word in (row.name, value)]
        marker = self._names[batch[0].db] + STEP_SUFFIX, self._markers.value(done + len(batch))
        return pack((b"MSETNX", *pairs, *marker)) if max(map(len, pairs)) <= self._bytes_max else None

    def _steps(self, batch: list[StoredKey], done: int, previous: Name | None) -> list[_Step]:
        steps = []
        for number, row in enumerate(batch, done + 1):
            command = None if row.merges else as_command(row, self._bytes_max, replace=self._replace)
            steps.append(_Step(number, row, command, row[:2] != previous))
            previous = row[:2]
        return steps

    def _transact(
        self, db: int, watched: list[bytes], reads: list[bytes], plan: Callable[[int, list[Any]], list[bytes]]
    ) -> list[Any]:
        """Like Server.transact, but `plan` also gets the last step that is done."""

        def with_marker(replies: list[Any]) -> list[bytes]:
            if replies[0] is None:
                raise MigrationError(
                    f"the recovery's marker key in database {db} was deleted, by another flush or by another "
                    "recovery. If keys are still missing, repeat the command"
                )
            return plan(step_in(replies[0]), replies[1:])

        marker = self._names[db]
        return self._server.transact(db, [marker, *watched], [pack((b"GET", marker)), *reads], with_marker)

    def _advance(self, step: _Step) -> bytes:
        return bytes(pack((b"SET", self._names[step.row.db], self._markers.value(step.number), b"EX", MARKER_S)))

    def _write_strings(self, batch: list[StoredKey], before: int, msetnx: bytes) -> None:
        db = batch[0].db
        next_marker = self._names[db] + STEP_SUFFIX
        commands = [msetnx, pack((b"EXPIRE", next_marker, MARKER_S)), pack((b"RENAME", next_marker, self._names[db]))]
        if self._transact(db, [], [], lambda done, _: commands if done <= before else [])[:1] == [1]:
            self.outcome.written += len(batch)
        else:
            self._write_each(self._steps(batch, before, None))

    def _write_each(self, steps: list[_Step]) -> None:
        small: list[_Step] = []
        for step in steps:
            row = step.row
            if step.number in self._skipped:
                self._missing_data.add(row, is_refused=bool(self._job.failed))
            elif self._missing_data.is_needed_by(row):
                self._hold_back(step)
            elif step.command or (row.merges and row.type != STREAM):
                small.append(step)
            else:
                self._write_small(small)
                small = []
                self._write_large(step)
        self._write_small(small)

    def _write_small(self, steps: list[_Step]) -> None:
        if not steps:
            return
        db, outcome = steps[0].row.db, self.outcome
        last_counter = 0 if self._replace else self._job.counters
        counters = {step.row.name: step.number for step in steps if step.number <= last_counter and not step.row.merges}
        # Safety: A merge sets the old TTL only on a key that it creates. A busy key would abort every WATCH.
        expiring = {step.row.name for step in steps if step.row.merges and step.row.expires_ms}
        watched = [*counters, *expiring - live_types(self._server, db, [*expiring]).keys()]
        left = steps
        sent: list[tuple[_Step, list[bytes]]] = []

        def plan(done: int, exist: list[Any]) -> list[bytes]:
            nonlocal left, sent
            now_ms = self._server.now_ms()
            missing = {key for key, exists in zip(watched, exist, strict=True) if not exists}
            left = [step for step in steps if step.number > done]
            if any(number > done and key not in missing for key, number in counters.items()):
                raise OutdatedPlan("a client has restarted a counter since the preview")
            # Safety: With --replace, an expiry time in the past would delete the current key.
            sent = [(step, _commands(step, now_ms, missing)) for step in left if not 0 < ends_ms(step.row) <= now_ms]
            return [*(each for _, commands in sent for each in commands), self._advance(steps[-1])] if sent else []

        results = self._transact(db, watched, for_each(watched, b"EXISTS"), plan)
        self._server.check(results[-1:])
        keys_left = sum(step.keys for step in left)
        outcome.earlier += sum(step.keys for step in steps) - keys_left
        outcome.expired += keys_left - sum(step.keys for step, _ in sent)
        replies = iter(results)
        for step, commands in sent:
            errors = [each for each in islice(replies, len(commands)) if each is None or isinstance(each, ErrorReply)]
            if not errors:
                outcome.written += step.keys
            elif errors[0] is None or errors[0].startswith(("BUSYKEY", "WRONGTYPE")):
                self._leave_alone(step)
            else:
                self._fail(step, self._server.refusal(errors[0]))

    def _hold_back(self, step: _Step) -> None:
        if self._job.failed:
            self._fail(step, "it has the id of a job whose data was refused, and a worker would drop that job")
        else:
            self.outcome.held_back.add(step.row.db, [step.row.name] * step.keys)
            self._job.skipped.append(step.number)

    def _leave_alone(self, step: _Step) -> None:
        self.outcome.existing.add(step.row.db, [step.row.name] * step.keys)
        self._job.skipped.append(step.number)
        self._job.mergeable += not step.row.merges and step.row.type != STRING
        self._missing_data.add(step.row, is_refused=False)

    def _fail(self, step: _Step, reason: str) -> None:
        job, row = self._job, step.row
        job.skipped.append(step.number)
        self._missing_data.add(row, is_refused=True)
        if row[:2] != self._last_failed:
            self._last_failed = row[:2]
            if row.merges and row.type == STREAM:
                job.unmerged_streams.append(step.number)
            else:
                job.failed += 1
            self._show_failure(row[:2], reason)
        self._save()

    def _write_large(self, step: _Step) -> None:
        row = step.row
        db, key, expires_ms, replaces = row.db, row.name, ends_ms(row), self._replace or row.merges
        temporary = [temporary_name(key), temporary_name(key) + STEP_SUFFIX]

        def transact(db: int, keys: list[bytes], reads: list[bytes], build: Callable[..., list[bytes]]) -> list[Any]:
            def plan(done: int, replies: list[Any]) -> list[bytes]:
                if step.number <= done:
                    raise _Handled
                if 0 < expires_ms <= self._server.now_ms():
                    raise Vanished
                commands = build(replies)
                if key in keys and merge:
                    commands = [pack(merge.last_command(self._names[db], self._markers.value(step.number)))]
                elif key in keys:  # Safety: This is the rename, which must not pass the temporary key's TTL on.
                    commands = [pack((b"PERSIST", temporary[0])), *commands, self._advance(step)]
                return [*commands, *(pack((b"EXPIRE", name, PARTIAL_S)) for name in temporary)]

            # A busy key would abort every attempt to replace it.
            return self._transact(db, [each for each in keys if each != key or not replaces], reads, plan)

        try:
            merge = StreamMerge(self._server, row) if row.merges else None
            if Builder(
                self._server, as_large(merge.row if merge else row), replace=replaces, transact=transact
            ).write():
                self.outcome.written += 1
            else:
                self._leave_alone(step)
        except _Handled:
            self.outcome.earlier += 1
        except Vanished:
            self.outcome.expired += 1
        except Uncopyable as error:
            if isinstance(error, Rejected) and error.reply.startswith("NOPERM") and not row.merges:
                raise
            self._fail(step, str(error))
        except BaseException:  # At maxmemory, the unfinished value would keep the clients from writing.
            self._server.close()
            with suppress(Interrupted, MigrationError):
                self._server.exchange(db, [pack((b"DEL", *temporary))])
            raise


def _commands(step: _Step, now_ms: int, missing: set[bytes]) -> list[bytes]:
    if step.command:
        return [step.command]
    expire = [(b"PEXPIREAT", step.row.name, step.row.expires_ms)] if step.row.name in missing else []
    return [pack(command) for command in (*merge_commands(step.row, now_ms), *expire)]
