"""The threads that wait for the disk, so that the event loop never does.

The writer performs disk operations in order. Appends that queued up while it waited for the disk are made one: one
write, one fdatasync (group commit). The reader serves members that catch up. Whatever goes wrong in either is given to
`on_failure` and ends the process: after a failed write or fsync nobody knows what is on the disk. A full disk is no
failure: see log_writer.py.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from kvnode.node.disk_ops import AppendRecords
from kvnode.runtime.log_writer import Performable

GROUP_BYTES: Final = 256 * 1024
"""Appends that are written and synced together, unless one alone is larger. A member that catches up has megabytes of
them, and an fsync of other nodes at the same disk waits until they are written: the p99 of writes meanwhile was a sixth
higher without this limit, and nothing was quicker."""


class Performer(Protocol):
    """What a thread does. After `perform` it rests for `rest_s`, then waits for `pause_s` (None: as long as it takes)
    for more, and calls `pause` where nothing comes."""

    @property
    def pause_s(self) -> float | None: ...

    rest_s: float

    def begin(self) -> None: ...
    def perform(self, ops: Sequence[Performable]) -> None: ...
    def pause(self) -> None: ...


class Worker:
    """A thread that gives `performer` the disk operations that are put, until `stop`."""

    def __init__(self, name: str, performer: Performer, on_failure: Callable[[BaseException], None]) -> None:
        self._performer = performer
        self._on_failure = on_failure
        self._queue: SimpleQueue[Performable | None] = SimpleQueue()
        self.put: Callable[[Performable], None] = self._queue.put
        self._runner = threading.Thread(target=self._run, name=name, daemon=True)
        self._runner.start()
        self.thread_id = self._runner.native_id or 0  # the kernel's

    def stop(self) -> None:
        """Perform what is queued, then end. What there is no room for is dropped: it was never acknowledged."""
        self._queue.put(None)
        self._runner.join()

    def _run(self) -> None:
        performer = self._performer
        try:
            performer.begin()
            while (ops := self._take()) is not None:
                if ops:
                    performer.perform(ops)
                    if performer.rest_s:
                        time.sleep(performer.rest_s)
                else:
                    performer.pause()
        except BaseException as error:  # no thread above this one could handle it
            self._on_failure(error)

    def _take(self) -> list[Performable] | None:
        """What is queued, up to GROUP_BYTES, appends in a row made one. Waits for the first, [] if in vain. None: the
        end."""
        try:
            op = self._queue.get(timeout=self._performer.pause_s)
        except Empty:
            return []
        ops: list[Performable] = []
        size = 0
        while op is not None:
            last = ops[-1] if ops else None
            if isinstance(op, AppendRecords):
                size += sum([record.size for record in op.records])
            if isinstance(op, AppendRecords) and isinstance(last, AppendRecords):
                last.add(op.records, is_missed=op.is_missed)
            else:
                ops.append(op)
            if self._queue.empty() or size >= GROUP_BYTES:
                break
            op = self._queue.get()
        if op is None:
            if not ops:
                return None
            self._queue.put(None)
        return ops
