"""The tracking connections of a node, and the delivery of their invalidations.

Safety: Invalidations come only from committed and applied records, which every node sees once and in order. If this
node cannot deliver one, it invalidates all keys or closes the connection.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import log_events
from kvnode.log.record import Record
from kvnode.net.replies import RESP3
from kvnode.node.context import NodeContext
from kvnode.node.pubsub.subscriptions import push
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.tracking.changes import UNCHANGED, RecentChanges
from kvnode.node.tracking.inbox import AT_ONCE
from kvnode.node.tracking.tables import PrefixTable
from kvnode.node.tracking.tracker import Shared, Tracker
from kvnode.store.command_table import resolve

WORK_PER_TURN = 10_000
"""The changes and invalidations that a turn handles, and again the keys that it evicts or frees."""
WAIT_MS_MAX = 50.0
INBOX_BYTES_MAX: Final = 1024 * 1024
"""How long, and up to what size, invalidations wait for a reply in flight. Sending one early may only duplicate it."""
PREFIX_BYTES: Final = 512
"""The memory of a prefix, besides its length."""


class Tracking:
    """Delivers invalidations to this node's tracking connections.

    `trackers` is keyed by session id. Unless `is_active`, the node calls none of the methods of a turn."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers, want_commits: Callable[[], None]
    ) -> None:
        self.is_active = False
        self.trackers: dict[int, Tracker] = {}
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._want_commits = want_commits
        self._changes = RecentChanges(self._on_change)
        self._shared = Shared(node, sessions, read_barriers, self._changes)
        self.keys = self._shared.keys
        self.probes = self._shared.probes
        self.prefixes = PrefixTable()
        self._turn_number = self._work = 0
        sessions.memory.shared.append(self._memory)

    def _memory(self) -> int:
        return self.keys.memory + sum([tracker.inbox.memory for tracker in self._shared.unsent])

    def totals(self) -> list[tuple[str, int]]:
        """Return the fields for the Stats section of INFO."""
        return [
            ("tracking_total_keys", len(self.keys.readers)),
            ("tracking_total_items", self.keys.items),
            ("tracking_total_prefixes", len(self.prefixes.followers)),
        ]

    # Starting and stopping

    def start(self, session: Session, prefixes: list[bytes]) -> Tracker:
        """Turn tracking on unless it is, and add the prefixes."""
        if not self.trackers:
            self.is_active = True
            self._changes.skip_to(self._node.applier.applied_seq)
            self.probes.restart()
            self._want_commits()
        if session.id not in self.trackers:
            session.tracker = self.trackers[session.id] = Tracker(session, self._shared)
        tracker = self.trackers[session.id]
        new = sorted(set(prefixes).difference(tracker.prefixes))
        tracker.prefixes = sorted(tracker.prefixes + new)
        self.prefixes.add(session.id, new)
        session.registered_bytes += sum([PREFIX_BYTES + len(prefix) for prefix in new])
        return tracker

    def stop(self, session: Session) -> None:
        tracker = self.trackers.pop(session.id, None)
        if tracker is None:
            return
        if tracker.redirect and session.is_ending and not tracker.is_closing:
            tracker.invalidate(AT_ONCE, None)  # Safety: The client may not notice that an idle connection has closed.
        self._send(tracker)
        session.tracker = None
        session.registered_bytes -= sum([PREFIX_BYTES + len(prefix) for prefix in tracker.prefixes])
        self.prefixes.remove(session.id, tracker.prefixes)
        self.keys.retire(tracker.reads)
        self._shared.unsent.pop(tracker, None)
        if not self.trackers:
            self._changes.skip_to(0)
        if tracker in self._shared.holding:
            del self._shared.holding[tracker]
            self._sessions.release(session)

    # The turn

    def on_applied(self, record: Record) -> None:
        if self.trackers:
            self._changes.add(record, self._turn.now_ms)

    def run(self) -> None:
        """Scan applied records, and release the replies that have waited for that."""
        if self._turn_number != self._turn.number:
            self._turn_number, self._work = self._turn.number, WORK_PER_TURN
        self._work = self._changes.scan(self._work)
        self.probes.advance(self._changes.seq)
        for tracker in [each for each in self._shared.holding if each.may_reply]:
            self._shared.holding.pop(tracker, None)
            self._sessions.release(tracker.session)

    def _on_change(self, seq: int, database: int, key: bytes | None) -> int:
        if key is None:
            for tracker in self.trackers.values():
                tracker.invalidate_all(seq)
            return 1 + len(self.trackers)
        work = self._invalidate_readers(seq, key) if key in self.keys.readers else 1
        if self.prefixes.followers:
            work += len(self.prefixes.by_length) // 4
            for session_id in self.prefixes.candidates(key):
                tracker = self.trackers[session_id]
                if tracker.follows(database, key):
                    tracker.invalidate(seq, key)
                work += (1 + len(key) // 256) * (1 + 3 * tracker.session.is_restricted)
        return work

    def _invalidate_readers(self, seq: int, key: bytes) -> int:
        ids = self.keys.take(key)
        for session_id in ids:
            self.trackers[session_id].invalidate(seq, key)
        return 1 + len(ids) * (1 + len(key) // 256)

    def end_turn(self) -> None:
        """Bound the table, and send the invalidations that no reply has taken along."""
        work = self.keys.free_some(WORK_PER_TURN)
        while work > 0 and self._shared.is_above(1):
            # Safety: A key that leaves the table is invalidated, because its next change would go unnoticed.
            work -= self._invalidate_readers(AT_ONCE, next(iter(self.keys.readers)))
        for tracker, since_ms in list(self._shared.unsent.items()):
            self._deliver(tracker, self._turn.now_ms - since_ms)
        if work <= 0 or (self._changes.backlog and self._turn_number == self._turn.number):
            self._turn.outputs.wants_turn = True
        self.is_active = len(self.trackers) > 0 or len(self.keys.retired) > 0

    def _deliver(self, tracker: Tracker, waited_ms: float) -> None:
        session, target = tracker.session, tracker.target
        is_full = tracker.inbox.memory > INBOX_BYTES_MAX
        if target is not None and tracker.can_reach(target):
            is_replying = len(session.pending_replies) > 0 and session.pending_replies[0].is_in_flight
            if not is_replying or is_full or waited_ms >= WAIT_MS_MAX:
                self._send(tracker)
            else:
                self._write(target, tracker.take_invalidations(AT_ONCE, target))
        elif session.is_ending:
            self.stop(session)
        elif target is None:
            if session.protocol == RESP3:
                self._write(session, push([b"tracking-redir-broken", tracker.redirect], RESP3))
            self._close([tracker], "the connection for their invalidations is closed")
        elif is_full or waited_ms > self._node.config.request_timeout_ms:  # Until then, it may still subscribe.
            self._close([tracker], "the connection for their invalidations has neither RESP3 nor a subscription")

    def _send(self, tracker: Tracker) -> None:
        target = tracker.target
        if target is not None and tracker.can_reach(target):
            self._write(target, tracker.take_invalidations(UNCHANGED, target))
            self._shared.unsent.pop(tracker, None)

    def _write(self, session: Session, data: bytes) -> None:
        if data and not session.is_gone:
            self._turn.outputs.client_writes.append((session.id, data))
            self._sessions.bytes_sent += len(data)
            self._turn.allocated += len(data)

    # Periodic checks

    def sweep(self) -> None:
        sessions, changes = self._sessions, self._changes
        self._want_commits()
        is_late = (
            changes.backlog and self._turn.now_ms - changes.backlog[0][1] > self._node.config.request_timeout_ms / 2
        )
        if is_late or changes.backlog_bytes > sessions.memory.limit // 4:
            changes.skip_to(self._node.applier.applied_seq)
            self._on_change(AT_ONCE, 0, None)  # Safety: The skipped records may have changed any key.
        if self.probes.is_overdue:
            self.close_all("this node cannot confirm that it is up to date")
            self.probes.restart()
        for tracker in [
            each for each in self.trackers.values() if each.permissions is not each.session.login.permissions
        ]:
            self._on_new_permissions(tracker)

    def _on_new_permissions(self, tracker: Tracker) -> None:
        """Safety: The client may cache keys of which it must no longer be told."""
        before, now, command = tracker.permissions, tracker.session.login.permissions, [b"CLIENT", b"TRACKING", b"ON"]
        tracker.permissions = now
        if now is None or now.check(resolve(command), command) is not None:
            self._close([tracker], "their user may no longer run CLIENT TRACKING")
        elif before is None or before.text != now.text:
            tracker.invalidate_all(AT_ONCE)

    # Closing

    def close_all(self, reason: str) -> None:
        """Also close the targets of redirections, because a client may not notice that an idle connection is gone."""
        trackers = [tracker for tracker in self.trackers.values() if not tracker.is_closing]
        if trackers:
            self._close(trackers, reason)
        for tracker in trackers:
            if (target := tracker.target) is not None and not target.is_ending:
                self._sessions.close_when_answered(target)

    def _close(self, trackers: list[Tracker], reason: str) -> None:
        """Safety: All keys are invalidated first, because a command in flight can delay the close."""
        self._turn.log_event("warning", log_events.TRACKERS_DISCONNECTED, count=len(trackers), reason=reason)
        for tracker in trackers:
            tracker.is_closing = True
            tracker.invalidate_all(AT_ONCE)
            self._send(tracker)
        for tracker in trackers:
            self._sessions.close_when_answered(tracker.session)
            if tracker in self._shared.holding:
                self._sessions.release(tracker.session)
