"""When a request times out. Only this module postpones a deadline.

A command gets `request_timeout_ms` once it is parsed and its permissions are checked (`for_input`). A retry keeps the
deadline, merged batches keep their earliest, and a forwarded request takes the remaining time along.

    The command waits for                                     Does the time count?                  Method
    a leader, a quorum, a disk, or AUTH throttling            Yes
    its own slices as a long read                             Only if it was forwarded by itself    wait_in_queue
    a cluster version                                         Yes, and it fails at half the time
    parsing, or an earlier AUTH of its connection             No, it has not begun                  for_input
    the current cluster users, before it is checked           No, that wait has its own timeout     for_input
    one long script, write, rollback or record                No                                    extend
    its turn on a busy node                                   Only for an `Attempt`                 keep_waiting
    memory or active expiry at the leader                     Since the last commit                 wait_for_commits
    room in the forwarding window                             Since others last advanced            keep_waiting
    earlier large reads, or memory or expiry for one          Since their queue advanced            wait_in_queue
    earlier commands of its pipeline                          Not while those succeed               on_progress
    the end of CLIENT PAUSE                                   Only if `is_cut_off`                  wait_for_pause
    its client to read replies                                No                                    renew
    data, as or behind a blocking command or CHANGES BLOCK    No, but `is_cut_off` ends the wait    renew
    SAVE's checkpoint                                         Not while it is being written         renew
    replicas, as or behind WAIT                               Since the leader last counted them    renew
    a leader, as a subscription                               Only in the cases of the method       wait_to_subscribe
    the outcome of a blocking pop that may be logged          Only in the cases of the method       awaits_outcome

Two rules change the time itself. A queue's worker gets more (`on_job`). Large requests that hold up others while there
is no leader time out at once (`expire`). A node that is shutting down stops waiting for turns, queues and pipelines.

The queue that holds a command checks its deadline in each sweep. A write that was logged or forwarded then gets
-UNKNOWN, and any other command is refused as not applied (sessions.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.sessions.session import MERGE_WINDOW_MS, Attempt, ClientSession, PendingReply, RemoteSession, Session
from kvnode.store.command_table import try_resolve

WORKER_PATIENCE_MS: Final = 120_000.0
"""With `close_when_unavailable`, the commands of a connection that has received a job wait this much longer. An RQ
worker exits if its connection closes while it has a job."""


class Deadlines:
    def __init__(
        self, node: NodeContext, sessions: Callable[[], Iterable[Session]], cut_short: Callable[[RemoteSession], None]
    ) -> None:
        self.had_leader_ms = node.turn.now_ms  # when this node last led, or could get records from the leader
        self.extended_ms = 0.0  # the total of `extend`
        self._config, self._turn, self._raft, self._disk = node.config, node.turn, node.raft, node.disk
        self._all_sessions = sessions
        self._cut_short = cut_short

    @property
    def is_cut_off(self) -> bool:
        """Whether this node has been without a leader for so long that its clients should try another node."""
        return self._turn.now_ms - self.had_leader_ms > self._config.request_timeout_ms

    def from_now(self) -> float:
        return self._turn.now_ms + self._config.request_timeout_ms

    def for_input(self, session: Session) -> float:
        return self.from_now() + session.timeouts.patience_ms

    def on_job(self, session: Session) -> None:
        if session.output.closes_when_unavailable and not session.wants_errors:
            session.timeouts.patience_ms = WORKER_PATIENCE_MS

    def extend(self, ms: float) -> None:
        """Give all requests `ms` more time, which they have spent waiting for one long command (node/long_turns.py)."""
        self.extended_ms += ms
        latest_ms = self.from_now()  # A request may have arrived during that time.
        self.had_leader_ms = min(self.had_leader_ms + ms, self._turn.now_ms)
        for session in self._all_sessions():
            for batch in session.batches:
                batch.deadline_ms = max(batch.deadline_ms, min(batch.deadline_ms + ms, latest_ms))
            for pending in session.pending_replies:
                pending.deadline_ms = max(pending.deadline_ms, min(pending.deadline_ms + ms, latest_ms))

    def keep_waiting(self, session: Session, deadline_ms: float) -> None:
        """Keep a session's commands from timing out before `deadline_ms`, because others are being served first.

        Only the client's node can move a deadline, so a forwarded request that runs short of time returns to it."""
        now_ms, timeout_ms = self._turn.now_ms, self._config.request_timeout_ms
        if isinstance(session, ClientSession) and not self._raft.is_shutting_down:
            _postpone(session, min(deadline_ms, now_ms + timeout_ms))
        elif isinstance(session, RemoteSession) and session.batches[0].deadline_ms < now_ms + timeout_ms / 2:
            self._cut_short(session)

    def wait_for_commits(self, session: Session) -> None:
        self.keep_waiting(session, self.from_now() - self._disk.uncommitted_ms)

    def wait_in_queue(self, pending: PendingReply, advanced_ms: float) -> None:
        if pending.is_waiting and not pending.session.may_have_left and not self._raft.is_shutting_down:
            _postpone(pending.session, advanced_ms + self._config.request_timeout_ms, pending)

    def on_progress(self, session: Session) -> None:
        """Keep a pipeline from timing out while its commands succeed. A forwarded one returns, as in `keep_waiting`.

        A follower renews several batches sooner, so that all that arrived during a long round trip can be merged."""
        now_ms, timeout_ms = self._turn.now_ms, self._config.request_timeout_ms
        renews_below_ms = timeout_ms / 2
        if len(session.batches) > 1 and self._raft.leading is None:
            renews_below_ms = max(renews_below_ms, timeout_ms - MERGE_WINDOW_MS)
        if not 0 < session.batches[0].deadline_ms - now_ms < renews_below_ms or self._raft.is_shutting_down:
            return
        if isinstance(session, RemoteSession):
            if session.done:
                session.batches.clear()
        elif now_ms > session.timeouts.failed_ms + timeout_ms:
            self.renew(session)

    def wait_for_pause(self, session: Session) -> None:
        _postpone(session, self.for_input(session))

    def renew(self, session: Session, pending: PendingReply | None = None) -> None:
        _postpone(session, self.from_now(), pending)

    def wait_to_subscribe(self, session: Session) -> bool:
        """Return whether a subscription waits for a leader without a time limit."""
        if session.output.closes_when_unavailable or session.wants_errors or self._raft.is_shutting_down:
            return False
        self.renew(session)
        return True

    def expire(self, session: Session) -> None:
        for batch in session.batches:
            batch.deadline_ms = min(batch.deadline_ms, self._turn.now_ms)

    def awaits_outcome(self, pending: PendingReply) -> bool:
        """Whether commands that were logged or forwarded keep waiting for their outcome after their deadline.

        Safety: A blocking pop does, because its element would be lost if it committed after the client had left. The
        leader leaves the decision about a forwarded one to the client's node, and queues/waiters.py exempts a pop
        whose receipt would bring the element back."""
        session = pending.session
        if self._raft.is_shutting_down or not pending.is_logged or not pending.is_waiting:
            return False
        if isinstance(session, Attempt):
            return session.awaits_outcome and not session.may_have_left
        spec = try_resolve(pending.commands[0]) if len(pending.commands) == 1 else None
        is_blocking = spec is not None and spec.blocks is not None
        return isinstance(session, RemoteSession) and session.logs_outcome and is_blocking


def _postpone(session: Session, deadline_ms: float, pending: PendingReply | None = None) -> None:
    """Give the commands that have not started, and those of `pending`, at least until `deadline_ms`."""
    earliest_ms = deadline_ms
    if pending is not None and pending.deadline_ms < deadline_ms:
        earliest_ms, pending.deadline_ms = pending.deadline_ms, deadline_ms
    for batch in session.batches:
        earliest_ms = min(earliest_ms, batch.deadline_ms)
        batch.deadline_ms = max(batch.deadline_ms, deadline_ms)
    if earliest_ms < deadline_ms:  # Both may be minus infinity.
        session.timeouts.postponed_ms += deadline_ms - earliest_ms
