"""Large reads wait here for their turn and for memory.

Reads that run side by side finish no sooner, but each holds its copies and its reply. The reads of one command and of a
similar size therefore share a queue, of which one runs at a time. A crowd then delays only reads like its own.

A read does not time out while its queue advances.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.sessions.session import PendingReply
from kvnode.node.sessions.sessions import Sessions

PATIENCE_MS: Final = 3_000.0
PATIENCE_MS_MIN: Final = 200.0
"""If a queue gets no memory for this long, the largest holders are disconnected. That halves its patience, because the
reads that take their place may belong to the same crowd."""


class ReadQueue:
    """A queue of large reads, which are admitted one at a time.

    `size` is the memory that one of its reads needs. `running` is the one that was admitted last."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.waiting: deque[PendingReply] = deque()
        self.running: PendingReply | None = None
        self.advanced_ms = -inf
        self.starved_ms = inf  # since when it has been waiting for memory
        self.patience_ms = PATIENCE_MS

    @property
    def is_busy(self) -> bool:
        return self.running is not None and self.running.long_read is not None


class ReadQueues:
    def __init__(self, node: NodeContext, sessions: Sessions) -> None:
        self.queues: dict[tuple[str, int], ReadQueue] = {}
        self._sessions = sessions
        self._memory = sessions.memory
        self._turn = node.turn
        self._memory.shared.append(self._reserved_bytes)

    def _reserved_bytes(self) -> int:
        return sum([queue.size for queue in self.queues.values() if queue.is_busy])

    def admit(self, pending: PendingReply, name: str, size: int) -> ReadQueue | None:
        """Return None if a read that needs `size` bytes may run now, or else the queue in which it must wait."""
        size = min(size, self._memory.limit // 4)
        kind = name, size.bit_length() // 2
        queue = self.queues.get(kind)
        if queue is None:
            queue = self.queues[kind] = ReadQueue(size)
        if queue.running is not pending and (queue.is_busy or queue.waiting or not self._memory.has_room(size)):
            return queue
        queue.running, queue.size = pending, size
        self._turn.allocated += size
        return None

    def on_progress(self, pending: PendingReply) -> None:
        """Keep a running read, and those behind it, from timing out, because it or what it waits for advanced."""
        self._sessions.deadlines.wait_in_queue(pending, self._turn.now_ms)
        for queue in self.queues.values():
            if queue.running is pending:
                queue.advanced_ms = self._turn.now_ms

    def on_done(self, pending: PendingReply) -> None:
        """Note that a long read has finished in time."""
        for queue in self.queues.values():
            if queue.running is pending:
                queue.running, queue.advanced_ms = None, self._turn.now_ms
                self._turn.outputs.wants_turn |= bool(queue.waiting)

    def advance(self, may_evaluate: Callable[[], bool], evaluate: Callable[[PendingReply], None]) -> None:
        """Start the reads whose turn has come. If `may_evaluate` is false, it sees to it that this is called again."""
        for kind, queue in list(self.queues.items()):
            while queue.waiting and not queue.is_busy and self._obtain_memory(queue):
                if not may_evaluate():
                    return
                self.queues[kind] = self.queues.pop(kind)  # The other queues go first next time.
                queue.running = pending = queue.waiting.popleft()
                queue.starved_ms = inf
                self._sessions.deadlines.wait_in_queue(pending, queue.advanced_ms)
                evaluate(pending)
                if pending.replies and not queue.is_busy:
                    self.on_done(pending)
            if not queue.waiting and not queue.is_busy:
                del self.queues[kind]

    def _obtain_memory(self, queue: ReadQueue) -> bool:
        """Return whether the next read has memory. Once the queue's patience has run out, evict clients for it."""
        if self._memory.has_room(queue.size):
            return True
        queue.advanced_ms = now_ms = self._turn.now_ms
        queue.starved_ms = min(queue.starved_ms, now_ms)
        if now_ms - queue.starved_ms < queue.patience_ms:
            return False
        queue.patience_ms = max(queue.patience_ms / 2, PATIENCE_MS_MIN)
        self._memory.make_room(self._reserved_bytes())
        return True

    def take_overdue(self) -> list[PendingReply]:
        """Remove and return the waiting reads that have timed out, or that nobody waits for."""
        overdue: list[PendingReply] = []
        for queue in self.queues.values():
            waiting, queue.waiting = queue.waiting, deque()
            for pending in sorted(waiting, key=lambda each: each.session.may_have_left):  # Those go last.
                if pending.deadline_ms <= self._turn.now_ms:
                    self._sessions.deadlines.wait_in_queue(pending, queue.advanced_ms)
                if pending.deadline_ms > self._turn.now_ms and pending.is_wanted:
                    queue.waiting.append(pending)
                else:
                    pending.long_read = None  # It refers to `pending`.
                    overdue.append(pending)
        return overdue
