"""A *probe* is a periodic read barrier. It passes once this node has scanned all that was committed before.

Safety: A node that is cut off, lags or has diverged passes no probe. Its silence would tell clients that
their caches are valid, so it closes their connections.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.read_barriers import NO_BARRIER, ReadBarriers
from kvnode.node.sessions.deadlines import Deadlines

INTERVAL_MS: Final = 250.0


class Probes:
    """Runs the periodic read barriers of CLIENT TRACKING.

    One probe is in flight at a time. `passed` is the number of the last one that has passed."""

    def __init__(self, node: NodeContext, deadlines: Deadlines, read_barriers: ReadBarriers) -> None:
        self.passed = self._started = 0
        self._node = node
        self._deadlines = deadlines
        self._read_barriers = read_barriers
        self._is_wanted = False
        self._barrier = NO_BARRIER
        self._started_ms = 0.0

    def _now_ms(self) -> float:
        """As for any request, the time for which a long command has blocked the cluster does not count."""
        return self._node.turn.now_ms - self._deadlines.extended_ms

    def next_number(self, at_once: bool) -> int:
        """Return the number of a probe that has yet to start."""
        if at_once:
            self._is_wanted = self._node.turn.outputs.wants_turn = True
        return self._started + 1

    def advance(self, scanned_seq: int) -> None:
        if self._barrier.is_passed(scanned_seq) and self._node.raft.divergence is None:
            self.passed = self._started
        if self.passed == self._started:
            if not self._is_wanted and self._now_ms() < self._started_ms + INTERVAL_MS:
                return
            self.restart()
        if self._barrier.is_canceled:
            self._barrier = self._read_barriers.request()

    def restart(self) -> None:
        self._started += 1
        self._started_ms, self._is_wanted = self._now_ms(), False
        self.drop_barrier()

    def drop_barrier(self) -> None:
        self._barrier = NO_BARRIER

    @property
    def is_overdue(self) -> bool:
        waited_ms = self._now_ms() - self._started_ms
        return self.passed < self._started and waited_ms > self._node.config.request_timeout_ms
