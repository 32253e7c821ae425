"""Readings of the members' wall clocks, and what a quorum of them proves.

Every clock is stored as an offset from this node's monotonic clock, so a reading stays comparable as time passes.
"""

from __future__ import annotations

from kvnode.node.turn import Turn
from kvnode.raft import Raft


class Reading:
    """Bounds on a clock's offset. They differ because the time that a message spent in transit is unknown."""

    def __init__(self, low_ms: float, high_ms: float) -> None:
        self.low_ms = low_ms
        self.high_ms = high_ms


def quorum_bounds(readings: list[Reading], quorum: int) -> Reading:
    """Return the highest offset that a quorum has reached, and the lowest that a quorum has not passed.

    Safety: every quorum contains a correct clock, so a wrong minority cannot move either bound past the true time.
    """
    lows = sorted([reading.low_ms for reading in readings])
    highs = sorted([reading.high_ms for reading in readings])
    return Reading(lows[-quorum], highs[quorum - 1])


class Clocks:
    """Each peer's latest one-way reading, from its handshake or a ClockReading. A delay makes the clock look behind."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self.offsets_ms: dict[str, float] = {}
        self.received_ms: dict[str, float] = {}

    def on_told(self, peer: str, wall_ms: float) -> None:
        self.offsets_ms[peer] = wall_ms - self._turn.now_ms
        self.received_ms[peer] = self._turn.now_ms

    def estimate_ms(self, raft: Raft) -> float:
        """Return the offset that a quorum has reached or, if fewer voters' clocks are known, the lowest one."""
        offsets_ms = {**self.offsets_ms, raft.id: self._turn.wall_ms - self._turn.now_ms}
        known = sorted([offset_ms for member, offset_ms in offsets_ms.items() if raft.counts(member)])
        return known[-min(raft.quorum, len(known))] if known else min(offsets_ms.values())
