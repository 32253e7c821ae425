"""Performs disk operations in order, and queues them while the disk is full.

A full disk is not a fatal error. The operation that failed and all later ones are queued and retried periodically. The
node receives DISK_FULL, and then DISK_HAS_SPACE once the queue is empty. In the meantime:

- A hard state write goes ahead of the queue, because the cluster must still be able to elect a leader.
- A truncation removes the truncated records from the queue.
- A small append at the head of the queue is tried at once, so that a new leader can write its no-op entry.
- Log compaction runs at once, because it frees space.

Hard state writes, small appends and segment rollovers may use the log's reserve, which is released for them if needed.
Other operations are retried only after the reserve has been restored, so they cannot consume it. Appends are never
reordered.

The node also receives DISK_FULL when free space is merely low. It then rejects new writes while operations that
free space (DEL, FLUSHALL, a checkpoint) can still be written. On a completely full disk, they would be stuck behind the
record that did not fit.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final, Protocol

from kvnode.log.errors import NoSpaceError
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.layout import WRITE_BYTES_MAX
from kvnode.log.space import UNLIMITED, mebibytes
from kvnode.log.wal import WriteAheadLog
from kvnode.node import events as ev
from kvnode.node.disk_ops import AppendRecords, CompactLog, SaveHardState, SealSegment, TruncateDivergedLog, TruncateLog

IDLE_S: Final = 0.25
"""After this long without work, the log is considered idle and the durable marker is synced."""
MARK_S: Final = 1.0
"""Interval for syncing the durable marker under load. Beyond the marker, recovery cannot always distinguish corruption
from a torn write."""
RETRY_S: Final = 0.25
"""Interval for checking free disk space and retrying queued operations."""
TRASH_S: Final = 0.01
"""The pause between two steps that free the space of compacted files (log/trash.py)."""
RESERVE_APPEND_BYTES_MAX: Final = 64 * 1024
"""Total bytes of the reserve that appends may use until it is refilled. The rest is kept for hard state writes."""
THROTTLE_S: Final = 4.0
THROTTLE_REST_S_MIN: Final = 0.001
THROTTLE_REST_S_MAX: Final = 0.25
"""While a checkpoint is needed to free space, appends are slowed to the rate at which the spare space would last for
THROTTLE_S. Otherwise a fast client would fill a small disk before the checkpoint is finished."""
SEGMENT_BYTES: Final = 4096
"""Bytes of the reserve that a new segment is assumed to use."""
GROUP_BYTES: Final = 256 * 1024
"""A group commit takes no more appends once it reaches this size. A node that is catching up has megabytes queued, and
writing them at once would delay the fsyncs of other nodes on the same disk."""
RESTS: Final = 2.0
REST_S_MAX: Final = 0.01
"""After writing catch-up records, the writer sleeps RESTS times as long as the write took, up to REST_S_MAX. This slows
catch-up a little, but reduces write latency for other nodes that share the disk and CPUs."""
SLOW_FSYNC_S: Final = 0.002
PROBES: Final = 6
"""A disk is slow if this many fsyncs of the tiny durable marker all take SLOW_FSYNC_S. Its latency is then pause
enough, so catch-up does not rest."""
SLOW_GROUP_BYTES: Final = WRITE_BYTES_MAX - GROUP_BYTES
"""GROUP_BYTES for a slow disk. It leaves room for the last append within the size that recovery recognizes as torn."""


class Performable(Protocol):
    """A disk operation from node/disk_ops.py. `perform` runs it on a log and returns the completion event."""

    def perform(self, log: Any) -> ev.Event: ...


class LogReader:
    """Performs the operations that read the log. Reads are never retried or throttled."""

    pause_s: float | None = None
    rest_s = 0.0
    group_bytes = 1  # There are no appends to group.

    def __init__(self, log: WriteAheadLog | DamagedLog, post_all: Callable[[list[ev.Event]], None]) -> None:
        self._log = log
        self._post_all = post_all

    def begin(self) -> None:
        pass

    def perform(self, ops: Sequence[Performable]) -> None:
        for op in ops:  # Post each result at once, so that large results do not accumulate here.
            self._post_all([op.perform(self._log)])

    def pause(self) -> None:
        pass


class LogWriter:
    """Performs the operations that modify the log, all in one thread. See Performer in disk.py for the protocol."""

    def __init__(
        self,
        log: WriteAheadLog | DamagedLog,
        post_all: Callable[[list[ev.Event]], None],
        clock: Callable[[], float] = time.monotonic,
        stop_checkpoints: Callable[[], None] = lambda: None,
    ) -> None:
        """`stop_checkpoints` returns once no other process can write a checkpoint."""
        self._log = log
        self._reserved = log if isinstance(log, WriteAheadLog) else None
        self._post_all = post_all
        self._clock = clock
        self._stop_checkpoints = stop_checkpoints
        self.rest_s = 0.0
        self.group_bytes = GROUP_BYTES
        self._probes_left = PROBES
        self._is_slow = False
        self._unmarked_since_s: float | None = None  # When the durable marker fell behind the log.
        self._is_full = self._is_low = False
        self._retry_at_s = self._look_at_s = self._trash_at_s = 0.0
        self._look_at_bytes = 0  # free space is measured again once the log has written this much, or at `_look_at_s`
        self._space = UNLIMITED
        self._throttle_s_per_byte = 0.0
        self._throttled_bytes = 0
        self._hard_states: list[Performable] = []
        self._queued: list[Performable] = []
        self._append_bytes_left = float(RESERVE_APPEND_BYTES_MAX)

    @property
    def pause_s(self) -> float | None:
        if self._reserved is not None and self._reserved.trash.paths:
            return TRASH_S
        if self._is_full:
            return max(0.0, self._retry_at_s - self._clock())
        return None if self._unmarked_since_s is None and not self._is_low else IDLE_S

    def begin(self) -> None:
        """Create the reserve if it is missing. Called before the first operation."""
        if not self._has_reserve():
            self._post_all([self._become_full("There is not enough free disk space to create the reserve file.")])

    def perform(self, ops: Sequence[Performable]) -> None:
        """Perform or queue each operation, and post an event for each one that completes."""
        last = ops[-1] if ops else None
        nobody_waits = isinstance(last, AppendRecords) and last.is_missed
        began_s = self._clock() if nobody_waits else 0.0
        events: list[ev.Event] = []
        for op in ops:
            if isinstance(op, TruncateDivergedLog):
                # Safety: A running build could otherwise save the diverged state after its checkpoints are deleted.
                self._stop_checkpoints()
            frees_space = isinstance(op, CompactLog)
            if frees_space:
                self._look_at_s = 0.0
            if not self._is_full or frees_space:
                try:
                    events.append(op.perform(self._log))
                    continue
                except NoSpaceError as error:
                    events.append(self._become_full(str(error)))
            self._enqueue(op, events)
        if self._is_full and self._clock() >= self._retry_at_s:
            self._retry(events)
        if events:
            self._post_all(events)
        now_s = self._clock()
        log = self._reserved
        if log is not None and (now_s >= self._look_at_s or log.counters.bytes_written >= self._look_at_bytes):
            self._check_free_space(log, now_s)
        self.rest_s = 0.0
        if nobody_waits and not self._is_slow:
            self._pace_catch_up(now_s - began_s)
        if self._throttle_s_per_byte and log is not None:
            self._throttle(log.counters.bytes_written)
        if self._unmarked_since_s is None:
            self._unmarked_since_s = now_s
        elif now_s - self._unmarked_since_s >= MARK_S:
            self._sync_mark()  # The completion events are already posted, so this does not delay them.
        if now_s >= self._trash_at_s:
            self._free_some_trash()

    def pause(self) -> None:
        """Do the idle work: free trash, retry queued operations, check free space and sync the durable marker."""
        self._free_some_trash()
        if self._is_full:
            events: list[ev.Event] = []
            self._retry(events)
            if events:
                self._post_all(events)
        if self._reserved is not None:
            self._check_free_space(self._reserved, self._clock())
        self._sync_mark()

    def _free_some_trash(self) -> None:
        if self._reserved is not None and self._reserved.trash.paths:
            self._reserved.free_some_trash()
            self._trash_at_s = self._clock() + TRASH_S

    def _pace_catch_up(self, took_s: float) -> None:
        """Rest after a catch-up write, and find out after the first ones whether the disk is slow."""
        self.rest_s = min(REST_S_MAX, RESTS * took_s)
        if self._probes_left and took_s >= SLOW_FSYNC_S and not self._is_full:
            began_s = self._clock()
            self._sync_mark()
            self._probes_left -= 1
            if self._clock() - began_s < SLOW_FSYNC_S:
                self._probes_left = 0
            elif not self._probes_left:
                self._is_slow, self.group_bytes = True, SLOW_GROUP_BYTES

    def _sync_mark(self) -> None:
        if self._reserved is not None:
            with suppress(NoSpaceError):  # A later call retries.
                self._reserved.idle()
                self._unmarked_since_s = None

    # Low and full disk

    def _check_free_space(self, log: WriteAheadLog, now_s: float) -> None:
        """Measure free space. The next check is due after RETRY_S, or once 1/8 of the spare space has been written."""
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
            self._post_all([ev.SPACE_MEASURED(space)])
        if space.spare < 0 and not self._is_low:
            self._is_low = True
            reason = (
                f"Only {space.free // 1024:,} KiB are free on the disk of {log.directory}, and "
                f"{(space.reserved + space.margin) // 1024:,} KiB are reserved for the next checkpoint and deletions. "
                f"Another {mebibytes(space.needed())} would be enough."
            )
            self._post_all([ev.DISK_FULL(reason)])
        elif spare >= space.margin and self._is_low:
            self._is_low = False
            if not self._is_full:
                self._post_all([ev.DISK_HAS_SPACE()])

    def _throttle(self, bytes_written: int) -> None:
        rest_s = (bytes_written - self._throttled_bytes) * self._throttle_s_per_byte
        if rest_s >= THROTTLE_REST_S_MIN:
            self._throttled_bytes = bytes_written
            self.rest_s = max(self.rest_s, min(rest_s, THROTTLE_REST_S_MAX))

    def _become_full(self, why: str) -> ev.Event:
        self._is_full = True
        self._retry_at_s = self._clock() + RETRY_S
        return ev.DISK_FULL(why)

    def _enqueue(self, op: Performable, events: list[ev.Event]) -> None:
        if isinstance(op, SaveHardState):
            self._hard_states.append(op)
        else:
            if isinstance(op, (TruncateLog, TruncateDivergedLog)):
                self._drop_after(op.after_seq)
            last = self._queued[-1] if self._queued else None
            if isinstance(op, AppendRecords) and isinstance(last, AppendRecords):
                last.add(op.records, is_missed=op.is_missed)
                return  # The head of the queue is unchanged and has already been tried.
            self._queued.append(op)
        self._perform_queued(events, has_disk_space=False)

    def _drop_after(self, after_seq: int) -> None:
        """Remove the queued records after `after_seq`, which were truncated before they could be written."""
        kept: list[Performable] = []
        for op in self._queued:
            if isinstance(op, AppendRecords):
                op.records[:] = [record for record in op.records if record.last_seq <= after_seq]
                if not op.records:
                    continue
            elif isinstance(op, TruncateLog) and op.after_seq > after_seq:
                op = TruncateLog(after_seq)  # The log may now end before the original truncation point.
            kept.append(op)
        self._queued = kept

    def _retry(self, events: list[ev.Event]) -> None:
        self._retry_at_s = self._clock() + RETRY_S
        has_disk_space = self._has_reserve()
        if has_disk_space:
            self._append_bytes_left = float(RESERVE_APPEND_BYTES_MAX)
        self._perform_queued(events, has_disk_space)

    def _perform_queued(self, events: list[ev.Event], has_disk_space: bool) -> None:
        """Perform queued operations, hard state writes first.

        `has_disk_space` means that the reserve is intact, so any operation may be tried. Without it, or after a write
        runs out of space, only operations that may use the reserve are tried.
        """
        for waiting in (self._hard_states, self._queued):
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
                events.append(ev.DISK_HAS_SPACE())

    def _has_reserve(self) -> bool:
        return self._reserved is None or self._reserved.refill_reserve()


def _append_bytes(op: Performable) -> float:
    """Return the bytes of the reserve that `op` needs, or infinity if it may not use the reserve.

    Starting a new segment may use it, because a checkpoint could not free any space otherwise.
    """
    if isinstance(op, SealSegment):
        return SEGMENT_BYTES
    return sum(record.size for record in op.records) if isinstance(op, AppendRecords) else inf
