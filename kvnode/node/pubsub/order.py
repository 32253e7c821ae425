"""Gives each command of a subscribed connection its place among the messages.

A read barrier gives the *place* its seq. The node delivers the messages up to that seq, then runs the commands that
wait there, and only then delivers later messages.

Safety: Without the first step, UNSUBSCRIBE at a follower would drop a message whose PUBLISH has returned. Without the
last, SUBSCRIBE would miss a message that a later read at this node did not see either. Celery relies on getting one.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.read_barriers import NO_BARRIER, ReadBarriers
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions

PASSED: Final = -1
"""The number of a place that is always open."""
NO_LIMIT: Final = 1 << 60


class Place:
    """A position among the published messages, at which the waiting commands of `sessions` run."""

    def __init__(self, number: int, seq_min: int) -> None:
        self.number = number
        self.barrier = NO_BARRIER
        self.seq_min, self.seq_max = seq_min, NO_LIMIT
        self.sessions: dict[Session, None] = {}

    @property
    def seq(self) -> int:
        """This is a lower bound until the barrier is confirmed."""
        return min(self.barrier.seq, self.seq_max) if self.barrier.is_confirmed else self.seq_min

    def is_reached(self, seq: int) -> bool:
        return self.barrier.is_confirmed and self.seq <= seq


class MessageOrder:
    """Orders the commands of subscribed connections among their messages.

    `queue` holds the places that still hold back commands or messages, oldest first."""

    def __init__(self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers) -> None:
        self.queue: deque[Place] = deque()
        self._node = node
        self._sessions = sessions
        self._read_barriers = read_barriers
        self._last_number = self._opened_number = 0

    @property
    def deliverable_seq(self) -> int:
        """The last seq whose messages may be delivered now."""
        return self.queue[0].seq if self.queue else NO_LIMIT

    def must_wait(self, session: Session, batch: RequestBatch) -> bool:
        """Give the session's new batches a place. Return whether that of `batch`, the first, has yet to open."""
        for queued in reversed(session.batches):
            if queued.place:
                break
            queued.place = self._join_newest(session)
        if not batch.place:  # It was requeued, so its place has opened before.
            batch.place = PASSED
        return batch.place > self._opened_number

    def _join_newest(self, session: Session) -> int:
        """Safety: Commands share a place only until it has a barrier, which does not cover later arrivals."""
        if not self.queue or not self.queue[-1].barrier.is_canceled:
            self._last_number += 1
            self.queue.append(Place(self._last_number, self._node.applier.applied_seq))
        self.queue[-1].sessions[session] = None
        return self._last_number

    def exempt(self, session: Session) -> None:
        """Let the commands behind a connection's first subscription pass. They arrived before it started."""
        for queued in reversed(session.batches):
            if queued.place:
                break
            queued.place = PASSED

    def advance(self, next_message_seq: int) -> None:
        """Request barriers, and open or remove the oldest places. Call this after the sessions have run."""
        raft = self._node.raft
        for place in self.queue:
            if place.barrier.is_canceled:
                place.barrier = self._read_barriers.request()
                # The leader evaluates reads on arrival, so a later one may not see what commits during this round.
                place.seq_max = raft.commit_seq if raft.leading else NO_LIMIT
        while self.queue:
            place = self.queue[0]
            if place.number > self._opened_number:
                if not place.is_reached(min(next_message_seq - 1, self._node.applier.applied_seq)):
                    return
                self._opened_number = place.number
                for session in place.sessions:
                    self._sessions.enqueue(session)
            if any(self._awaits_its_turn(session, place) for session in place.sessions):
                return
            self.queue.popleft()

    def take_overdue(self) -> list[Session]:
        """Remove the places whose barrier has timed out, and return the sessions that the caller must close."""
        overdue: list[Session] = []
        now_ms, applied_seq = self._node.turn.now_ms, self._node.applier.applied_seq
        while self.queue and not self.queue[0].is_reached(applied_seq):
            waiting = self.queue[0].sessions
            late = [session for session in waiting if not session.batches or session.batches[0].deadline_ms <= now_ms]
            overdue += [session for session in late if session.batches]
            for session in late:
                del waiting[session]
            if waiting:
                break
            self.queue.popleft()
        return overdue

    def _awaits_its_turn(self, session: Session, place: Place) -> bool:
        """A session that waits for anything else must not hold up the messages of others."""
        batch = session.batch
        if (
            batch is None
            or session.pending_replies
            or session.output.is_backed_up
            or id(session) in self._sessions.waiting
        ):
            return False
        return batch.place == place.number
