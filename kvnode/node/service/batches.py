"""The batches of a leader: what it has evaluated becomes a record, and who asked is answered when that is safe.

Safety: On loss of leadership nothing is answered that was not committed: what was never logged is run again, what was
logged stays pending (in doubt) until its (seq, term) is committed, or cannot be any more because a newer term has
committed without it; at its deadline it is answered -UNKNOWN.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Final

from kvnode.log.record import encode as encode_record
from kvnode.node.cluster_time import ClusterTime
from kvnode.node.sessions.session import CommitWaiters, PendingReply, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.turn import Turn
from kvnode.store.effects import Entry
from kvnode.store.evaluation import OPEN

RECORDS_IN_FLIGHT_MAX = 1
"""Records on their way to a majority at once. Measured with three nodes and the load on two cores, 50 clients: 2 cost a
fifth more CPU time per SET than 1, since batches get smaller and each costs a write, a send per member and two
answers."""
LARGE_BATCH_BYTES: Final = 32 * 1024
"""A batch of this size waits for no company, and follows a record that is under way: members and their disks work on
one while the next is made. (50 clients with pipelines of 16: a twentieth more. With 8 KiB it was less, not more.)"""
LINGER_MS: Final = 2.0
"""How long a batch waits for company at most."""
HOPE_PAUSE_MAX: Final = 64
"""Records that are not waited for after company did not come; fewer the first times. Were it many more, one pause of
the clients would cost them the larger batches for long."""


class GroupCommitDelay:
    """Clients that wait for each reply part into two cohorts, one under way and one waiting, and records have half the
    size that they could. So a batch waits a moment for those who were answered together. (Measured with 50 clients: see
    PERFORMANCE.)"""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._expected = 0  # pending replies that the batch should have before it is proposed …
        self._until_ms = 0.0  # … unless it is later than this
        self._backoff_batches = self._pause = 0  # records that are not waited for; how many the last time

    def expect(self, answered: int, waiting: int) -> None:
        """So many pending replies were answered together, and their clients may ask again together. `waiting`: already
        there."""
        if self._backoff_batches:
            self._backoff_batches -= 1
        elif answered > 1:
            self._expected = (answered + waiting) * 3 // 4
            self._until_ms = self._turn.now_ms + LINGER_MS

    def is_awaited(self, pending_replies: int, *, is_large: bool) -> bool:
        """Whether a batch of so many waits on; one that is large does not. If not, nobody is expected any more."""
        if pending_replies < self._expected and not is_large:
            if self._turn.now_ms < self._until_ms:
                return True
            # They did not come: these clients do not ask again at once. Do not wait for a while.
            self._pause = min(2 * self._pause + 8, HOPE_PAUSE_MAX)
            self._backoff_batches = self._pause
        elif self._expected:
            self._pause = 0
        self._expected = 0
        return False

    def forget(self) -> None:
        """Nobody is expected."""
        self._expected = 0

    def deadline_ms(self) -> float:
        """Until when it is waited."""
        return self._until_ms if self._expected else inf


class Batches:
    """`open`: who waits for the batch that is being made. `below_uncommitted_limit`: not too much is logged and not
    committed."""

    def __init__(self, sessions: Sessions, time: ClusterTime) -> None:
        self._sessions = sessions
        self._turn = sessions.turn
        self._raft = sessions.raft
        self._applier = sessions.applier
        self._evaluation = sessions.applier.evaluation
        self._time = time
        self.open = CommitWaiters()
        self.open_bytes = 0
        self.below_uncommitted_limit = True
        self._delay = GroupCommitDelay(self._turn)
        self._uncommitted_bytes_max = sessions.config.uncommitted_bytes_max
        self._logged: deque[CommitWaiters] = deque()
        self._in_doubt: list[CommitWaiters] = []

    def add(self, pending: PendingReply, seen: int) -> None:
        """The pending reply waits for the batch that it has seen, unless that is committed, or for the open one."""
        if seen == OPEN:
            pending.is_logged = True
            self.open.add(pending)
        elif seen > self._raft.commit_seq:
            next(waiters for waiters in self._logged if waiters.last_seq >= seen).add(pending)

    # Logging

    def maybe_propose(self) -> None:
        """At the end of a turn: log what has been evaluated, unless a record is under way, or company is expected."""
        is_large = self.open_bytes >= LARGE_BATCH_BYTES
        in_flight_max = RECORDS_IN_FLIGHT_MAX + 1 if is_large else RECORDS_IN_FLIGHT_MAX
        if not self._evaluation.effects or len(self._logged) >= in_flight_max:
            return
        leader = self._raft.leading
        if leader is not None and leader.has_named_successor:
            self._delay.forget()
            return  # it is not logged yet, so the next leader can have it
        if not self._delay.is_awaited(len(self.open.pending_replies), is_large=is_large):
            self.propose()

    def deadline_ms(self) -> float:
        """When the open batch is to be looked at again. Where it waits for a commit, that brings the next turn."""
        if not self._evaluation.effects or len(self._logged) >= RECORDS_IN_FLIGHT_MAX:
            return inf
        return self._delay.deadline_ms()

    def propose(self) -> None:
        """Make the open batch a record, and propose it."""
        raft, evaluation = self._raft, self._evaluation
        first_seq = raft.index.last_seq + 1
        waiters, self.open = self.open, CommitWaiters()
        waiters.last_seq = raft.index.last_seq + len(evaluation.effects)
        waiters.term = raft.term
        entries = evaluation.mark_logged(waiters.last_seq)
        time_ms = self._time.timestamp()
        record = encode_record(raft.index.last_checksum, first_seq, raft.term, time_ms, raft.commit_seq, entries)
        self.open_bytes = 0
        self._logged.append(waiters)
        raft.propose(record)
        self._note_room()

    def roll_back(self) -> None:
        """Safety: Nothing of the open batch is in a record, so it certainly has no effect: it is run again, as soon as
        it can be."""
        waiters, self.open = self.open, CommitWaiters()
        self._evaluation.roll_back()
        self.open_bytes = 0
        self._delay.forget()
        for session in self._run_lost_again([waiters]):
            logged = (
                pending.waiters.last_seq
                for pending in session.pending_replies
                if pending.conditions and pending.waiters
            )
            newest_seq = max(logged, default=self._raft.commit_seq)
            session.told_seq = min(session.told_seq, newest_seq)
            session.last_write_seq = min(session.last_write_seq, newest_seq)

    def propose_alone(self, entry: Entry) -> None:
        """A record of this entry, which has no effect on any key: the no-op that is the first of a term, a checkpoint.
        It has no pending replies: nobody waits for it."""
        if self._evaluation.effects:
            self.propose()
        self._evaluation.effects.append(entry)
        self.propose()

    def _note_room(self) -> None:
        """While too much is logged and not committed, commands wait, and are refused at their deadline."""
        index = self._raft.index
        uncommitted = index.bytes_until(index.last_seq) - index.bytes_until(self._raft.commit_seq)
        was_below_limit, self.below_uncommitted_limit = (
            self.below_uncommitted_limit,
            uncommitted < self._uncommitted_bytes_max,
        )
        if self.below_uncommitted_limit and not was_below_limit:
            self._sessions.retry_waiting()

    # Resolving

    def on_commit(self) -> None:
        """The commit seq has moved."""
        commit_seq = self._raft.commit_seq
        logged = self._logged
        answered = 0
        while logged and logged[0].last_seq <= commit_seq:
            answered += len(logged[0].pending_replies)
            self._fulfil(logged.popleft())
        if answered:
            self._delay.expect(answered, len(self.open.pending_replies))
        if self._in_doubt:
            self._resolve_in_doubt()
        self._note_room()

    def _fulfil(self, waiters: CommitWaiters) -> None:
        sessions = self._sessions
        for pending in waiters.pending_replies:
            pending.waiters = None
            if pending.conditions:
                pending.conditions -= 1
                if pending.conditions == 0:
                    sessions.release(pending.session)
        waiters.pending_replies.clear()  # they refer to each other: nothing is left for the garbage collector

    def _resolve_in_doubt(self) -> None:
        index, commit_seq = self._raft.index, self._raft.commit_seq
        commit_term = index.term_at(commit_seq)
        unknown: list[CommitWaiters] = []
        lost: list[CommitWaiters] = []
        for waiters in self._in_doubt:
            is_in_log = waiters.last_seq <= index.last_seq and index.has(waiters.last_seq, waiters.term)
            if is_in_log and waiters.last_seq <= commit_seq:
                self._fulfil(waiters)
            elif not is_in_log and commit_term > waiters.term:
                lost.append(waiters)  # terms only grow along a log: it cannot come back
            else:
                unknown.append(waiters)
        self._in_doubt = unknown
        self._run_lost_again(lost)

    def _run_lost_again(self, lost: list[CommitWaiters]) -> Iterable[Session]:
        """Of each session all from its first lost pending reply on: what was logged after it is lost too."""
        waiting = [pending for waiters in lost for pending in waiters.pending_replies if pending.conditions]
        sessions = {id(pending.session): pending.session for pending in waiting}.values()
        for session in sessions:
            pending_replies = session.pending_replies
            first = next(
                (i for i, pending in enumerate(pending_replies) if pending.conditions and pending.waiters in lost),
                len(pending_replies),
            )
            for pending in reversed(pending_replies[first:]):
                self._sessions.run_again(pending)
        return sessions

    def lose_leadership(self) -> None:
        """Safety: Take back all that is not committed; run again what was never logged; keep pending what was."""
        self._applier.follow(self._raft.commit_seq)
        self._delay.forget()
        open_waiters, self.open = self.open, CommitWaiters()
        self.open_bytes = 0
        self._in_doubt += self._logged
        self._logged.clear()
        for session in self._sessions.all():
            self._sort_out(session, open_waiters)

    def _sort_out(self, session: Session, open_waiters: CommitWaiters) -> None:
        """Safety: All that follows the session's newest logged pending reply runs again, finished or not: it was not
        logged.

        What stands before that pending reply was evaluated before it, so should that very record be committed, then
        what a read saw was the truth just before. (That a record which a read has seen is committed proves nothing: a
        newer leader may have committed more before the read began.)"""
        session.told_seq = 0
        pending_replies = session.pending_replies
        kept = len(pending_replies)
        while kept and not (
            pending_replies[kept - 1].is_logged and pending_replies[kept - 1].waiters is not open_waiters
        ):
            kept -= 1
        for pending in reversed(pending_replies[kept:]):
            self._sessions.run_again(pending)
        later: PendingReply | None = None
        for pending in reversed(pending_replies[:kept]):
            if pending.is_logged:
                later = pending
            elif pending.conditions:
                if pending.waiters is not None:
                    pending.waiters.pending_replies.remove(pending)
                pending.conditions, pending.waiters = 0, None
                if later is not None and later.conditions and later.waiters is not None:
                    later.waiters.add(pending)
            pending.is_blocker = True
        if kept:
            self._sessions.release(session)

    def expire(self) -> None:
        """Answer what has reached its deadline while its record is neither committed nor lost."""
        now_ms = self._turn.now_ms
        for waiters in (*self._logged, *self._in_doubt, self.open):
            if waiters.deadline_ms > now_ms:
                continue
            waiters.deadline_ms = inf
            for pending in waiters.pending_replies:
                if pending.deadline_ms <= now_ms:
                    self._sessions.answer_unknown(pending)
                else:
                    waiters.deadline_ms = min(waiters.deadline_ms, pending.deadline_ms)
        self._in_doubt = [
            waiters for waiters in self._in_doubt if any(pending.conditions for pending in waiters.pending_replies)
        ]
