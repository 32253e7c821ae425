"""Gives each command of a subscribed connection its place among the messages.

A *barrier* is a linearizable read without a key. The node delivers the messages up to its seq, then runs the commands
that wait behind it, and only then delivers later messages.

Safety: Without the first step, UNSUBSCRIBE at a follower would drop a message whose PUBLISH has returned. Without the
last, SUBSCRIBE would miss a message that a later read at this node did not see either. Celery relies on getting one.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvnode.node.sessions.session import RequestBatch, Session
from kvnode.node.sessions.sessions import Sessions

NO_TICKET: Final = -1
NO_LIMIT: Final = 1 << 60


class Barrier:
    """`seq` is a lower bound until the read `is_confirmed`. It does not exceed `seq_max` then."""

    def __init__(self, seq: int) -> None:
        self.seq = seq
        self.seq_max = NO_LIMIT
        self.ticket = NO_TICKET
        self.is_confirmed = self.is_open = False
        self.sessions: dict[Session, None] = {}


class Barriers:
    """`queue` holds the barriers that still hold back commands or messages, oldest first."""

    def __init__(self, sessions: Sessions) -> None:
        self.queue: deque[Barrier] = deque()
        self._sessions = sessions
        self._passed = Barrier(0)
        self._passed.is_open = True

    @property
    def deliverable_seq(self) -> int:
        """The last seq whose messages may be delivered now."""
        return self.queue[0].seq if self.queue else NO_LIMIT

    def must_wait(self, session: Session, batch: RequestBatch) -> bool:
        """Give the session's new batches a barrier. Return whether `batch`, the first, is still behind its own."""
        for queued in reversed(session.batches):
            if queued.barrier is not None:
                break
            queued.barrier = self._join_newest(session)
        if batch.barrier is None:  # It was put back, so it has passed a barrier before.
            batch.barrier = self._passed
        barrier: Barrier = batch.barrier
        return not barrier.is_open

    def _join_newest(self, session: Session) -> Barrier:
        """Safety: Commands share a barrier only until it has a ticket, which does not cover later arrivals."""
        if not self.queue or self.queue[-1].ticket != NO_TICKET:
            self.queue.append(Barrier(self._sessions.applier.applied_seq))
        self.queue[-1].sessions[session] = None
        return self.queue[-1]

    def exempt(self, session: Session) -> None:
        """Let the commands behind a connection's first subscription pass. They arrived before it started."""
        for queued in reversed(session.batches):
            if queued.barrier is not None:
                break
            queued.barrier = self._passed

    def on_read_ready(self, ticket: int, seq: int) -> None:
        for barrier in self.queue:
            if not barrier.is_confirmed and NO_TICKET < barrier.ticket <= ticket:
                barrier.seq, barrier.is_confirmed = min(seq, barrier.seq_max), True

    def cancel(self) -> None:
        """Forget the tickets that Raft has canceled."""
        for barrier in self.queue:
            if not barrier.is_confirmed:
                barrier.ticket = NO_TICKET

    def advance(self, next_message_seq: int) -> None:
        """Request tickets, and open or remove the oldest barriers. Call this after the sessions have run."""
        raft = self._sessions.raft
        for barrier in self.queue:
            if barrier.ticket == NO_TICKET and (ticket := raft.read()) is not None:
                # The leader evaluates reads on arrival, so a later one may not see what commits during this round.
                barrier.ticket, barrier.seq_max = ticket, raft.commit_seq if raft.leading else NO_LIMIT
        while self.queue:
            barrier = self.queue[0]
            if not barrier.is_open:
                if barrier.is_confirmed and barrier.seq < min(next_message_seq, self._sessions.applier.applied_seq + 1):
                    barrier.is_open = True
                    for session in barrier.sessions:
                        self._sessions.enqueue(session)
                if not barrier.is_open:
                    return
            if any(self._awaits_its_turn(session, barrier) for session in barrier.sessions):
                return
            self.queue.popleft().sessions.clear()

    def take_overdue(self) -> list[Session]:
        """Remove the barriers whose read has timed out, and return the sessions that the caller must close."""
        overdue: list[Session] = []
        now_ms, applied_seq = self._sessions.turn.now_ms, self._sessions.applier.applied_seq
        while self.queue and not (self.queue[0].is_confirmed and self.queue[0].seq <= applied_seq):
            waiting = self.queue[0].sessions
            late = [session for session in waiting if not session.batches or session.batches[0].deadline_ms <= now_ms]
            overdue += [session for session in late if session.batches]
            for session in late:
                del waiting[session]
            if waiting:
                break
            self.queue.popleft()
        return overdue

    def _awaits_its_turn(self, session: Session, barrier: Barrier) -> bool:
        """A session that waits for anything else must not hold up the messages of others."""
        batch = session.batch
        if batch is None or session.pending_replies or session.is_backed_up or id(session) in self._sessions.waiting:
            return False
        return batch.barrier is barrier
