"""Performing disk operations in order, and what becomes of them while the disk is full.

A disk operation that finds no room is no failure: it is kept, with all that comes after it, and tried again every now
and then. The node hears ("on_disk_full", (why,)) once, and ("on_disk_room", ()) when all is written. Meanwhile

    a ballot    overtakes what is kept, for the cluster must be able to elect another leader
    a cut       takes what it cuts out of what is kept
    an append   waits, unless it is small and nothing is before it: the no-op of a leader should not

The first and the last have the reserve of the log, which is given up for them where it must be. Everything else is
tried only with the reserve in its place, so that it cannot take that room. Appends are performed in order.

The node hears the same a little earlier, when little room is left: then it refuses new writes, and what makes room
(DEL, FLUSHALL, a checkpoint) can still be written. With a record before it that finds no room it could not.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from kvnode.log.errors import NoSpaceError
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.space import UNLIMITED, mebibytes
from kvnode.log.wal import WriteAheadLog
from kvnode.node.disk_ops import AppendRecords, CompactLog, CutLog, Event, SaveHardState, SealSegment, SetAsideLog

IDLE_S: Final = 0.25
"""After this long without work the log counts as idle, and its mark is made durable."""
MARK_S: Final = 1.0
"""Under load the mark is made durable so often. Above it a start cannot always tell damage from a torn write."""
RETRY_S: Final = 0.25
"""How often it is tried whether there is room again."""
RESERVE_APPEND_BYTES_MAX: Final = 64 * 1024
"""How much of the reserve appends may use in all, until it is refilled: a part, for the rest is for ballots."""
THROTTLE_S: Final = 4.0
THROTTLE_REST_S_MIN: Final = 0.001
THROTTLE_REST_S_MAX: Final = 0.25
"""While a checkpoint is needed to free space, appends are slowed to the rate at which the spare space would last for
THROTTLE_S. Otherwise a fast client would fill a small disk before the checkpoint is finished."""
SEGMENT_BYTES: Final = 4096
"""What a new one takes of it."""
RESTS: Final = 2.0
REST_S_MAX: Final = 0.01
"""After records that were missed the writer rests as many times as long as they took, up to so long. Other nodes at the
same disk and the same processors serve meanwhile: the p99 of their writes rose to 2.0 times, not 2.4. The node is
current a quarter later."""


class Performable(Protocol):
    """One of kvnode.node.disk operations, with the log that it is for."""

    def perform(self, log: Any) -> Event: ...


class Reading:
    """Performs what reads the log. There is nothing to wait for, ever."""

    pause_s: float | None = None
    rest_s = 0.0

    def __init__(self, log: WriteAheadLog | DamagedLog, post_all: Callable[[list[Event]], None]) -> None:
        self._log = log
        self._post_all = post_all

    def begin(self) -> None:
        pass

    def perform(self, ops: Sequence[Performable]) -> None:
        for op in ops:  # one by one: what was read is large, and may be wanted by nobody any more
            self._post_all([op.perform(self._log)])

    def pause(self) -> None:
        pass


class LogWriter:
    """Performs what changes the log, in one thread. After `perform` the caller rests for `rest_s`; then it pauses for
    `pause_s` (None: as long as it takes) for the next disk operations to arrive, and calls `pause` where none do."""

    def __init__(
        self,
        log: WriteAheadLog | DamagedLog,
        post_all: Callable[[list[Event]], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._log = log
        self._reserved = log if isinstance(log, WriteAheadLog) else None
        self._post_all = post_all
        self._clock = clock
        self.rest_s = 0.0
        self._unmarked_since_s: float | None = None  # since when the durable mark is behind the log
        self._is_full = self._is_low = False
        self._retry_at_s = self._look_at_s = 0.0
        self._look_at_bytes = 0
        self._space = UNLIMITED
        self._throttle_s_per_byte = 0.0
        self._throttled_bytes = 0
        self._hard_states: list[Performable] = []
        self._kept: list[Performable] = []
        self._append_bytes_left = float(RESERVE_APPEND_BYTES_MAX)

    @property
    def pause_s(self) -> float | None:
        if self._is_full:
            return max(0.0, self._retry_at_s - self._clock())
        return None if self._unmarked_since_s is None and not self._is_low else IDLE_S

    def begin(self) -> None:
        """Before the first disk operation: make the reserve, if it is not there."""
        if not self._has_reserve():
            self._post_all([self._become_full("There is no room for the reserve in the data directory.")])

    def perform(self, ops: Sequence[Performable]) -> None:
        """Post an event for each that is done."""
        last = ops[-1] if ops else None
        nobody_waits = isinstance(last, AppendRecords) and last.is_missed
        began_s = self._clock() if nobody_waits else 0.0
        events: list[Event] = []
        for op in ops:
            frees_space = isinstance(op, CompactLog)
            if frees_space:
                self._look_at_s = 0.0
            if not self._is_full or frees_space:
                try:
                    events.append(op.perform(self._log))
                    continue
                except NoSpaceError as error:
                    events.append(self._become_full(str(error)))
            self._keep(op, events)
        if self._is_full and self._clock() >= self._retry_at_s:
            self._retry(events)
        if events:
            self._post_all(events)
        now_s = self._clock()
        log = self._reserved
        if log is not None and (now_s >= self._look_at_s or log.counters.bytes_written >= self._look_at_bytes):
            self._look_for_room(log, now_s)
        self.rest_s = min(REST_S_MAX, RESTS * (now_s - began_s)) if nobody_waits else 0.0
        if self._throttle_s_per_byte and log is not None:
            self._throttle(log.counters.bytes_written)
        if self._unmarked_since_s is None:
            self._unmarked_since_s = now_s
        elif now_s - self._unmarked_since_s >= MARK_S:
            self._sync_mark()  # who waited for these disk operations has heard by now

    def pause(self) -> None:
        """No disk operation has arrived for `pause_s`."""
        if self._is_full:
            events: list[Event] = []
            self._retry(events)
            if events:
                self._post_all(events)
        if self._reserved is not None:
            self._look_for_room(self._reserved, self._clock())
        self._sync_mark()

    def _sync_mark(self) -> None:
        if self._reserved is not None:
            with suppress(NoSpaceError):  # it is tried again later
                self._reserved.idle()
                self._unmarked_since_s = None

    # While the disk is full

    def _look_for_room(self, log: WriteAheadLog, now_s: float) -> None:
        """Measure the disk, and again after RETRY_S or when a quarter of the spare space has been used."""
        self._look_at_s = now_s + RETRY_S
        try:
            space = log.space()
        except OSError:  # For example, too many open files. The next measurement follows soon.
            return
        spare = max(0, space.spare)
        self._look_at_bytes = log.counters.bytes_written + spare // 8
        if not self._throttle_s_per_byte:
            self._throttled_bytes = log.counters.bytes_written
        self._throttle_s_per_byte = 2 * THROTTLE_S / spare if spare and space.needs_checkpoint else 0.0
        if space != self._space:
            self._space = space
            self._post_all([("on_space", (space,))])
        if space.spare < 0 and not self._is_low:
            self._is_low = True
            reason = (
                f"Only {space.free // 1024:,} KiB are free on the disk of {log.directory}, and "
                f"{(space.reserved + space.margin) // 1024:,} KiB are reserved for the next checkpoint and deletions. "
                f"Another {mebibytes(space.needed())} would be enough."
            )
            self._post_all([("on_disk_full", (reason,))])
        elif spare >= space.margin and self._is_low:
            self._is_low = False
            if not self._is_full:
                self._post_all([("on_disk_room", ())])

    def _throttle(self, bytes_written: int) -> None:
        rest_s = (bytes_written - self._throttled_bytes) * self._throttle_s_per_byte
        if rest_s >= THROTTLE_REST_S_MIN:
            self._throttled_bytes = bytes_written
            self.rest_s = max(self.rest_s, min(rest_s, THROTTLE_REST_S_MAX))

    def _become_full(self, why: str) -> Event:
        self._is_full = True
        self._retry_at_s = self._clock() + RETRY_S
        return "on_disk_full", (why,)

    def _keep(self, op: Performable, events: list[Event]) -> None:
        if isinstance(op, SaveHardState):
            self._hard_states.append(op)
        else:
            if isinstance(op, (CutLog, SetAsideLog)):
                self._drop_after(op.after_seq)
            last = self._kept[-1] if self._kept else None
            if isinstance(op, AppendRecords) and isinstance(last, AppendRecords):
                last.add(op.records, is_missed=op.is_missed)
                return  # what is before it has been tried
            self._kept.append(op)
        self._go_on(events, has_disk_space=False)

    def _drop_after(self, after_seq: int) -> None:
        """These records were never written, and never will be."""
        kept: list[Performable] = []
        for op in self._kept:
            if isinstance(op, AppendRecords):
                op.records[:] = [record for record in op.records if record.last_seq <= after_seq]
                if not op.records:
                    continue
            elif isinstance(op, CutLog) and op.after_seq > after_seq:
                op = CutLog(after_seq)  # the log may not even reach to where that one would have cut
            kept.append(op)
        self._kept = kept

    def _retry(self, events: list[Event]) -> None:
        self._retry_at_s = self._clock() + RETRY_S
        has_disk_space = self._has_reserve()
        if has_disk_space:
            self._append_bytes_left = float(RESERVE_APPEND_BYTES_MAX)
        self._go_on(events, has_disk_space)

    def _go_on(self, events: list[Event], has_disk_space: bool) -> None:
        """Perform what is kept, ballots first: all of it while there is room beside the reserve, then what that is
        for."""
        for waiting in (self._hard_states, self._kept):
            while waiting:
                size = 0.0 if isinstance(waiting[0], SaveHardState) else _append_bytes(waiting[0])
                if not has_disk_space and size > self._append_bytes_left:
                    return
                try:
                    events.append(waiting[0].perform(self._log))
                except NoSpaceError:
                    if not has_disk_space and (self._reserved is None or not self._reserved.release_reserve()):
                        return
                    has_disk_space = False
                    continue
                waiting.pop(0)
                if not has_disk_space:
                    self._append_bytes_left -= size
        if has_disk_space:
            self._is_full = False
            if not self._is_low:
                events.append(("on_disk_room", ()))

    def _has_reserve(self) -> bool:
        return self._reserved is None or self._reserved.refill_reserve()


def _append_bytes(op: Performable) -> float:
    """inf for what is no append, nor the beginning of a segment: without that no checkpoint could make room."""
    if isinstance(op, SealSegment):
        return SEGMENT_BYTES
    return sum(record.size for record in op.records) if isinstance(op, AppendRecords) else float("inf")
