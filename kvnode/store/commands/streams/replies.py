"""Builds the replies of stream commands. Their size decides when a command yields, and where a reply may end early."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from math import inf
from typing import Any, Final

from kvnode.packing import unpack_fields
from kvnode.reply import NullArray, Reply, Rows
from kvnode.store.execution.slicing import LongList
from kvnode.store.types.stream_value import format_id
from kvnode.store.view import View

SLICE_ROWS = 1_500
"""The rows that a command handles between pauses. It is not Final, so that tests can lower it."""
ROW_WORK_BYTES: Final = 256
"""This many bytes of a reply are as much work as a row."""
ROW_REPLY_BYTES: Final = 16
"""What a row counts toward the reply limit, in addition to its data."""
REPLY_ROWS_MAX = 250_000
"""A reply that may be shortened ends after this many entries, so that it can be encoded within `request_timeout_ms`."""


class Meter:
    """Counts a command's work and the size of its reply."""

    def __init__(self, view: View) -> None:
        self._limits = view.limits
        self._view = view
        self._rows = 0
        self._reply_bytes = 0

    def is_due(self, rows: int, reply_bytes: int = 0) -> bool:
        """Add work, and return whether to pause. Raises CommandError if the reply is too long."""
        if reply_bytes:
            self._reply_bytes += reply_bytes + ROW_REPLY_BYTES * rows
            self._limits.check_reply_bytes(self._reply_bytes)
        self._rows += rows + reply_bytes // ROW_WORK_BYTES
        if self._rows < SLICE_ROWS:
            return False
        self._rows = 0
        return True

    def is_due_after(self, page: list[bytes]) -> bool:
        """Like `is_due`, for alternating names and values that become part of the reply."""
        return self.is_due(len(page) // 2, sum(map(len, page)))

    def collect(
        self, pages: Iterable[list[bytes]], decode: Callable[[bytes, bytes], Reply]
    ) -> Generator[Any, None, Rows]:
        """Reading an entry copies it out of its block, so a long reply is freed in slices."""
        rows = Rows([], decode)
        for page in pages:
            if type(rows.flat) is LongList:
                rows.flat.add(list(page))
            else:
                rows.flat += page
            if self.is_due_after(page):
                if type(rows.flat) is not LongList:
                    flat = LongList(self._view.keyspace.garbage)
                    flat.add(rows.flat)
                    rows.flat = flat
                yield
        return rows


class Portion(Meter):
    """The meter of a command that may return fewer entries than it could, because its client comes back for the rest.

    It ends at the limit on the reply's size. A write also ends when half of its time limit has passed, because a retry
    would be rolled back again. `reserved` is the part of the reply that is kept free for what follows."""

    def __init__(self, view: View, stopwatch: Callable[[], float] = float) -> None:
        super().__init__(view)
        self.reserved = 0
        self._stopwatch = stopwatch
        self._deadline_s = inf
        self._rows_left = REPLY_ROWS_MAX

    def is_due(self, rows: int, reply_bytes: int = 0) -> bool:
        if reply_bytes:
            self._rows_left -= rows
        if not super().is_due(rows, reply_bytes):
            return False
        now_s = self._stopwatch()
        self._deadline_s = min(self._deadline_s, now_s + self._limits.transaction_time_max_ms / 2000)
        if now_s > self._deadline_s:
            self._rows_left = 0
        return True

    @property
    def free_bytes(self) -> int:
        """The room that is left in the reply, including the reserved part."""
        return self._limits.reply_bytes_max - self._reply_bytes

    def has_room(self, rows: int, reply_bytes: int) -> bool:
        return rows <= self._rows_left and reply_bytes + ROW_REPLY_BYTES * rows <= self.free_bytes - self.reserved

    def fitting(self, pages: Iterable[list[bytes]]) -> Iterator[list[bytes]]:
        """Yield the pages of one stream as far as they fit. The caller must count each page before it takes the next.

        Safety: the first entry is always yielded, because an empty result tells the client that there are no more."""
        end = 2
        for page in pages:
            if not self.has_room(len(page) // 2, sum(map(len, page))):
                size = sum(map(len, page[:end]))
                while self.has_room(end // 2 + 1, size := size + sum(map(len, page[end : end + 2]))):
                    end += 2
                if end:
                    yield page[:end]
                return
            yield page
            end = 0


def entry_reply(id_: bytes, fields: bytes) -> Reply:
    """Empty `fields` stand for an entry that has been deleted."""
    return [format_id(id_), unpack_fields(fields) if fields else NullArray()]


def id_reply(id_: bytes, fields: bytes) -> Reply:
    return format_id(id_)
