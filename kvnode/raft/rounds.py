"""Numbers the round trips that confirm reads, and decides when the next one starts.

A leader's round is a set of heartbeats, and a follower's is a ReadIndex request. The reads that arrive between two
rounds share the second. It starts once the earlier ones are answered, which makes the largest batches. If the network
is the limit and the CPU is not, it starts sooner, and the rounds *overlap*.

Safety: A read gets the number of a round that has not been sent. An answer confirms its own round and the earlier ones,
but never a later one. The clock only decides when a round starts.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.raft.state import State

IN_FLIGHT_MAX: Final = 4
OVERLAP_FROM_MS: Final = 1.0
"""Below this latency, rounds do not overlap. Most of their time is CPU time, to which more rounds would add."""
LATENCY_AGE_MS_MAX: Final = 5000.0
"""The fastest round counts as the network's latency for this long. Slower ones may have waited for a busy CPU."""


class Rounds:
    """The rounds in (`answered`, `sent`] are in flight. The next one must start at `due_ms`."""

    def __init__(self, raft: State) -> None:
        self._raft = raft
        self.sent = self.answered = raft.last_ticket
        self.due_ms = inf
        self._is_wanted = False
        self._started_ms: list[float] = []  # of the rounds in flight
        self._latency_ms, self._measured_ms = 0.0, -inf

    def join(self) -> int:
        """Return the round for a read that arrives now."""
        if not self._is_wanted:
            self._is_wanted = True
            self._schedule()
        return self.sent + 1

    def start(self) -> None:
        """Start the round that is due. The caller must send it at once."""
        raft = self._raft
        if self._started_ms:
            raft.read_rounds_overlapped += 1
        self.sent = raft.next_ticket()
        self._started_ms.append(raft.now_ms)
        self._is_wanted, self.due_ms = False, inf

    def finish(self, number: int) -> None:
        """Record the answer to a round in flight."""
        count, self.answered = number - self.answered, number
        now_ms = self._raft.now_ms
        took_ms = now_ms - self._started_ms[count - 1]
        self._started_ms = self._started_ms[count:]
        if took_ms <= self._latency_ms or now_ms - self._measured_ms > LATENCY_AGE_MS_MAX:
            self._latency_ms, self._measured_ms = took_ms, now_ms
        if self._is_wanted:
            self._schedule()

    def _schedule(self) -> None:
        in_flight = len(self._started_ms)
        if not in_flight:
            self.due_ms = self._raft.now_ms
        elif in_flight < IN_FLIGHT_MAX and self._latency_ms >= OVERLAP_FROM_MS and self._raft.may_overlap_reads:
            self.due_ms = self._started_ms[-1] + self._latency_ms / IN_FLIGHT_MAX
        else:
            self.due_ms = inf
