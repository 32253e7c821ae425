"""A *probe* is a linearizable read without a key. It passes once this node has scanned all that was committed before.

Safety: A node that is cut off, lags or has diverged passes no probe. Its silence would tell clients that
their caches are valid, so it closes their connections.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.sessions.sessions import Sessions

INTERVAL_MS: Final = 250.0
UNKNOWN: Final = -1


class Probes:
    """One probe is in flight at a time. `passed` is the number of the last one that has passed."""

    def __init__(self, sessions: Sessions) -> None:
        self.passed = self._started = 0
        self._sessions = sessions
        self._is_wanted = False
        self._ticket = self._seq = UNKNOWN
        self._started_ms = 0.0

    def _now_ms(self) -> float:
        """As for any request, the time for which a long command has blocked the cluster does not count."""
        return self._sessions.turn.now_ms - self._sessions.extended_ms

    def next_number(self, at_once: bool) -> int:
        """Return the number of a probe that has yet to start."""
        if at_once:
            self._is_wanted = self._sessions.turn.outputs.wants_turn = True
        return self._started + 1

    def advance(self, scanned_seq: int) -> None:
        raft = self._sessions.raft
        if UNKNOWN < self._seq <= scanned_seq and raft.divergence is None:
            self.passed = self._started
        if self.passed == self._started:
            if not self._is_wanted and self._now_ms() < self._started_ms + INTERVAL_MS:
                return
            self.restart()
        if self._ticket == UNKNOWN and (ticket := raft.read()) is not None:
            self._ticket = ticket

    def restart(self) -> None:
        self._started += 1
        self._started_ms, self._is_wanted = self._now_ms(), False
        self.cancel()

    def on_read_ready(self, ticket: int, seq: int) -> None:
        if self._seq == UNKNOWN < self._ticket <= ticket:
            self._seq = seq

    def cancel(self) -> None:
        self._ticket = self._seq = UNKNOWN

    @property
    def is_overdue(self) -> bool:
        waited_ms = self._now_ms() - self._started_ms
        return self.passed < self._started and waited_ms > self._sessions.config.request_timeout_ms
