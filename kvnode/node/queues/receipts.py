"""Redelivery of blocking pops: a node confirms the pops that it has delivered, and the leader returns the others.

A pop that queues.py protects leaves a receipt (store/commands/receipts.py). The client's node *confirms*
the pop by deleting the receipt. docs/internals/design/queues.md has the details.

Safety: A receipt is deleted only if its reply was written to an open connection. A departed client, an unknown outcome
and a dead node therefore need no handling: the element returns.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain, islice, takewhile
from math import inf
from typing import Final

from kvnode import log_events, versions
from kvnode.node.context import NodeContext
from kvnode.node.queues.delays import DELAYED_MS, Delays
from kvnode.node.sessions.session import Attempt, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError
from kvnode.store.commands.receipts import RECEIPTS, RETURN
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, Command
from kvnode.store.types.hashes import HASH

HOLD_MS: Final = 1_000
"""The time after a reply in which the worker can record its job, before the pop is confirmed."""
RECORDING_MS_MAX: Final = 1_500
"""A later request does not delay the confirmation. A cluster that stays slow would otherwise repeat every job."""
CONFIRM_MS_MIN: Final = 200
"""A shorter timeout could end a confirmation before the sweep that starts it."""
SCAN_MS: Final = 5_000
"""The leader returns the receipts that it finds in two scans in a row."""
SENDING_MS_MAX: Final = 2_000
"""How long a confirmation waits for a large reply to leave the node. With a longer wait, the leader would return the
job, and a worker on a slow network would get it again and again."""
SCANNED_MAX: Final = 50_000
"""The receipts of one database that a scan examines. There is about one for each worker connection."""
IDS_AT_ONCE: Final = ARGUMENTS_PER_SLICE - 2
"""A wider HDEL would be refused on a full disk."""


class Delivery:
    """A pop whose reply was written at `first_ms`. `replied_ms` moves on while that reply has not left the node.

    Both are on the clock of `Receipts`. `turn_ms` is the node's own time of that write."""

    def __init__(self, session: Session, now_ms: float, turn_ms: float) -> None:
        self.session = session
        self.database = session.database
        self.first_ms = self.replied_ms = now_ms
        self.turn_ms = turn_ms
        self.is_finished = False  # Its worker has popped again, and only delayed requests keep it unconfirmed.


class Receipts:
    def __init__(self, node: NodeContext, sessions: Sessions, delays: Delays) -> None:
        self._node = node
        self._sessions = sessions
        self._delays = delays
        self._turn = node.turn
        self._prefix = b"%b-%x-" % (node.config.id.encode(), node.nonces.request)
        self._last_number = 0
        self._delivered: dict[bytes, Delivery] = {}  # by receipt id, oldest first
        self._last_ids: dict[Session, bytes] = {}  # the receipt that each connection's next protected pop deletes
        self._finished: list[bytes] = []  # the deliveries whose workers wait for another job
        self._late_reply_ms = -inf  # when a slow pop was last answered
        self._no_space_ms = -inf  # when a connection last got its first error for lack of space
        self._paused_ms = 0.0  # the total time of CLIENT PAUSE
        self._swept_ms = self._now_ms
        self._seen: dict[int, set[bytes]] = {}  # the ids that the last scan found, by database
        self._scan_due_ms = 0.0
        self._warned: set[str] = set()

    @property
    def _now_ms(self) -> float:
        """A clock that stands still during a long command or a pause, in which no job can be recorded."""
        return self._turn.now_ms - self._sessions.deadlines.extended_ms - self._paused_ms

    # At the client's node

    def new_id(self) -> bytes:
        """Return the id for an attempt's receipt, or b"" if the cluster version has no receipts."""
        if self._node.keyspace.version < versions.RECEIPTS:
            return b""
        self._last_number += 1
        return b"%b%010x" % (self._prefix, self._last_number)

    def confirmed_by_next_pop(self, session: Session) -> bytes:
        """Return the id of the receipt that the connection's next pop may delete, which saves a commit, or b""."""
        delivered = self._delivered.get(self._last_ids.get(session, b""))
        if delivered is not None and delivered.database == session.database:
            if self._may_confirm(delivered):
                return self._last_ids[session]
            delivered.is_finished = True
        self._last_ids.pop(session, None)
        return b""

    def on_delivered(self, session: Session, receipt_id: bytes, attempted_ms: float) -> None:
        """Note that the reply to a pop that began at `attempted_ms` is being written to an open connection."""
        if self._turn.now_ms - attempted_ms >= DELAYED_MS:
            self._late_reply_ms = self._turn.now_ms
        self._delivered.pop(self._last_ids.pop(session, b""), None)
        self._delivered[receipt_id] = Delivery(session, self._now_ms, self._turn.now_ms)
        # Safety: A pop that is already queued does not show that the client has received this reply.
        if not (session.batches or session.input.unchecked or session.input.unparsed):
            self._last_ids[session] = receipt_id
        self._sessions.deadlines.on_job(session)

    def on_input_end(self, session: Session) -> None:
        """Safety: A client that leaves without a word right after a late reply may have given up before it arrived."""
        self._last_ids.pop(session, None)
        if self._turn.now_ms - self._late_reply_ms < DELAYED_MS or self._delays.follows_stall():
            for receipt_id in [id for id, delivery in self._delivered.items() if delivery.session is session]:
                if session.input.heard_ms <= self._delivered[receipt_id].turn_ms:
                    del self._delivered[receipt_id]

    def on_blocked(self, receipt_id: bytes) -> None:
        """Note that a pop has found nothing. The next sweep confirms the connection's last pop in its place."""
        self._finished.append(receipt_id)

    def _may_confirm(self, delivery: Delivery) -> bool:
        """Safety: Any request since the reply may be the one that records the job. None must wait, or have failed."""
        if self._sessions.are_paused or self._delays.failed_ms >= delivery.turn_ms:
            return False
        # Safety: A pool may open the recording connection only after the pop. Its worker leaves if that lacks space.
        if delivery.session.is_ending and self._no_space_ms >= delivery.turn_ms:
            return False
        left_ms = delivery.replied_ms + RECORDING_MS_MAX - self._now_ms
        return not self._delays.any_between(delivery.turn_ms, self._turn.now_ms + left_ms)

    def forget_since(self, started_ms: float, may_own: Callable[[Session], bool]) -> None:
        """Safety: A connection that lacks space may be the one on which a worker records its job, which it then drops.

        Only the pops after it was opened count, by workers that `may_own` it. A producer's later errors must not come
        here, because they would repeat every job, and the queue could never shrink."""
        self._no_space_ms = self._turn.now_ms
        since_ms = self._now_ms - (self._turn.now_ms - started_ms)
        self._delivered = {
            id: each for id, each in self._delivered.items() if each.replied_ms < since_ms or not may_own(each.session)
        }

    def sweep(self) -> None:
        if self._sessions.are_paused:
            self._paused_ms += max(0.0, self._now_ms - self._swept_ms)
        self._swept_ms = self._now_ms
        if self._finished:
            finished, self._finished = self._finished, []
            for database, deliveries in self._take(finished).items():
                self._delete(database, list(deliveries), self._timeout_ms)
        # Safety: A node that is shutting down may have turned away the connection on which the worker records its job.
        if self._delivered and not self._sessions.is_draining:
            self._confirm()
        if self._node.raft.leading is not None and self._now_ms >= self._scan_due_ms:
            self._scan()

    def _confirm(self) -> None:
        """Safety: The confirmation times out before any command that the worker has sent after the reply.

        A worker whose command fails for lack of a quorum drops its job, so that job must return."""
        timeout_ms, now_ms = self._timeout_ms, self._now_ms
        until_ms = now_ms - min(HOLD_MS, timeout_ms / 4)
        due = list(takewhile(lambda id: self._delivered[id].replied_ms <= until_ms, self._delivered))
        sent: list[bytes] = []
        for receipt_id in due:
            delivery = self._delivered[receipt_id]
            if self._is_unsent(delivery):
                del self._delivered[receipt_id]
                if not delivery.session.is_gone:
                    delivery.replied_ms = now_ms
                    self._delivered[receipt_id] = delivery
            elif delivery.is_finished and now_ms < delivery.replied_ms + 2 * SCAN_MS:
                self._finished.append(receipt_id)  # Like the pop that it replaces, this needs no probe.
            elif delivery.replied_ms + timeout_ms <= now_ms:
                del self._delivered[receipt_id]
            else:
                sent.append(receipt_id)
        for database, deliveries in self._take(sent).items():
            end_ms = min([delivery.replied_ms for delivery in deliveries.values()]) + timeout_ms
            self._run(database, [[b"EXISTS", RECEIPTS]], end_ms - now_ms, partial(self._on_probed, deliveries, end_ms))

    @property
    def _timeout_ms(self) -> float:
        return float(max(self._node.config.request_timeout_ms, CONFIRM_MS_MIN))

    def _take(self, ids: list[bytes]) -> dict[int, dict[bytes, Delivery]]:
        """Remove those of the deliveries that may be confirmed, and return them by database."""
        taken: dict[int, dict[bytes, Delivery]] = {}
        for receipt_id in ids:
            delivery = self._delivered.get(receipt_id)
            if delivery is not None and self._may_confirm(delivery):
                taken.setdefault(delivery.database, {})[receipt_id] = self._delivered.pop(receipt_id)
        return taken

    def _is_unsent(self, delivery: Delivery) -> bool:
        """Safety: A reply that is still in this node's memory is lost with the node or with its connection."""
        session = delivery.session
        return session.output.is_backed_up and (session.is_gone or self._now_ms - delivery.first_ms < SENDING_MS_MAX)

    def _on_probed(self, deliveries: dict[bytes, Delivery], end_ms: float, probe: Attempt) -> None:
        """Safety: A read must have shown that there is still a quorum. A leader that has lost it would log the
        deletion, which then commits when the quorum returns, however late that is."""
        if not probe.reply.startswith(b":"):
            return
        if all(map(self._may_confirm, deliveries.values())):
            self._delete(probe.database, list(deliveries), end_ms - self._now_ms)
        else:  # A delay or a pause has begun meanwhile.
            self._delivered = deliveries | self._delivered

    def _delete(self, database: int, ids: list[bytes], timeout_ms: float) -> None:
        commands = [[b"HDEL", RECEIPTS, *ids[at : at + IDS_AT_ONCE]] for at in range(0, len(ids), IDS_AT_ONCE)]
        self._run(database, commands, timeout_ms, lambda attempt: None)

    def _run(self, database: int, commands: list[Command], timeout_ms: float, then: Callable[[Attempt], None]) -> None:
        self._sessions.run_own("receipts", database, commands, self._turn.now_ms + timeout_ms, then)

    # On the leader

    def on_leader_change(self) -> None:
        """A new leader starts afresh, which gives the other nodes time to confirm their pops."""
        self._seen = {}

    def _scan(self) -> None:
        applier = self._node.applier
        if applier.is_halfway or applier.keyspace.version < versions.RECEIPTS:
            return
        self._scan_due_ms = self._now_ms + SCAN_MS
        before, self._seen = self._seen, {}
        for database in applier.keyspace.databases:
            try:
                receipts = HASH.read(applier.keyspace.lookup_in(database, RECEIPTS))
            except CommandError:
                self._warn(f"{RECEIPTS.decode()} in database {database} is not a hash; delete that key")
                continue
            ids = self._seen[database] = set(islice(chain.from_iterable(receipts.unpacked().dicts), SCANNED_MAX))
            if old := ids & before.get(database, set()):
                # The newest pop is undone first, so that a node's elements regain their order.
                commands = [[RETURN, receipt_id] for receipt_id in sorted(old, reverse=True)]
                self._run(database, commands, SCAN_MS, self._on_returned)

    def _on_returned(self, attempt: Attempt) -> None:
        lines = attempt.reply.split(b"\r\n")
        if count := sum([int(line[1:]) for line in lines if line.startswith(b":")]):
            self._sessions.redelivered += count
            self._turn.log_event("warning", log_events.POPS_RETURNED, count=count, db=attempt.database)
        errors = [line for line in lines if line.startswith((b"-ERR ", b"-WRONGTYPE "))]
        if errors:
            self._warn(f"{errors[0].partition(b' ')[2].decode()}; its receipt stays in database {attempt.database}")

    def _warn(self, reason: str) -> None:
        if reason not in self._warned:
            self._warned.add(reason)
            self._turn.log_event("warning", log_events.POPS_NOT_RETURNED, reason=reason)
