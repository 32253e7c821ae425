"""The leader's lease: a time in which no other leader can be elected, so that reads need no round (dissertation 6.4.1).

With `lease_reads`, each regular heartbeat is followed by a request for a promise (promise.py). The lease lasts while a
quorum's promises do. The leader counts itself, because it discards its lease before it votes for another member.

Safety: A promise counts from when its request was sent, for a share of the length that the follower names. The leader's
clock may therefore be that much slower than the follower's. It must also count the time in which the machine is
suspended, so the lease has a clock of its own (`State.lease_clock_ms`).
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.raft import messages as m
from kvnode.raft.state import State

SHARE: Final = 0.8


class Lease:
    """The lease lasts until `until_ms`. A sole voter has none, because its rounds need no messages."""

    def __init__(self, raft: State) -> None:
        self._raft = raft
        self.until_ms = -inf
        self._promised_until_ms: dict[str, float] = {}
        self._asked_ms = self._void_ms = -1  # The requests that were sent after `_void_ms` count.
        self._is_given_up = False

    def confirms_read(self) -> bool:
        """Return whether the lease confirms the reads that arrived before this turn, and count its use."""
        raft = self._raft
        if raft.lease_clock_ms >= self.until_ms:
            return False
        raft.lease_confirmations += 1
        return True

    @property
    def remaining_ms(self) -> int:
        return int(max(0.0, self.until_ms - self._raft.lease_clock_ms))

    def ask(self, peer: str) -> None:
        """Ask a voter for a promise, if leases are on."""
        raft = self._raft
        if raft.lease_clock_ms < inf and not self._is_given_up:
            self._asked_ms = int(raft.lease_clock_ms)
            raft.emit(peer, m.PromiseRequest(raft.term, self._asked_ms))

    def on_promise(self, voter: str, reply: m.PromiseReply) -> None:
        if not self._void_ms < reply.asked_ms <= self._asked_ms:
            return
        promised, needed = self._promised_until_ms, self._raft.quorum - 1
        promised[voter] = max(promised.get(voter, -inf), reply.asked_ms + SHARE * reply.length_ms)
        if 0 < needed <= len(promised):
            self.until_ms = sorted(promised.values())[-needed]

    def end(self) -> None:
        """Discard all promises, including those in flight.

        Safety: After a change of members, they may not be a quorum's. A member that lost its disk has forgotten its."""
        self.until_ms, self._void_ms = -inf, self._asked_ms
        self._promised_until_ms.clear()

    def give_up(self) -> None:
        """Safety: End leases for this term, because a delayed TimeoutNow can start an election at any later time."""
        self.end()
        self._is_given_up = True
