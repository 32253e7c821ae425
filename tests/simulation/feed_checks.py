"""S26: each reply to CHANGES is what docs/reference/CHANGE_FEED.md derives from the committed log.

This module shares no code with kvnode/node/feed, and reads only the documented first number of a cursor. After a disk
rollback there is no single committed log, so a reply is compared with the log that its node has applied. A cursor from
the lost history must then get an error.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, replace
from operator import ne
from typing import Any, NamedTuple

import msgpack

from kvnode.log.record import Record
from kvnode.store.keyspace import KeySpace
from tests.simulation.model import DELETIONS, FLUSHES, WITHOUT_KEYS, effects_of
from tests.simulation.world import Violation, World
from tests.support.key_space import content

Row = list[Any]
"""A change: [seq, time_ms, database, verb, key, argument, …]."""
End = tuple[int, int]
"""The last seq and the checksum of a record, which identify the whole log up to it."""
SETTING = b"notify-keyspace-events"
START, NOW = b"0", b"$"
FOREIGN: End = (-1, 0)
"""A record that no log has."""


@dataclass(frozen=True, slots=True)
class Position:
    """A cursor, what the reader knows about it, and the options that stay the same from page to page.

    `record` is the one that holds `seq`, unless the cursor is a plain seq. `snapshot` has the rows so far, until READY.
    """

    cursor: bytes
    prefix: bytes = b""
    is_keys_only: bool = False
    seq: int = 0
    record: End | None = None
    snapshot: tuple[Row, ...] = ()


class Facts(NamedTuple):
    """The end of the committed log at one moment, and the files of one node. Its log starts after `base_seq`."""

    end: End
    base_seq: int
    checkpoints: frozenset[int]


@dataclass(slots=True)
class Call:
    """One call of CHANGES.

    `before` holds the facts when the reader sent it, and `after` those when the node sent its reply.
    """

    position: Position
    count: int
    before: Facts
    after: Facts


class Log:
    """The committed log, from which the expected replies are derived.

    For each seq, `records` has its record, and `settings` the value of notify-keyspace-events after it.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.records: list[Any] = [None]
        self.settings = [b""]

    @property
    def last_seq(self) -> int:
        return len(self.records) - 1

    def record_at(self, seq: int) -> End | None:
        if seq > self.last_seq:
            return None
        return (self.records[seq].last_seq, self.records[seq].checksum) if seq else (0, 0)

    def move_to(self, end: End) -> None:
        added: list[Record] = []
        while self.record_at(end[0]) != end:
            added.append(self._world.records[end])
            end = added[-1].first_seq - 1, added[-1].prev_checksum
        del self.records[end[0] + 1 :], self.settings[end[0] + 1 :]
        for record in reversed(added):
            for entry in record.entries:
                values = [effect[2] for _, effect in effects_of(entry) if tuple(effect[:2]) == ("SETTING", SETTING)]
                self.records.append(record)
                self.settings.append((values or self.settings)[-1])

    def entry(self, seq: int) -> Any:
        return self.records[seq].entries[seq - self.records[seq].first_seq]

    def rows(self, position: Position, to_seq: int) -> Iterator[Row]:
        """Yield the changes that a reader at this position must get, up to a seq."""
        for seq in range(position.seq + 1, to_seq + 1):
            for database, effect in effects_of(self.entry(seq)):
                for verb, key, *arguments in _visible(effect, position.prefix):
                    shown = [] if position.is_keys_only and verb != "RENAME" else arguments
                    yield [seq, self.records[seq].time_ms, database, verb.encode(), key, *shown]

    def data(self, seq: int, prefix: bytes) -> dict[tuple[int, bytes], Any]:
        found = _replayed([self.entry(each) for each in range(1, seq + 1)])
        return {key: value for key, value in found.items() if key[1].startswith(prefix)}


def _visible(effect: Any, prefix: bytes) -> list[Any]:
    verb = effect[0]
    if verb in FLUSHES:
        return [(verb, None)]
    if verb in (*WITHOUT_KEYS, "PUBLISH", "SPUBLISH"):
        return []
    if not effect[1].startswith(prefix):
        return [("RELOAD", effect[2])] if verb == "RENAME" and effect[2].startswith(prefix) else []
    if verb in DELETIONS or (verb == "RENAME" and not effect[2].startswith(prefix)):
        return [("DEL", effect[1])]
    if verb == "XLOAD":
        return [_stream_change(*effect[1:3], *pair) for pair in zip(effect[3::2], effect[4::2], strict=True)]
    return [effect]


def _stream_change(key: bytes, table: int, name: bytes, value: bytes) -> tuple[Any, ...]:
    if table == 0:
        return "XLOAD", key, b"%d-%d" % struct.unpack(">QQ", name), *msgpack.unpackb(value)
    if table == 1:
        ms, number, read = struct.unpack(">QQq", value)
        return "XGROUP", key, name, b"%d-%d" % (ms, number), b"%d" % read
    length = int.from_bytes(name[:4])
    group, rest = name[4:][:length], name[4:][length:]
    if table == 2:
        return "XCONSUMER", key, group, rest, int.from_bytes(value)
    time_ms, deliveries = struct.unpack(">qq", value[:16])
    return "XCLAIM", key, group, value[16:], time_ms, b"%d-%d" % struct.unpack(">QQ", rest), b"%d" % deliveries


def _as_entry(row: Row) -> Any:
    _, _, database, verb, key, *arguments = row
    if verb == b"XLOAD":
        arguments = [0, struct.pack(">QQ", *map(int, arguments[0].split(b"-"))), msgpack.packb(arguments[1:])]
    effect = (verb.decode(), key, *arguments)
    return ("IN", database, effect) if database else effect


def _replayed(entries: list[Any]) -> dict[tuple[int, bytes], Any]:
    """This uses the store, because model.py leaves out the contents of strings, TTLs and consumers."""
    keyspace = KeySpace()
    keyspace.apply(entries)
    return {key if isinstance(key, tuple) else (0, key): value for key, value in content(keyspace).items()}


def _require(condition: object, what: str) -> None:
    if not condition:
        raise Violation(f"S26 {what}")


class FeedChecks:
    def __init__(self, world: World) -> None:
        self._world = world
        self.log = Log(world)

    def _has_diverged(self, position: Position) -> bool:
        return position.seq > self.log.last_seq or position.record not in (None, self.log.record_at(position.seq))

    def check_diverged(self, call: Call) -> None:
        self.log.move_to(call.after.end)
        position = call.position
        was_ahead = position.record is None and position.seq > call.before.end[0]
        _require(was_ahead or self._has_diverged(position), "DIVERGED, but the cursor is in the committed log")

    def check_compacted(self, call: Call) -> None:
        position = call.position
        if position.snapshot:
            has_file = position.seq in call.before.checkpoints & call.after.checkpoints
            _require(not has_file, "COMPACTED, but the node has the checkpoint")
        else:
            seq = call.before.end[0] if position.cursor == NOW else position.seq
            _require(position.cursor != START, "COMPACTED, but the reader is starting again")
            _require(seq < call.after.base_seq, f"COMPACTED, but the node has the log after seq {call.after.base_seq}")

    def check_page(self, call: Call, cursor: bytes, rows: list[Row]) -> Position:
        """Return the reader's next position."""
        self.log.move_to(call.after.end)
        position, seq = call.position, int(cursor.partition(b"-")[0])
        _require(not self._has_diverged(position), "a page follows a cursor from another history")
        _require(max(seq, rows[-1][0] if rows else 0) <= self.log.last_seq, "a page is not committed")
        self._world.count("feed pages")
        self._world.count("feed changes", len(rows))
        least_seq = call.before.end[0] if self._world.rolled_back_at is None else 0
        if position.cursor == START or position.snapshot:
            length = next((at + 1 for at, row in enumerate(rows) if row[3] == b"READY"), len(rows))
            position, rows = self._check_snapshot_page(call, rows[:length]), rows[length:]
            if position.snapshot:
                _require(seq == 0 and cursor != position.cursor, "a snapshot's cursor has a seq or does not advance")
                return replace(position, cursor=cursor)
        elif position.cursor == NOW:
            position = replace(position, seq=rows[0][0] - 1 if rows else seq)
            _require(position.seq >= least_seq, f"$ is stale: seq {least_seq} was committed before the call")
        else:
            _require(seq > position.seq or seq >= least_seq, f"a cursor is stale: seq {least_seq} was committed")
        _require(seq >= position.seq, "the cursor goes back")
        expected = list(self.log.rows(position, seq))
        if rows != expected:
            got, logged = next(pair for pair in zip([*rows, None], [*expected, None], strict=False) if ne(*pair))
            raise Violation(f"S26 a page has {got!r:.200} where the log has {logged!r:.200}")
        _require(sum(row[0] < seq for row in rows) < call.count, "a page continues after COUNT changes")
        for row in rows:
            if row[3] in (b"RENAME", b"RELOAD", b"XLOAD", b"FLUSHDB"):
                self._world.count(f"feed changes {row[3].decode()}")
        return replace(position, cursor=cursor, seq=seq, record=self.log.record_at(seq))

    def _check_snapshot_page(self, call: Call, rows: list[Row]) -> Position:
        snapshot = (*call.position.snapshot, *rows)
        _require(snapshot and snapshot[0][2:] == [0, b"FLUSHALL", None], "a snapshot does not start with FLUSHALL")
        seq = snapshot[0][0]
        head = [seq, self.log.records[seq].time_ms if seq else 0]
        _require(all(row[:2] == head for row in rows), f"a snapshot's changes lack the seq and time {head}")
        earlier = sum(row[2:5] != rows[-1][2:5] for row in rows)
        _require(not seq or earlier < call.count, "a snapshot's page continues after COUNT changes")
        position = replace(call.position, seq=seq, record=self.log.record_at(seq), snapshot=snapshot)
        if snapshot[-1][2:] != [0, b"READY", None]:
            return position
        self._check_snapshot(position, snapshot[1:-1])
        self._world.count("feed snapshots" if seq else "feed starts without a checkpoint")
        return replace(position, snapshot=())

    def _check_snapshot(self, position: Position, rows: tuple[Row, ...]) -> None:
        expected = self.log.data(position.seq, position.prefix)
        distinct = [tuple(row) for row in rows if not position.is_keys_only or row[3] in (b"SET", b"EXPIREAT")]
        _require(len(set(distinct)) == len(distinct), "a snapshot repeats a change")
        differing = expected.keys() ^ {(row[2], row[4]) for row in rows}
        if position.is_keys_only:
            _require(all(len(row) == 5 for row in rows), "a snapshot has arguments despite KEYSONLY")
        elif not differing:
            differing = {key for key, value in _replayed([*map(_as_entry, rows)]).items() if value != expected[key]}
        _require(not differing, f"a snapshot differs from the data at seq {position.seq} in {sorted(differing)}")
