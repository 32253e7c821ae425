"""Group commit on the leader: turn evaluated commands into records and release their replies on commit.

Safety: After losing leadership, a node never acknowledges an uncommitted command and never retries one that may still
take effect. A command that was not logged is retried. A logged command waits until its (seq, term) commits. It is
retried only if a newer term commits without it. If the request times out first, the reply is -UNKNOWN.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Final

from kvnode.latencies import Latencies
from kvnode.log.record import encode as encode_record
from kvnode.net.frames import LARGE_FRAME_BYTES
from kvnode.node.cluster.cluster_time import ClusterTime
from kvnode.node.context import NodeContext
from kvnode.node.forwarding.outcomes import OpenOutcomes
from kvnode.node.sessions.session import CommitWaiters, PendingReply, RemoteSession, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.turn import Turn
from kvnode.store.effects import Entry
from kvnode.store.journal import OPEN

RECORDS_IN_FLIGHT_MAX = 1
"""Maximum uncommitted records in flight. A higher limit makes batches smaller, and every record costs a write, a send
per follower and their replies. With 3 nodes and 50 clients on 2 cores, a limit of 2 used 20% more CPU time per SET."""
LARGE_BATCH_BYTES: Final = 32 * 1024
"""A batch of this size skips the group commit delay and may be a second record in flight, so that replication overlaps
with building the next batch. This gained 5% with 50 clients and pipelines of 16. A threshold of 8 KiB was a loss."""
LINGER_MS: Final = 2.0
"""Maximum time a batch waits for more writes before it is proposed."""
BACKOFF_BATCHES_MAX: Final = 64
"""Maximum number of batches that skip the delay after it has timed out. The backoff grows up to this limit. A much
higher limit would keep batches small for a long time after one brief pause by the clients."""


class GroupCommitDelay:
    """Delays a batch briefly so that the clients that just received replies can join it.

    Without the delay, clients that do not pipeline split into two alternating groups, one in flight and one waiting.
    Records are then half as large as they could be."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._expected = 0  # the batch waits until it has this many pending replies
        self._until_ms = 0.0  # or until this time
        self._backoff_batches = self._pause = 0  # batches left that skip the delay; length of the last backoff

    def expect(self, answered: int, waiting: int) -> None:
        """Start a delay after a commit. `answered` replies were just released, and `waiting` are in the open batch."""
        if self._backoff_batches:
            self._backoff_batches -= 1
        elif answered > 1:
            self._expected = (answered + waiting) * 3 // 4
            self._until_ms = self._turn.now_ms + LINGER_MS

    def should_wait(self, pending_replies: int, *, is_large: bool) -> bool:
        """Whether a batch with this many pending replies should keep waiting. If not, end the delay."""
        if pending_replies < self._expected and not is_large:
            if self._turn.now_ms < self._until_ms:
                return True
            # The clients did not send their next commands in time, so back off.
            self._pause = min(2 * self._pause + 8, BACKOFF_BATCHES_MAX)
            self._backoff_batches = self._pause
        elif self._expected:
            self._pause = 0
        self._expected = 0
        return False

    def forget(self) -> None:
        """Cancel the current delay."""
        self._expected = 0

    def deadline_ms(self) -> float:
        """Return when the current delay ends, or infinity if there is none."""
        return self._until_ms if self._expected else inf


class Batches:
    """Tracks the open batch and the uncommitted records, with the replies that wait for each.

    `open` holds the replies that wait for the batch being built, and `outcomes` describes its forwarded writes.
    `below_uncommitted_limit` is True while the uncommitted records total less than `uncommitted_bytes_max`."""

    def __init__(self, node: NodeContext, sessions: Sessions, time: ClusterTime, commit_latencies: Latencies) -> None:
        self._sessions = sessions
        self._turn = node.turn
        self._raft = node.raft
        self._applier = node.applier
        self._evaluation = node.evaluation
        self._time = time
        self._commit_latencies = commit_latencies
        self.open = CommitWaiters()
        self.outcomes = OpenOutcomes()
        self.open_bytes = self.uncommitted_bytes = 0
        self.below_uncommitted_limit = True
        self._delay = GroupCommitDelay(self._turn)
        self._uncommitted_bytes_max = node.config.uncommitted_bytes_max
        self._logged: deque[CommitWaiters] = deque()
        self._outcome_unknown: list[CommitWaiters] = []

    def add(self, pending: PendingReply, seen: int) -> None:
        """Make `pending` wait until seq `seen` is committed. `OPEN` stands for the open batch."""
        if seen == OPEN:
            self.open.add(pending)
        elif seen > self._raft.commit_seq:
            next(waiters for waiters in self._logged if waiters.last_seq >= seen).add(pending)

    # Logging

    def maybe_propose(self) -> None:
        """Propose the open batch at the end of a turn, subject to the in-flight limit and the group commit delay."""
        is_large = self.open_bytes >= LARGE_BATCH_BYTES
        in_flight_max = RECORDS_IN_FLIGHT_MAX + 1 if is_large else RECORDS_IN_FLIGHT_MAX
        if not self._evaluation.effects or len(self._logged) >= in_flight_max:
            return
        leader = self._raft.leading
        if leader is not None and leader.has_named_successor:
            self._delay.forget()
            return  # keep the batch unlogged so that its commands can be retried on the next leader
        if not self._delay.should_wait(len(self.open.pending_replies), is_large=is_large):
            self.propose()

    def deadline_ms(self) -> float:
        """Return when to check the open batch again. A batch that waits for a commit needs no timer.

        Neither does one with an unfinished command. A cooldown would wait for it, and keep it from finishing."""
        if not self._evaluation.effects or self._evaluation.is_partial or len(self._logged) >= RECORDS_IN_FLIGHT_MAX:
            return inf
        return self._delay.deadline_ms()

    def propose(self) -> None:
        """Encode the open batch as a record and propose it."""
        raft, evaluation = self._raft, self._evaluation
        first_seq = raft.index.last_seq + 1
        waiters, self.open = self.open, CommitWaiters()
        waiters.last_seq = raft.index.last_seq + len(evaluation.effects)
        waiters.term = raft.term
        waiters.proposed_ms = self._turn.now_ms
        size, outcomes = evaluation.bytes, self.outcomes.take()
        if size > LARGE_FRAME_BYTES:
            evaluation.pulse()
        entries = evaluation.mark_logged(waiters.last_seq)
        previous, time_ms = raft.index.last_checksum, self._time.timestamp()
        record = encode_record(previous, first_seq, raft.term, time_ms, raft.commit_seq, entries, outcomes, size)
        self.open_bytes = 0
        self._logged.append(waiters)
        raft.propose(record)
        self._update_uncommitted_limit()

    def roll_back(self) -> None:
        """Undo the open batch and requeue its commands.

        Safety: The batch was never logged, so it cannot take effect and a retry cannot apply a command twice."""
        waiters = self._discard_open()
        self._evaluation.roll_back()
        for session in self._run_lost_again([waiters]):
            logged = (
                pending.waiters.last_seq
                for pending in session.pending_replies
                if pending.is_waiting and pending.waiters
            )
            newest_seq = max(logged, default=self._raft.commit_seq)
            session.reported_seq = min(session.reported_seq, newest_seq)
            session.last_write_seq = min(session.last_write_seq, newest_seq)
        for pending in waiters.pending_replies:
            remote = pending.session
            if isinstance(remote, RemoteSession) and remote.logs_outcome:
                self._sessions.cut_short(remote)  # Safety: Its count of logged replies includes the discarded ones.

    def _discard_open(self) -> CommitWaiters:
        """Start a new batch, and return the replies that waited for the previous one.

        Safety: Its outcomes are discarded too, or the next record would report its writes as applied."""
        waiters, self.open = self.open, CommitWaiters()
        self.outcomes = OpenOutcomes()
        self.open_bytes = 0
        self._delay.forget()
        return waiters

    def retry_reads(self) -> None:
        """Requeue the reads that wait for a logged record, unless a logged command of their session follows them."""
        for waiters in self._logged:
            for pending in waiters.pending_replies:
                if pending.is_wanted:
                    in_flight = pending.session.pending_replies
                    rest = in_flight[in_flight.index(pending) :]
                    if not any(each.is_logged for each in rest):
                        for each in reversed(rest):
                            self._sessions.run_again(each)

    def propose_alone(self, entry: Entry) -> None:
        """Propose `entry` in a record of its own, with no replies waiting for it.

        The entry must not affect any key. Examples are a term's no-op and a checkpoint entry."""
        if self._evaluation.effects:
            self.propose()
        self._evaluation.effects.append(entry)
        self.propose()

    def propose_fence(self, member: str, request_id: int) -> None:
        """Propose the open batch, and then a no-op whose outcome is the fence."""
        if self._evaluation.effects:
            self.propose()
        self.outcomes.add_fence(member, request_id)
        self.propose_alone(("NOOP",))

    def _update_uncommitted_limit(self) -> None:
        """Update `below_uncommitted_limit`. While it is False, writes wait and are refused when they time out."""
        index = self._raft.index
        uncommitted = index.bytes_until(index.last_seq) - index.bytes_until(self._raft.commit_seq)
        uncommitted += self._evaluation.journal.padding_after(self._raft.commit_seq)
        self.uncommitted_bytes = uncommitted
        was_below_limit = self.below_uncommitted_limit
        self.below_uncommitted_limit = uncommitted < self._uncommitted_bytes_max
        if self.below_uncommitted_limit and not was_below_limit:
            self._sessions.retry_waiting()

    # Commits, leader changes and timeouts

    def on_commit(self) -> None:
        """Release the replies whose records are now committed."""
        commit_seq = self._raft.commit_seq
        logged = self._logged
        answered = 0
        while logged and logged[0].last_seq <= commit_seq:
            self._commit_latencies.add(int((self._turn.now_ms - logged[0].proposed_ms) * 1000))
            answered += len(logged[0].pending_replies)
            self._release_waiters(logged.popleft())
        if answered:
            self._delay.expect(answered, len(self.open.pending_replies))
        if self._outcome_unknown:
            self._resolve_unknown_outcomes()
        self._update_uncommitted_limit()

    def _release_waiters(self, waiters: CommitWaiters) -> None:
        sessions = self._sessions
        for pending in waiters.pending_replies:
            pending.waiters = None
            if pending.satisfy():
                sessions.release(pending.session)
        waiters.pending_replies.clear()  # break the reference cycle, so that no garbage collection is needed

    def _resolve_unknown_outcomes(self) -> None:
        index, commit_seq = self._raft.index, self._raft.commit_seq
        commit_term = index.term_at(commit_seq)
        unknown: list[CommitWaiters] = []
        lost: list[CommitWaiters] = []
        for waiters in self._outcome_unknown:
            is_in_log = waiters.last_seq <= index.last_seq and index.has(waiters.last_seq, waiters.term)
            if is_in_log and waiters.last_seq <= commit_seq:
                self._release_waiters(waiters)
            elif not is_in_log and commit_term > waiters.term:
                lost.append(waiters)  # terms never decrease along a log, so this record can never commit
            else:
                unknown.append(waiters)
        self._outcome_unknown = unknown
        self._run_lost_again(lost)

    def _run_lost_again(self, lost: list[CommitWaiters]) -> Iterable[Session]:
        """Retry each session's commands from its first lost reply onward, and return the affected sessions.

        Anything logged after a lost record is lost too."""
        waiting = [pending for waiters in lost for pending in waiters.pending_replies if pending.is_waiting]
        sessions = {id(pending.session): pending.session for pending in waiting}.values()
        for session in sessions:
            pending_replies = session.pending_replies
            first = next(
                (i for i, pending in enumerate(pending_replies) if pending.is_waiting and pending.waiters in lost),
                len(pending_replies),
            )
            for pending in reversed(pending_replies[first:]):
                self._sessions.run_again(pending)
        return sessions

    def lose_leadership(self) -> None:
        """Roll back the effects of all uncommitted commands.

        Safety: Only commands that were never logged are retried. Logged ones stay pending, because the next leader may
        still commit them."""
        self._applier.follow(self._raft.commit_seq)
        open_waiters = self._discard_open()
        self._outcome_unknown += self._logged
        self._logged.clear()
        for session in self._sessions.all():
            self._retry_or_keep_replies(session, open_waiters)

    def _retry_or_keep_replies(self, session: Session, open_waiters: CommitWaiters) -> None:
        """Decide which of a session's pending replies to retry and which to keep after losing leadership.

        Safety: Everything after the newest logged reply was not logged, so it is retried even if its reply is ready.

        Safety: An unconfirmed read that precedes a logged reply must wait for that reply's record. The read was
        evaluated first, so if that record commits, the read's result was valid just before it. The commit of a record
        that the read merely saw is not enough, because a newer leader may have committed more before the read began."""
        session.reported_seq = 0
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
            elif pending.is_waiting:
                pending.wait_only_for(later.waiters if later is not None and later.is_waiting else None)
            pending.is_blocker = True
        if kept:
            self._sessions.release(session)

    def expire(self) -> None:
        """Fail the requests that timed out while their records were neither committed nor known to be lost."""
        now_ms = self._turn.now_ms
        for waiters in (*self._logged, *self._outcome_unknown, self.open):
            if waiters.deadline_ms > now_ms:
                continue
            waiters.deadline_ms = inf
            for pending in waiters.pending_replies:
                if pending.deadline_ms <= now_ms and not self._sessions.deadlines.awaits_outcome(pending):
                    self._sessions.answer_unknown(pending)
                else:
                    waiters.deadline_ms = min(waiters.deadline_ms, pending.deadline_ms)
        self._outcome_unknown = [
            waiters
            for waiters in self._outcome_unknown
            if any(pending.is_waiting for pending in waiters.pending_replies)
        ]
