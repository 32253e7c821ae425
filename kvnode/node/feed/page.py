"""Turns the effects in the log into the changes of one reply, as docs/reference/CHANGE_FEED.md specifies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvnode.net.replies import NULL_BYTES, encode
from kvnode.node.feed.request import Cursor, FeedRequest
from kvnode.node.feed.scope import Scope
from kvnode.packing import unpack_fields
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KEY_EFFECTS
from kvnode.store.types.stream_value import DELIVERY, DELIVERY_BYTES, GROUP, ID_BYTES, SEEN, format_id
from kvnode.store.verbs import DELETIONS

PAGE_BYTES = 1024 * 1024
"""A page ends once it has this size, or once this much was examined for it. Tests lower it."""
SLICE_WORK = 1_000
"""The work between two pauses. Its unit is one small effect, which takes about a microsecond."""
WORK_SHIFT: Final = 7
"""One unit of work equals 128 bytes of output, or as many steps of matching a pattern."""
FLUSHES: Final = ("FLUSHALL", "FLUSHDB")

_VERBS: Final = {verb: encode(verb, 2) for verb in (*KEY_EFFECTS, *FLUSHES, "RENAME", "RELOAD", "READY")}


class Page:
    """The changes that one reply to CHANGES returns.

    `rows` holds the encoded changes up to `cursor`, followed by those of the entry that is being added."""

    def __init__(self, request: FeedRequest, scope: Scope, protocol: int, bytes_max: int) -> None:
        self.cursor: Cursor = request.cursor
        self.scope = scope
        self.count_max = request.count
        self.bytes_max = bytes_max
        self.rows: list[bytes] = []
        self.size = self.examined_bytes = 0
        self._is_keys_only = request.is_keys_only
        self._protocol = protocol
        self._page_bytes: int = PAGE_BYTES
        self._effects = 0
        self._paused_work = 0  # the value of `work` at the end of the last slice

    @property
    def is_full(self) -> bool:
        return len(self.rows) >= self.count_max or self.size >= min(self._page_bytes, self.bytes_max)

    @property
    def unexamined_bytes(self) -> int:
        return self._page_bytes - self.examined_bytes

    @property
    def work(self) -> int:
        return self._effects + ((self.size + self.scope.steps) >> WORK_SHIFT)

    def should_pause(self) -> bool:
        if self.work < self._paused_work + SLICE_WORK:
            return False
        self._paused_work = self.work
        return True

    def add(self, seq: int, time_ms: int, effect: Entry) -> None:
        """Add what the reader may see of an effect other than TX."""
        database = 0
        verb: str = effect[0]
        if verb == "IN":
            database, effect = effect[1], effect[2]
            verb = effect[0]
        self._effects += 1 + (len(effect) >> 3)
        if verb in KEY_EFFECTS:
            if not self.scope.has(database, effect[1]):
                return
            if verb in DELETIONS:  # Released readers know only DEL.
                self._put(seq, time_ms, database, ("DEL", effect[1]))
            elif verb == "XLOAD":
                for each in _stream_rows(effect):
                    self._put(seq, time_ms, database, each[:2] if self._is_keys_only else each)
            else:
                self._put(seq, time_ms, database, effect[:2] if self._is_keys_only else effect)
        elif verb == "RENAME":
            # Safety: The name of a key outside the scope is not revealed.
            has_source, has_target = self.scope.has(database, effect[1]), self.scope.has(database, effect[2])
            if has_source:
                self._put(seq, time_ms, database, effect if has_target else ("DEL", effect[1]))
            elif has_target:
                self._put(seq, time_ms, database, ("RELOAD", effect[2]))
        elif verb in FLUSHES or verb == "READY":
            self._put(seq, time_ms, database, effect)

    def _put(self, seq: int, time_ms: int, database: int, change: Entry) -> None:
        count = len(change)
        parts = [b"*%d\r\n:%d\r\n:%d\r\n:%d\r\n" % (3 + max(2, count), seq, time_ms, database), _VERBS[change[0]]]
        if count == 1:
            parts.append(NULL_BYTES[self._protocol])
        for i in range(1, count):
            parts.append(encode(change[i], self._protocol))
        row = b"".join(parts)
        self.rows.append(row)
        self.size += len(row)

    def encode(self) -> bytes:
        head = b"*2\r\n%b*%d\r\n" % (encode(self.cursor.encode(), self._protocol), len(self.rows))
        return b"".join([head, *self.rows])


def _stream_rows(effect: Entry) -> Iterator[Entry]:
    """Translate an XLOAD effect, whose rows have the internal layout of store/types/stream_value.py."""
    key, table = effect[1], effect[2]
    for i in range(3, len(effect), 2):
        name, value = effect[i], effect[i + 1]
        if table == 0:
            yield ("XLOAD", key, format_id(name), *unpack_fields(value))
        elif table == 1:
            last_id, entries_read = GROUP.unpack(value)
            yield "XGROUP", key, name, format_id(last_id), b"%d" % entries_read
        elif table == 2:
            end = 4 + int.from_bytes(name[:4], "big")
            yield "XCONSUMER", key, name[4:end], name[end:], SEEN.unpack(value)[0]
        else:
            delivered_ms, deliveries = DELIVERY.unpack_from(value)
            group, consumer = name[4:-ID_BYTES], value[DELIVERY_BYTES:]
            yield "XCLAIM", key, group, consumer, delivered_ms, format_id(name[-ID_BYTES:]), b"%d" % deliveries
