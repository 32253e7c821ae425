"""Finds the counters that clients have started again since a mistake removed them.

A counter is a whole number in a string, a hash's field or a score, whose key has no TTL. One with a TTL starts again
anyway, as in a rate limiter.

Safety: The log does not show whether a counter hands out ids. The first view of a page and the first new user can log
the same entries, so only the operator can tell. For the same reason, --match does not hide a counter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from kvclient.migration.pieces import STRING
from kvclient.migration.reading.server_source import for_each
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.point import Later, RecoveryPoint
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.scanning import Scanned, entries_after, entries_until, mistake_times
from kvnode.admin.recover.markers import STEM, is_marker
from kvnode.admin.recover.values import StoredKey
from kvnode.store.effects import Entry
from kvnode.store.verbs import deletes_key, flushed_by, key_of, keys_of, removed_names

FIRST_VALUE_MAX = 10**9
"""A larger number is no counter's first value, but a time."""
_FILTER_BYTES = 2**23

Field = bytes | None
"""A field or a member, or None for a string."""


class Restart(NamedTuple):
    """A counter, with its value before the mistake and its first known value since."""

    name: Name
    field: Field
    old: int
    new: int


def _number(text: object) -> int | None:
    return int(text) if isinstance(text, bytes) and len(text) < 20 and text.isdigit() else None


def _values(effect: Entry) -> Iterator[tuple[Field, bytes]]:
    """Yield the strings, fields and scores that an effect sets."""
    if effect[0] in ("SET", "UPD"):
        yield None, effect[2]
    elif effect[0] == "HSET":
        yield from zip(effect[2::2], effect[3::2], strict=True)
    elif effect[0] == "ZADD":
        yield from zip(effect[3::2], effect[2::2], strict=True)


def has_only_numbers(row: StoredKey) -> bool:
    """Return whether a key is a string or a hash that holds nothing but counters."""
    first = row.effects[0]
    if row.expires_ms or first[0] not in ("SET", "HSET"):
        return False
    return all(value.isdigit() for _, value in _values(first))


def logged_restarts(point: RecoveryPoint, later: Later, after_seq: int) -> list[Restart]:
    """Return the restarts after a seq. The whole history is read only if clients have written numbers since."""
    written = bytearray()  # A filter by the hash of a name, which has a fixed size and few false positives.
    for _, _, effects in entries_after(after_seq, later()):
        if not any(map(is_marker, effects)):
            for db, effect in effects:
                if any(len(value) < 10 and value.isdigit() for _, value in _values(effect)):
                    written = written or bytearray(_FILTER_BYTES)
                    written[hash((db, key_of(effect))) % _FILTER_BYTES] = 1
    if not written:
        return []
    counters = _Counters(point, written)
    for entry in chain(entries_until(point, point.seq), entries_after(point.seq, later())):
        counters.apply(entry)
        if entry.seq <= after_seq:
            counters.restarts.clear()
    return counters.restarts


class _Counters:
    """Follows the numbers in the keys that pass a filter through a history."""

    def __init__(self, point: RecoveryPoint, wanted: bytearray) -> None:
        self.restarts: list[Restart] = []
        self._point, self._wanted, self._times = point, wanted, mistake_times(point)
        self._numbers: dict[Name, dict[Field, int]] = {}
        self._timed: set[Name] = set()
        self._removed: dict[tuple[Name, Field], tuple[int, bool]] = {}
        """The last value of each removed counter, and whether the recovery undoes that removal."""

    def apply(self, entry: Scanned) -> None:
        for db, effect in entry.effects:
            if not keys_of(effect):
                flushed = flushed_by(db, effect)
                for name in [name for name in self._numbers if name[0] in flushed] if flushed else ():
                    self._remove(entry, name, None)
            elif self._wanted[hash(name := (db, key_of(effect))) % _FILTER_BYTES] and STEM not in name[1]:
                self._apply_to_key(entry, name, effect)

    def _apply_to_key(self, entry: Scanned, name: Name, effect: Entry) -> None:
        verb = effect[0]
        if verb == "EXPIREAT" and name in self._numbers:
            self._timed.add(name)
        elif verb in ("SET", "PERSIST"):
            self._timed.discard(name)
        elif deletes_key(effect) or verb in ("HDEL", "ZREM"):
            self._remove(entry, name, removed_names(effect) or None)
        for field, text in _values(effect):
            number = _number(text)
            old, is_undone = self._removed.pop((name, field), (0, False))
            if number is not None and old and not any(map(is_marker, entry.effects)):
                # An equal value counts too, unless it is routine or more likely a constant among fields.
                counts_equal = is_undone and (field is None or number == 1)
                if number < min(old + counts_equal, FIRST_VALUE_MAX):
                    self.restarts.append(Restart(name, field, old, number))
            if not number:
                self._numbers.get(name, {}).pop(field, None)
            elif entry.seq <= self._point.last_seq or (self._point.undone and entry.time_ms in self._times):
                self._numbers.setdefault(name, {})[field] = number

    def _remove(self, entry: Scanned, name: Name, fields: Sequence[Field] | None) -> None:
        """Remove some fields of a key, or all for None."""
        point, numbers = self._point, self._numbers.get(name, {})
        is_undone = entry.seq in point.undone if point.undone else entry.seq > point.seq
        is_lost = (is_undone or entry.time_ms in self._times) and name not in self._timed
        for field in [*numbers] if fields is None else fields:
            if (old := numbers.pop(field, 0)) and is_lost:
                self._removed[name, field] = old, is_undone
        if not numbers:
            self._numbers.pop(name, None)
            self._timed.discard(name)


def live_restarts(server: Server, rows: list[StoredKey], counts: Callable[[int, int], bool]) -> Iterator[Restart]:
    """Yield the restarts of lost strings that the log may not show. `rows` are of one database.

    `counts` tells whether a live number counts as a restart of an old one."""
    old = {row.name: number for row in rows if row.type == STRING and (number := _number(row.plain_string))}
    if not old or not server.ask(rows[0].db, b"EXISTS", *old):
        return
    for key, reply in zip(old, server.each(rows[0].db, for_each([*old], b"GETRANGE", b"0", b"20")), strict=True):
        if (new := _number(reply)) is not None and new < FIRST_VALUE_MAX and counts(new, old[key]):
            yield Restart((rows[0].db, key), None, old[key], new)
