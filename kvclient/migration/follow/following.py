"""--follow: copies a Redis server that is in use, and then, in rounds, the keys that have changed.

It copies values and never replays commands. A key that expires in the target while the source extends its TTL is
therefore simply copied again. The target is consistent only after a last round during which nothing was written.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice, pairwise
from typing import NamedTuple

from kvclient.migration.exclusion import NAMES_MAX
from kvclient.migration.follow.mirror import Mirror
from kvclient.migration.follow.other_writers import OtherWriters
from kvclient.migration.follow.tracking import Tracker
from kvclient.migration.pieces import (
    BATCH_KEYS,
    NO_EXPIRY,
    STREAM,
    Batch,
    Large,
    Libraries,
    Outcome,
    Problem,
    Report,
    is_temporary,
)
from kvclient.migration.reading.changes import is_race
from kvclient.migration.reading.server_source import ServerSource, for_each
from kvclient.migration.servers.activity import Activity, active_clients
from kvclient.migration.servers.server import Server
from kvclient.migration.writing.verifying import Verification

ROUND_S = 1.0
"""The shortest time between the starts of two ordinary rounds."""
QUIET_S = 1.0
"""The last round lasts at least this long, because a round of milliseconds would miss most forgotten writers."""
GROWING_ROUNDS = 3
EXAMPLES = 5


class Round(NamedTuple):
    """The result of one round of copying changed keys.

    `last_round_seconds` is an estimate, and `failed` counts the keys and libraries that cannot be copied.
    """

    number: int
    keys: int
    seconds: float
    last_round_seconds: float
    failed: int


class Writes(NamedTuple):
    """Examples of the keys that were written during a last round, and of the clients that were active."""

    keys: list[bytes]
    clients: list[str]


def is_falling_behind(rounds: list[Round]) -> bool:
    """Short rounds grow only because the load does."""
    latest = rounds[-GROWING_ROUNDS - 1 :]
    grown = [new.keys > 1.05 * old.keys and new.seconds > max(old.seconds, ROUND_S) for old, new in pairwise(latest)]
    return sum(grown) == GROWING_ROUNDS


def _expiring_hashes(keyspace: str) -> int:
    return sum(map(int, re.findall(r"(?:subexpiry|keys_with_volatile_items)=(\d+)", keyspace)))


class Follower:
    """One run of `kvclient import --follow`.

    `tracker` must have started before the first key is read. All methods raise MigrationError.

    Pass the items of `source.read(databases, follower.attempts)` to `copy`, call `round` until the writers have
    stopped, and then `last_round`. If `writes` returns None after that, `finish` ends the run.
    """

    def __init__(
        self,
        source: ServerSource,
        target: Server,
        tracker: Tracker,
        others: OtherWriters,
        databases: Collection[int] | None,
        report: Report,
        foresee: Callable[[Problem], None],
    ) -> None:
        """`foresee` gets each failure at once. `report` gets only those that remain after the last round."""
        self._source, self._tracker, self._databases = source, tracker, databases
        self._report, self._foresee = report, foresee
        self._activity, self._others = Activity(*source.servers), others
        self._mirror, self._target = Mirror(target, others, databases, report), ServerSource(target)
        self.attempts = Report(self._note)
        self.rounds = 0
        self._pending: set[bytes] = set()
        """Names for the next round, besides those that the tracker holds."""
        self._failures: dict[bytes | None, set[Problem]] = {}
        self._streams: dict[bytes, float] = {}
        """The name of every stream, with the time that copying it took."""
        self._large: dict[tuple[int, bytes], tuple[int, float]] = {}
        """The length that a large value had when it was last copied, and the time that this took."""
        self._libraries: Libraries | None = None
        self._count_before = self._activity.check()
        self._quiet_since = 0.0

    def _note(self, message: Problem | str) -> None:
        if isinstance(message, str):
            self._report.warn(message)
            return
        self._failures.setdefault(message.key, set()).add(message)
        if message.key is not None and is_race(message.reason):
            self._pending.add(message.key)
        else:
            self._foresee(message)

    def copy(self, items: Iterable[Batch | Large]) -> None:
        """Make the first copy. It includes the libraries, so that a refusal is known before the writers stop."""
        self._write(items)
        self._copy_libraries()

    def _changed(self) -> set[bytes]:
        names = self._tracker.take()
        self._source.check()  # Safety: a slot may have moved to a primary that is not tracked.
        return set(self._source.exclusion.keep(names))

    def round(self) -> Round:
        begin = time.monotonic()
        self._others.check_if_available()
        changed = self._changed()
        self._activity.check()
        names, self._pending = changed | self._pending, set()
        later_s = self._copy_again(names, changed)
        later_s += sum(seconds for name, seconds in self._streams.items() if name not in names)
        self.rounds += 1
        seconds = time.monotonic() - begin
        failed = sum(not is_race(each.reason) for problems in self._failures.values() for each in problems)
        return Round(self.rounds, len(names), seconds, max(QUIET_S, seconds + later_s), failed)

    def last_round(self) -> None:
        # Safety: the count comes first, so that each write is either among the names or counted by `writes`.
        self._count_before, self._quiet_since = self._activity.check(), time.monotonic()
        names, self._pending = self._changed() | self._pending, set()
        names.update(self._streams)  # Safety: tracking misses changes to consumer groups.
        names.update(name for name in self._failures if name is not None)
        self._copy_again(names, ())
        self._copy_libraries()
        self.rounds += 1
        time.sleep(max(0, self._quiet_since + QUIET_S - time.monotonic()))

    def writes(self) -> Writes | None:
        """Return None if no client has written since the last round began. Otherwise the rounds can continue."""
        self._pending |= self._changed()
        before, after = self._count_before, self._activity.check()
        if after == before:
            return None
        # Safety: excluded keys raise the count too, but each other name needs an expiry or eviction to explain it.
        is_unexplained = len(self._pending) > after.removals - before.removals
        is_counted = after.saves == before.saves and not self._source.exclusion.names
        if (is_counted or is_unexplained) and self._databases is None:
            keys = list(islice(self._existing(self._pending), EXAMPLES)) or list(islice(self._pending, EXAMPLES))
        else:  # A save, or a write to another database or an excluded key, may have changed the count.
            keys = list(islice(self._different(self._pending | self._streams.keys()), EXAMPLES))
            if not keys and self._source.libraries(self.attempts) == self._libraries:
                return None
        seconds = time.monotonic() - self._quiet_since
        clients = [client for server in self._source.servers for client in active_clients(server, seconds)]
        return Writes(keys, clients[:EXAMPLES])

    def finish(self, report: Report) -> None:
        """Count the target's keys and the remaining failures in `report`."""
        self._mirror.finish(report)
        report.count(Outcome.COPIED, self._target.count(self._databases) or 0)
        report.libraries = self.attempts.libraries
        report.unchecked |= self.attempts.unchecked | self._report.unchecked
        report.has_problems |= bool(report.unchecked)
        for problems in self._failures.values():
            for each in problems:
                report.problem(each.reason, each.db, each.key, each.outcome)
        if not self._failures and not self._source.has_skipped and len(self._source.exclusion.names) < NAMES_MAX:
            self._compare_counts(report)

    def _compare_counts(self, report: Report) -> None:
        """Unlike --verify, this takes no time. Keys with a TTL are left out, because Redis counts expired ones too."""
        self._target.server.refresh_info()
        infos = [server.info for server in (*self._source.servers, self._target.server)]
        excluded_max = len(self._source.exclusion.names) * len(self._source.servers)
        used = {int(name[2:]) for info in infos for name in info if re.fullmatch(r"db\d+", name)}
        for db in (self._databases or sorted(used)) if all(infos) else ():
            found = (re.match(r"keys=(\d+),expires=(\d+)", info.get(f"db{db}", "")) for info in infos)
            *parts, ours = (int(each[1]) - int(each[2]) if each else 0 for each in found)
            # A hash disappears with its last field, although it has no TTL.
            *their_hashes, our_hashes = (_expiring_hashes(info.get(f"db{db}", "")) for info in infos)
            theirs, hashes = sum(parts), max(sum(their_hashes), our_hashes)
            if not -hashes <= theirs - ours <= hashes + excluded_max + self._others.evicted[db]:
                report.incomplete(
                    f"database {db} has {theirs:,} keys without a TTL in the source, but {ours:,} in the target. Has "
                    "another client written to the target? --verify-only names the keys"
                )

    # --- copying ---

    def _batches(self, names: Iterable[bytes]) -> Iterator[tuple[int, list[bytes]]]:
        """Safety: tracking names no database, so each name stands for a key in all that either side uses."""
        keys = [name for name in names if not is_temporary(name)]
        for db in self._databases or sorted(self._source.sizes().keys() | self._mirror.used):
            for start in range(0, len(keys), BATCH_KEYS):
                yield db, keys[start : start + BATCH_KEYS]

    def _copy_again(self, names: set[bytes], busy: Collection[bytes]) -> float:
        """Large values in `busy` wait for a round in which they have not changed. Return the time that they need."""
        later_s = 0.0

        def items(db: int, keys: list[bytes]) -> Iterator[Batch | Large]:
            nonlocal later_s

            def unread(key: bytes, reason: str | None) -> None:
                self._large.pop((db, key), None)
                if reason is not None:
                    self.attempts.problem(reason, db, key)

            for item in self._source.fetch(db, keys, unread):
                if isinstance(item, Large) and item.key in busy:
                    length, seconds = self._large.get((db, item.key), (0, 0.0))
                    if item.length and item.length <= 2 * length:  # A value that has doubled is timed again.
                        self._pending.add(item.key)  # Safety: it may never change again.
                        later_s += seconds * item.length / length
                        continue
                yield item

        for name in names:
            self._failures.pop(name, None)
            self._streams.pop(name, None)
        for db, keys in self._batches(names):
            if db in self._mirror.used:  # Safety: no old value may stay if the new one is gone, expired or refused.
                self._mirror.delete(db, keys)
            self._write(items(db, keys))
        return later_s

    def _write(self, items: Iterable[Batch | Large]) -> None:
        begin = time.monotonic()
        for item in items:
            self._tracker.check()
            self._mirror.write(item, self.attempts)
            seconds = time.monotonic() - begin
            begin += seconds
            if isinstance(item, Batch):
                streams = [row[0] for row in item.keys if row[1] == STREAM]
            else:
                streams = [item.key] if item.type == STREAM else []
                if item.key in self._pending or item.key not in self._failures:
                    self._large[item.db, item.key] = item.length or 0, seconds
            for name in streams:
                self._streams[name] = self._streams.get(name, 0) + seconds / len(streams)

    def _copy_libraries(self) -> None:
        self._failures.pop(None, None)
        self.attempts.libraries = 0
        self._libraries = self._source.libraries(self.attempts)
        if self._libraries is not None:
            self._mirror.write_libraries(self._libraries, self.attempts)

    # --- telling writes from expiry ---

    def _existing(self, names: set[bytes]) -> Iterator[bytes]:
        for db, keys in self._batches(names):
            for server, part in self._source.by_server(keys).items():
                replies = server.each(db, for_each(part, b"EXISTS"))
                yield from (key for key, exists in zip(part, replies, strict=True) if exists)

    def _different(self, names: set[bytes]) -> Iterator[bytes]:
        """Yield the names whose copies are out of date for another reason than expiry or a lasting failure."""
        lasting = {each.key for problems in self._failures.values() for each in problems if not is_race(each.reason)}
        for db, keys in self._batches(names - lasting):
            found: list[Problem | str] = []
            unread: dict[bytes, str | None] = {}
            verification = Verification(self._target, Report(found.append))
            for item in self._source.fetch(db, keys, unread.__setitem__):
                verification.compare(item)
            yield from (each.key for each in found if isinstance(each, Problem) and each.key is not None)
            yield from (key for key, reason in unread.items() if reason is not None)
            gone = [key for key, reason in unread.items() if reason is None and db in self._mirror.used]
            times = self._target.server.each(db, for_each(gone, b"PEXPIRETIME"))
            now_ms = self._source.server.now_ms()
            for key, expires_ms in zip(gone, times, strict=True):
                if isinstance(expires_ms, int) and (expires_ms == NO_EXPIRY or expires_ms > now_ms):
                    yield key
