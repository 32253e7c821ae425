"""The steps of a command that are the same on the leader and on a follower."""

from __future__ import annotations

from kvnode.net.refused import Refused
from kvnode.net.replies import RESP2
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.pubsub import check_allowed
from kvnode.node.queues.disk_margin import DiskMargin
from kvnode.node.service.node_commands import NodeCommands
from kvnode.node.service.pipelines import Pipelines
from kvnode.node.service.reads import Reads
from kvnode.node.service.transactions import Transactions
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import REPLY_BYTES_MAX, Session
from kvnode.reply import CommandError
from kvnode.store.command_table import resolve


class CommonSteps:
    def __init__(self, host: NodeHost, reads: Reads, disk_margin: DiskMargin) -> None:
        self.reads = reads
        self.memory_margin = host.margin
        self.disk_margin = disk_margin
        self.waiters = host.waiters
        self.replica_waits = host.replica_waits
        self.commands = NodeCommands(host, reads)
        self.transactions = Transactions(host.node, host)
        self.pipelines = Pipelines(host)
        self._sessions = host.sessions
        self._keyspace = host.node.keyspace
        self._order = host.subscriptions.order

    def next_batch(self, session: Session, *, may_overlap: bool) -> RequestBatch | None:
        """Return the batch whose next command may start, or None if the session must stop until it is queued again.

        Commands inside MULTI are handled here. With `may_overlap`, earlier commands may still be in flight."""
        sessions = self._sessions
        while (batch := session.batch) is not None and not session.output.is_backed_up:
            if session.pending_replies and (
                not may_overlap or session.is_blocked or session.output.pending_bytes > REPLY_BYTES_MAX
            ):
                return None
            if session.clearance.must_recheck and not sessions.recheck(session):
                return None
            if sessions.should_yield(session):
                sessions.run_next_turn(session)
                return None
            if session.subscriber is not None:
                if self._order.must_wait(session, batch):
                    return None
                if self._refuse_for_subscriber(session, batch):
                    continue
            if session.transaction is None:
                is_paused = sessions.are_paused if self._keyspace.settings else False
                return None if is_paused and sessions.hold_for_pause(session, batch) else batch
            if not self.transactions.run(session, batch):
                return None
        return None

    def _refuse_for_subscriber(self, session: Session, batch: RequestBatch) -> bool:
        """Refuse the next command if a connection with subscriptions may not send it. Return whether it did."""
        if session.protocol != RESP2:
            return False
        command = batch.commands[batch.position]
        try:
            if isinstance(command, Refused):
                raise CommandError(command.text)
            check_allowed(resolve(command))
        except CommandError as error:
            self._sessions.answer_next(session, batch, error)
            return True
        return False
