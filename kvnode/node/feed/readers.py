"""Takes each call of CHANGES from its arrival to its reply. Between calls, only its cursor may stay pinned.

1. The call waits for a read barrier, until this node has applied what was committed before it.
2. It waits in a queue, and its page is filled (source.py).
3. With BLOCK and an empty page, it waits for a record that may concern it, and returns to step 2.

Safety: A call whose BLOCK has timed out returns to step 1, so a node that is cut off never reports that nothing has
changed.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Any, Final

from kvnode.log.record import Record
from kvnode.node.context import NodeContext
from kvnode.node.feed.blocked import BlockedReaders
from kvnode.node.feed.page import Page
from kvnode.node.feed.request import Cursor, FeedRequest
from kvnode.node.feed.scope import Scope
from kvnode.node.feed.source import FeedSource, Filling, NotReady
from kvnode.node.peers.commit_notices import CommitNotices
from kvnode.node.read_barriers import NO_BARRIER, ReadBarriers
from kvnode.node.sessions.session import PendingReply, Session
from kvnode.node.sessions.sessions import NO_LEADER, SHUTTING_DOWN, UNBLOCKED, Sessions
from kvnode.reply import CommandError, Encoded, Reply

WORK_PER_TURN = 4_000
"""For each queue, in the units of page.py."""
CALL_WORK: Final = 20
SKIPPED_BYTES_MAX: Final = 8 * 1024 * 1024
"""A blocked reader gets a new cursor once it has skipped this much of the log, or a CHECKPOINT entry."""
UNKNOWN: Final = -1


class Reader:
    """One call of CHANGES. `request.cursor` advances while it is blocked, which it may be until `end_ms`.

    `blocked_seq` is the seq at which it first found nothing."""

    def __init__(self, pending: PendingReply, request: FeedRequest, now_ms: float) -> None:
        self.pending = pending
        self.session = pending.session
        self.request = request
        self.may_block = request.block_ms > 0
        self.end_ms = now_ms + request.block_ms
        self.barrier = NO_BARRIER
        self.blocked_seq = UNKNOWN
        self.is_over = False


class _Queue:
    """Fills one page at a time, that of the first reader, so that memory does not grow with the number of readers.

    `token` names the disk read that the page has been waiting for since `asked_ms`, and `result` is its outcome."""

    def __init__(self) -> None:
        self.readers: deque[Reader] = deque()
        self.page: Page | None = None
        self.filling: Filling | None = None
        self.token = self.work = 0
        self.asked_ms = 0.0
        self.result: Any = None

    def pop(self) -> Reader:
        self.page, self.filling, self.result, self.token = None, None, None, 0
        return self.readers.popleft()


class Readers:
    """The calls of CHANGES that this node is serving.

    `count` is the number of calls in progress. While it is 0, the node calls neither `run` nor `on_applied`."""

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        read_barriers: ReadBarriers,
        notices: CommitNotices,
        source: FeedSource,
    ) -> None:
        self.count = 0
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._applier = node.applier
        self._read_barriers = read_barriers
        self._notices = notices
        self._source = source
        self._readers: dict[int, Reader] = {}  # by session id
        self._confirming: list[Reader] = []
        self._near, self._far = _Queue(), _Queue()  # Readers that catch up do not delay those that are current.
        self._delayed: list[Reader] = []
        self._blocked = BlockedReaders()
        self._turn_number = 0

    def start(self, pending: PendingReply, request: FeedRequest) -> None:
        pending.is_waiter = True
        self._readers[pending.session.id] = reader = Reader(pending, request, self._turn.now_ms)
        self.count += 1
        self._confirming.append(reader)
        if pending.session.is_ending:
            self.disconnect(pending.session)

    def run(self) -> None:
        if self._turn_number != self._turn.number:
            self._turn_number = self._turn.number
            self._near.work = self._far.work = 0
        if self._confirming:
            self._confirm()
        self._serve(self._near)
        self._serve(self._far)

    # Step 1: confirming

    def _confirm(self) -> None:
        confirming, self._confirming = self._confirming, []
        for reader in confirming:
            if reader.is_over:
                continue
            if reader.barrier.is_canceled:
                reader.barrier = self._read_barriers.request()
            if reader.barrier.is_passed(self._applier.applied_seq):
                self._enqueue(reader)
            else:
                self._confirming.append(reader)

    # Step 2: filling pages

    def _enqueue(self, reader: Reader) -> None:
        (self._near if self._source.is_near(reader.request.cursor) else self._far).readers.append(reader)

    def _serve(self, queue: _Queue) -> None:
        while queue.readers and not queue.token:
            reader = queue.readers[0]
            if queue.work >= WORK_PER_TURN:
                self._turn.outputs.wants_turn = True
                return
            queue.work += CALL_WORK
            try:
                if not reader.is_over and self._fill_some(queue, reader):
                    continue
            except (CommandError, NotReady) as error:
                if queue.page is None or not queue.page.rows:  # Otherwise the next call gets the error.
                    self._on_error(queue.pop(), error)
                    continue
            page = queue.page
            queue.pop()
            if page is not None and not reader.is_over:
                self._on_filled(reader, page)

    def _fill_some(self, queue: _Queue, reader: Reader) -> bool:
        """Run one slice, and return whether more remain. Safety: Each page uses the user's current permissions."""
        if queue.page is None or queue.filling is None:
            session = reader.session
            scope = Scope(reader.request.prefix, session.login.permissions, reader.pending.commands[0])
            queue.page = Page(reader.request, scope, session.protocol, self._node.config.output_bytes_max)
            queue.filling = self._source.fill(queue.page)
        page, result = queue.page, queue.result
        queue.result = None
        queue.work -= page.work
        try:
            read = queue.filling.send(result)
        except StopIteration:
            return False
        finally:
            queue.work += page.work
        if read is not None:
            queue.token, queue.asked_ms = read.token, self._turn.now_ms
            self._turn.outputs.reads.append(read)
        return True

    def on_disk_read(self, token: int, result: object) -> None:
        for queue in (self._near, self._far):
            if queue.token == token:
                queue.token, queue.result = 0, result

    def _on_error(self, reader: Reader, error: Exception) -> None:
        if isinstance(error, CommandError):
            self._answer(reader, error)
        elif reader.pending.deadline_ms > self._turn.now_ms:
            self._delayed.append(reader)
        else:
            self._refuse(reader, str(error))

    def _on_filled(self, reader: Reader, page: Page) -> None:
        cursor = reader.request.cursor = page.cursor
        if self._node.raft.divergence is not None:
            self._refuse(reader, str(self._node.raft.divergence))
        elif page.rows or not reader.may_block or cursor.frame or cursor.seq < self._applier.applied_seq:
            if page.unexamined_bytes < 0:
                self._applier.evaluation.pulse()  # A large entry takes a while to join and to free.
            self._answer(reader, Encoded(page.encode()))
        elif page.scope.permissions is not reader.session.login.permissions:
            self._enqueue(reader)
        else:
            self._block(reader, page.scope)

    # Step 3: blocking

    def _block(self, reader: Reader, scope: Scope) -> None:
        if reader.blocked_seq == UNKNOWN:
            reader.blocked_seq = self._applier.applied_seq
            self._sessions.blocked += 1
        self._blocked.add(reader.session.id, scope.prefixes())
        self._notices.ask()

    def on_applied(self, record: Record) -> None:
        if self._blocked.prefixes:
            for session_id in self._blocked.concerned_by(record):
                self._wake(self._readers[session_id], Cursor(record.first_seq - 1, record.prev_checksum))

    def _wake(self, reader: Reader, cursor: Cursor) -> None:
        self._blocked.remove(reader.session.id)
        reader.request.cursor = cursor
        self._sessions.deadlines.renew(reader.session, reader.pending)
        if self._is_due(reader):
            reader.may_block = False
            reader.barrier = NO_BARRIER
            self._confirming.append(reader)
        else:
            self._enqueue(reader)

    def _is_due(self, reader: Reader) -> bool:
        """Safety: A reader of quiet keys gets a new cursor before compaction can overtake the one that it has."""
        if reader.end_ms <= self._turn.now_ms or reader.blocked_seq < self._applier.checkpoint_seq:
            return True
        return self._source.bytes_after(reader.blocked_seq) > SKIPPED_BYTES_MAX

    def recheck(self, session: Session) -> None:
        """Make a blocked reader look again, because its permissions or its timeout have changed."""
        if session.id in self._blocked.prefixes:
            self._wake(self._readers[session.id], self._source.now())

    # Ending

    def _end(self, reader: Reader) -> None:
        reader.is_over = True
        del self._readers[reader.session.id]
        self.count -= 1
        self._sessions.blocked -= reader.blocked_seq != UNKNOWN
        if reader.session.id in self._blocked.prefixes:
            self._blocked.remove(reader.session.id)

    def _answer(self, reader: Reader, reply: Reply) -> None:
        if reader.is_over:
            return
        self._end(reader)
        if reader.blocked_seq != UNKNOWN or not isinstance(reply, CommandError):  # The wait does not count.
            self._sessions.deadlines.renew(reader.session)
        self._sessions.answer(reader.pending, reply)

    def _refuse(self, reader: Reader, reason: str) -> None:
        self._answer(reader, CommandError(f"CLUSTERDOWN {reason}; the command was not applied"))

    def is_waiting(self, session: Session) -> bool:
        return session.id in self._readers and self._readers[session.id].may_block

    def unblock(self, session_id: int, *, with_error: bool) -> bool:
        """Handle CLIENT UNBLOCK. Return whether the client was waiting."""
        reader = self._readers.get(session_id)
        if reader is None or not reader.may_block:
            return False
        if with_error:
            self._answer(reader, CommandError(UNBLOCKED))
        else:
            reader.end_ms = -inf
            self.recheck(reader.session)
        return True

    def disconnect(self, session: Session) -> None:
        """End the call of a client that has left. After a half-close, a call without BLOCK still gets its reply."""
        reader = self._readers.get(session.id)
        if reader is not None and (session.is_gone or session.clearance.is_revoked or reader.request.block_ms):
            self._end(reader)
            session.end_input()
            self._sessions.answer_encoded(reader.pending, b"")

    def forget_all(self) -> None:
        """Leave the replies to the restart, which fails all commands."""
        for reader in list(self._readers.values()):
            self._end(reader)

    def sweep(self) -> None:
        """Check the timeouts, and retry the calls for which this node was not ready."""
        sessions, now_ms = self._sessions, self._turn.now_ms
        for reader in [self._readers[id] for id in self._blocked.prefixes]:
            if sessions.is_draining or sessions.deadlines.is_cut_off:
                self._answer(reader, CommandError(SHUTTING_DOWN if sessions.is_draining else NO_LEADER))
            elif self._is_due(reader):
                self.recheck(reader.session)
        if self._blocked.prefixes:
            self._notices.ask()
        for reader in self._confirming:
            if reader.pending.deadline_ms <= now_ms:
                self._answer(reader, CommandError(NO_LEADER))
        for queue in (self._near, self._far):
            if queue.token and now_ms - queue.asked_ms >= self._node.config.request_timeout_ms:
                while queue.readers:
                    self._refuse(queue.pop(), "this node's disk has not answered in time")
        self._far.readers += self._delayed
        self._delayed.clear()
        if not self.count:
            self.run()  # This only frees what the last readers have left.
