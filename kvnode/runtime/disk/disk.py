"""Worker threads for disk I/O, so that the event loop never blocks on the disk.

The writer thread performs operations in order. Appends that queue up during a write are merged into one write and one
fdatasync (group commit). The reader thread serves peers that are catching up.

Safety: any exception in a worker is passed to `on_failure`, which stops the process. After a failed write or fsync, the
contents of the disk are unknown. A full disk is handled separately; see log_writer.py.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Protocol

from kvnode.node.disk_ops import AppendRecords
from kvnode.runtime.disk.log_writer import Performable


class Performer(Protocol):
    """The work that a Worker thread runs.

    The thread calls `begin` once. After each `perform` it sleeps for `rest_s`. It then waits up to `pause_s`
    (indefinitely if None) for more operations, and calls `pause` if none arrive.
    """

    @property
    def pause_s(self) -> float | None: ...

    rest_s: float
    group_bytes: int

    def begin(self) -> None: ...
    def perform(self, ops: Sequence[Performable]) -> None: ...
    def pause(self) -> None: ...


class Worker:
    """A thread that passes the operations queued with `put` to `performer`, until `stop` is called."""

    def __init__(self, name: str, performer: Performer, on_failure: Callable[[BaseException], None]) -> None:
        self._performer = performer
        self._on_failure = on_failure
        self._queue: SimpleQueue[Performable | None] = SimpleQueue()
        self.put: Callable[[Performable], None] = self._queue.put
        self._runner = threading.Thread(target=self._run, name=name, daemon=True)
        self._runner.start()

    def stop(self) -> None:
        """Finish the queued operations, then stop the thread.

        Writes that are blocked by a full disk are dropped. This is safe because they were never acknowledged.
        """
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
        except BaseException as error:  # Hand the error to the event loop.
            self._on_failure(error)

    def _take(self) -> list[Performable] | None:
        """Wait for operations and return up to `group_bytes` of them, with consecutive appends merged.

        Return [] if none arrive within `pause_s`, and None if the thread must stop.
        """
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
            if self._queue.empty() or size >= self._performer.group_bytes:
                break
            op = self._queue.get()
        if op is None:
            if not ops:
                return None
            self._queue.put(None)
        return ops
