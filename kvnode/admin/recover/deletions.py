"""Lists the flushes and deletions in a log.

The log does not say which client deleted a key. Deletions therefore count as one burst if they follow each other
closely and their keys have the same prefix, which separates a runaway script from the application's routine.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain

from kvclient.migration.pieces import TEMPORARY_PATTERN, is_temporary
from kvclient.migration.servers.receipts import RECEIPTS
from kvnode.admin.backup.source import LogSource
from kvnode.store.database import DATABASES
from kvnode.store.effects import Entry, unwrap
from kvnode.store.glob import matcher
from kvnode.store.keyspace import KEY_EFFECTS

Name = tuple[int, bytes]
"""The number of a database and a key in it."""

KEY_MS, PAUSE_MS_MAX = 250, 3000
"""Each deleted key extends its burst by KEY_MS, to at most PAUSE_MS_MAX after that deletion."""
LARGE_KEYS = 100
LISTED_MAX = 5
"""The limit for each of flushes, large deletions and small deletions."""
_PREFIX = re.compile(rb"[A-Za-z_-]{1,40}[:/.]")


class Scope:
    """The keys that --match and --db allow."""

    def __init__(self, pattern: bytes | None, db: int | None) -> None:
        self.pattern, self.db = pattern, db
        self._matches = None if pattern is None else matcher(pattern)

    def among(self, db: int, keys: list[bytes]) -> list[bytes]:
        if self.db not in (None, db):
            return []
        if TEMPORARY_PATTERN.strip(b"*") in b"".join(keys):
            keys = [key for key in keys if not is_temporary(key)]
        # Safety: Old receipts would make the leader redeliver jobs, or displace those of the running ones.
        return [key for key in (filter(self._matches, keys) if self._matches else keys) if key != RECEIPTS]


def effects_in(entry: Entry) -> list[tuple[int, Entry]]:
    return [*map(unwrap, entry[1])] if entry[0] == "TX" else [unwrap(entry)]


def removed_by(effects: Iterable[tuple[int, Entry]]) -> tuple[set[int], list[Name]]:
    """Return the databases that an entry flushes, and the keys that it deletes without creating them again."""
    flushed: set[int] = set()
    deleted: dict[Name, None] = {}
    for db, effect in effects:
        verb = effect[0]
        if verb == "DEL":
            deleted[db, effect[1]] = None
        elif verb in ("FLUSHALL", "FLUSHDB"):
            flushed.update([db] if verb == "FLUSHDB" else range(DATABASES))
        elif deleted and (verb in KEY_EFFECTS or verb == "RENAME"):
            deleted.pop((db, effect[2 if verb == "RENAME" else 1]), None)
    return flushed, [*deleted]


def flush_seqs(source: LogSource, scope: Scope) -> Iterator[int]:
    for record in source.records():
        if b"FLUSH" in record.raw:
            for seq, entry in enumerate(record.entries, record.first_seq):
                if _flush_name(removed_by(effects_in(entry))[0], scope):
                    yield seq


def _flush_name(flushed: set[int], scope: Scope) -> str:
    if not flushed or scope.db not in (None, *flushed):
        return ""
    return "FLUSHALL" if len(flushed) == DATABASES else f"FLUSHDB of database {', '.join(map(str, sorted(flushed)))}"


@dataclass(slots=True)
class Deletion:
    """A flush, or a burst of `keys` deletions with one `prefix`, during which `others` keys were deleted too."""

    first_seq: int
    last_seq: int
    time_ms: int
    flush: str = ""
    prefix: bytes = b""
    example: Name = (0, b"")
    keys: int = 0
    others: int = 0
    deleted_before: int = 0
    open_until_ms: int = 0


def recent_deletions(source: LogSource, scope: Scope, report: Callable[[int], None]) -> tuple[list[Deletion], int]:
    """Return the latest deletions of each size in log order, and the number of those that are left out."""
    latest: dict[tuple[bool, bool], list[Deletion]] = {}
    total = 0
    for deletion in _bursts(source, scope, report):
        total += 1
        similar = latest.setdefault((bool(deletion.flush), deletion.keys >= LARGE_KEYS), [])
        similar[:] = sorted([*similar, deletion], key=lambda each: each.last_seq)[-LISTED_MAX:]
    listed = sorted(chain.from_iterable(latest.values()), key=lambda each: each.first_seq)
    return listed, total - len(listed)


def _bursts(source: LogSource, scope: Scope, report: Callable[[int], None]) -> Iterator[Deletion]:
    bursts: dict[bytes, Deletion] = {}
    deleted = checked_ms = 0
    for seq, time_ms, flush, keys in _removals(source, scope, report):
        if flush or time_ms != checked_ms:
            checked_ms = time_ms
            ended = [prefix for prefix, burst in bursts.items() if flush or burst.open_until_ms < time_ms]
            yield from map(bursts.pop, ended)
        if flush:
            yield Deletion(seq, seq, time_ms, flush)
            continue
        found = _PREFIX.match(keys[0][1]) if scope.pattern is None else None
        prefix = found[0] if found and all(key.startswith(found[0]) for _, key in keys) else b""
        if prefix not in bursts:
            bursts[prefix] = Deletion(seq, seq, time_ms, prefix=prefix, example=keys[0], deleted_before=deleted)
        burst = bursts[prefix]
        deleted += len(keys)
        burst.keys += len(keys)
        burst.last_seq, burst.others = seq, deleted - burst.deleted_before - burst.keys
        burst.open_until_ms = min(max(burst.open_until_ms, time_ms) + KEY_MS * len(keys), time_ms + PAUSE_MS_MAX)
    yield from bursts.values()


def _removals(
    source: LogSource, scope: Scope, report: Callable[[int], None]
) -> Iterator[tuple[int, int, str, list[Name]]]:
    """Yield the seq, time, flush and deleted keys of each entry that has any, apart from keys that had expired."""
    expiries = _Expiries(source.end_ms)
    for block in source.state.blocks() if source.state else ():
        expiries.apply(map(unwrap, block))
    for record in source.records():
        report(record.size)
        may_remove = b"DEL" in record.raw or b"FLUSH" in record.raw
        for seq, entry in enumerate(record.entries, record.first_seq):
            effects = effects_in(entry)
            if may_remove:
                flushed, keys = removed_by(effects)
                keys = [
                    key for key in keys if not expiries.is_due(key, record.time_ms) and scope.among(key[0], [key[1]])
                ]
                if (flush := _flush_name(flushed, scope)) or keys:
                    yield seq, record.time_ms, flush, keys
            expiries.apply(effects)


class _Expiries:
    """An expiry is logged as a DEL. This holds the expiry times up to `end_ms`, by the hash of the key."""

    def __init__(self, end_ms: int) -> None:
        self._end_ms = end_ms
        self._times: list[dict[int, int]] = [{} for _ in range(DATABASES)]

    def is_due(self, name: Name, time_ms: int) -> bool:
        return 0 < self._times[name[0]].get(hash(name[1]), 0) <= time_ms

    def apply(self, effects: Iterable[tuple[int, Entry]]) -> None:
        for db, effect in effects:
            verb, times = effect[0], self._times[db]
            if verb == "EXPIREAT" and effect[2] <= self._end_ms:
                times[hash(effect[1])] = effect[2]
            elif verb in ("SET", "DEL", "PERSIST", "EXPIREAT"):
                times.pop(hash(effect[1]), None)
            elif verb == "RENAME":
                times[hash(effect[2])] = times.pop(hash(effect[1]), 0)
            elif verb in ("FLUSHDB", "FLUSHALL"):
                for each in [times] if verb == "FLUSHDB" else self._times:
                    each.clear()
