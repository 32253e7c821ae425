"""How a read is confirmed: it passes a *read barrier*. Only this module asks Raft for one.

1. `request` returns a barrier for all that has arrived so far. Without a leader it returns NO_BARRIER; try again later.
2. Raft shows, without a clock, that the leader still led after that (raft/read_index.py). A follower asks the leader.
   The leader has a quorum answer a new round of heartbeats, unless it forms a quorum with the follower that asks.
3. `confirm` gives the barrier the leader's commit seq, which covers every write that was acknowledged before step 1.
4. The barrier is *passed* once this node has applied that seq. The read may then use the local state.

A leader's keyspace is never behind, so it evaluates most reads on arrival. Their replies wait for step 3, and for the
commit of what they saw. The commit of a record that is proposed after a read also confirms it. That replaces the
barrier for a read of the open batch, and for one before a logged write of a deposed leader (service/batches.py).

Safety: A change of term, leader or role cancels the unconfirmed barriers. Their other reads start again, or time out.

The replies to reads wait in the barrier (service/reads.py). CHANGES, subscribers, CLIENT TRACKING, voter admission and
the cooldown after a long turn keep their barrier and look at it.
"""

from __future__ import annotations

from typing import Final

from kvnode.node.sessions.session import PendingReply, take_first
from kvnode.raft import Raft

UNKNOWN: Final = -1


class ReadBarrier:
    """The point in the log that a node must reach before it serves a linearizable read.

    `ticket` is Raft's number for it. `seq` is valid once it `is_confirmed`."""

    def __init__(self, ticket: int) -> None:
        self.ticket = ticket
        self.seq = UNKNOWN
        self.is_confirmed = False
        self.is_canceled = ticket == UNKNOWN
        self.pending_replies: list[PendingReply] = []

    def is_passed(self, applied_seq: int) -> bool:
        return self.is_confirmed and self.seq <= applied_seq


NO_BARRIER: Final = ReadBarrier(UNKNOWN)
"""It counts as canceled, so its holder requests another."""


class ReadBarriers:
    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._unconfirmed: list[ReadBarrier] = []  # by ticket

    def request(self) -> ReadBarrier:
        ticket = self._raft.read()
        if ticket is None:
            return NO_BARRIER
        if not self._unconfirmed or self._unconfirmed[-1].ticket != ticket:
            self._unconfirmed.append(ReadBarrier(ticket))
        return self._unconfirmed[-1]

    def confirm(self, ticket: int, seq: int) -> list[PendingReply]:
        """Confirm the barriers up to `ticket`, and return their replies."""
        replies: list[PendingReply] = []
        while self._unconfirmed and self._unconfirmed[0].ticket <= ticket:
            barrier: ReadBarrier = take_first(self._unconfirmed)
            barrier.is_confirmed, barrier.seq = True, seq
            replies += barrier.pending_replies
            barrier.pending_replies.clear()
        return replies

    def cancel(self) -> list[PendingReply]:
        """Cancel the unconfirmed barriers, and return their replies."""
        replies = self.pending_replies()
        for barrier in self._unconfirmed:
            barrier.is_canceled, barrier.pending_replies = True, []
        self._unconfirmed.clear()
        return replies

    def pending_replies(self) -> list[PendingReply]:
        """Return those that still wait. The others are dropped, because a barrier may stay unconfirmed for long."""
        for barrier in self._unconfirmed:
            barrier.pending_replies = [pending for pending in barrier.pending_replies if pending.is_waiting]
        return [pending for barrier in self._unconfirmed for pending in barrier.pending_replies]
