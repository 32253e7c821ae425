"""Builds the components that serve clients, and runs them in the right order."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kvnode import versions
from kvnode.config.layers import why_not_logged
from kvnode.log.record import Record
from kvnode.node.cluster.cluster import Cluster
from kvnode.node.cluster.cluster_users import ClusterUsers
from kvnode.node.cluster.member_changes import MemberChanges
from kvnode.node.commands.discovery import announce_members
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.leader_transfer import LeaderTransfer
from kvnode.node.commands.member_requests import MemberRequests
from kvnode.node.commands.relay import Relay
from kvnode.node.commands.script_host import NodeScriptHost
from kvnode.node.commands.table import answer
from kvnode.node.context import NodeContext
from kvnode.node.feed.readers import Readers
from kvnode.node.feed.source import FeedSource
from kvnode.node.forwarding.scripts import ForwardedScripts
from kvnode.node.forwarding.sender import WINDOW_BYTES, ForwardSender
from kvnode.node.monitoring.slow_log import SlowLog
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.peers.commit_notices import CommitNotices
from kvnode.node.peers.peers import Peers
from kvnode.node.process import Process
from kvnode.node.protocol import forwarding
from kvnode.node.protocol.peers import ClientsDelayed, CommitsWanted, UnprotectedQueues, WorkerHosts
from kvnode.node.protocol.pubsub import SubscriberCounts
from kvnode.node.protocol.tracking import Stamps, StampsWanted
from kvnode.node.pubsub.counts import ClusterCounts
from kvnode.node.pubsub.subscriptions import Subscriptions
from kvnode.node.queues.delays import Delays
from kvnode.node.queues.disk_margin import DiskMargin
from kvnode.node.queues.margin import MemoryMargin
from kvnode.node.queues.queues import Queues
from kvnode.node.queues.receipts import Receipts
from kvnode.node.queues.waiters import Waiters
from kvnode.node.queues.workers import DECLARED, WORKER, Workers
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.script_kills import ScriptKills
from kvnode.node.service.batches import Batches
from kvnode.node.service.common_steps import CommonSteps
from kvnode.node.service.follower import FollowerService
from kvnode.node.service.leader import LeaderService
from kvnode.node.service.reads import Reads
from kvnode.node.service.receiver import ForwardReceiver
from kvnode.node.service.scheduler import Scheduler
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.tracking.tracking import Tracking
from kvnode.node.usage.headcount import Headcount
from kvnode.node.usage.usage import Usage
from kvnode.raft.leader import URGENT_NOTICE_ENTRIES_MAX
from kvnode.scripting.scripts import Scripts
from kvnode.store.host import EvaluationHost


class Services:
    host: NodeHost

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        read_barriers: ReadBarriers,
        peers: Peers,
        cluster: Cluster,
        status: NodeStatus,
        feed: FeedSource,
        process: Process,
        pulse: Callable[[], None],
    ) -> None:
        self._node = node
        self._sessions = sessions
        self._peers = peers
        self._status = status
        self.slow_log = slow_log = SlowLog(node)
        self.batches = batches = Batches(node, sessions, cluster.time, status.commit_latencies)
        self.reads = Reads(node, sessions, read_barriers, batches, slow_log, cluster.time)
        self.users = ClusterUsers(node, sessions, read_barriers)
        self._delays = Delays(node, sessions, peers)
        self.receipts = Receipts(node, sessions, self._delays)
        self.queues = Queues(node, peers)
        self._workers = Workers(node, peers)
        self._margin = MemoryMargin(node, sessions, self.queues, self._workers)
        self._disk_margin = DiskMargin(node, self.queues, self._workers)
        self.waiters = Waiters(node, sessions, self.queues, self.receipts, self._workers)
        headcount = Headcount(node, peers, self.queues, self.waiters, status.health.is_reachable)
        self.usage = Usage(node, self.queues, headcount)
        self._notices = CommitNotices(node, peers)
        self.readers = Readers(node, sessions, read_barriers, self._notices, feed)
        self.counts = ClusterCounts(peers, node.evaluation)
        self.subscriptions = Subscriptions(node, sessions, read_barriers, self.counts)
        self.tracking = Tracking(node, sessions, read_barriers, self._notices.ask)
        self.transfer = LeaderTransfer(node, sessions, peers, status)
        changes = MemberChanges(node, peers, batches.propose_alone, self._can_propose)
        self.member_requests = MemberRequests(node, sessions, peers, status, changes)
        self.relay = Relay(node, peers, status.health, process.access, lambda *asked: answer(self.host, *asked))
        # Compiled code reads its own attributes faster.
        self._relayed, self._monitored = self.relay.received, sessions.monitors.backlog
        self.host = host = NodeHost(
            node,
            sessions,
            slow_log,
            status,
            cluster.version,
            self.transfer,
            self.member_requests,
            self.relay,
            feed.record_server,
            self.waiters,
            self.usage,
            self._margin,
            self.readers,
            self.subscriptions,
            self.tracking,
            ScriptKills(node, sessions, peers, process.poll_for_kills, process.announce_script),
            process.baseline,
        )
        common = CommonSteps(host, self.reads, self._disk_margin)
        self._commands, self.replica_waits = common.commands, common.replica_waits
        self.leader = LeaderService(node, sessions, batches, cluster.time, common)
        scripts = ForwardedScripts(node)
        self.sender = ForwardSender(node, sessions, peers, scripts, self._workers)
        self.receiver = ForwardReceiver(node, sessions, peers, scripts, batches, self.users, self.leader.can_serve)
        follower = FollowerService(node, sessions, peers, self.leader.free, self.sender, common)
        self.scheduler = Scheduler(node, sessions, self.leader, follower, peers)
        limits = node.config.script_time_max_ms, node.config.script_memory_bytes_max
        evaluation_host = EvaluationHost(
            why_not_version=cluster.version.why_not_version,
            why_not_settings=partial(why_not_logged, node.config),
            admit_events=node.disk.admit_events,
            admits_above_maxmemory=self._margin.admits,
            eviction_ceiling=self.leader.eviction.ceiling,
            check_script_call=sessions.check_script_call,
            count_subscribers=self.counts.receivers,
            stopwatch=process.stopwatch,
            pulse=pulse,
            scripts=Scripts(*limits, process.clock, process.stopwatch, pulse, NodeScriptHost(host)),
        )
        node.applier.end_replay(evaluation_host, self._on_appended, self._on_applied)
        host.use_cluster_settings([])

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {
            forwarding.Fence: self.receiver.on_fence,
            forwarding.ForwardReplies: self.sender.on_replies,
            forwarding.ReplyPart: self.sender.on_reply_part,
            forwarding.ForwardScripts: self.sender.on_scripts,
            ClientsDelayed: self._delays.on_report,
            UnprotectedQueues: self.queues.on_report,
            WorkerHosts: self._workers.on_report,
            CommitsWanted: self._notices.on_wanted,
            StampsWanted: self.receiver.on_stamps_wanted,
            Stamps: self.sender.on_stamps,
            SubscriberCounts: self.counts.on_counts,
            **self.host.script_kills.message_handlers(),
            **self.usage.headcount.message_handlers(),
            **self.relay.message_handlers(),
            **self.transfer.message_handlers(),
            **self.member_requests.message_handlers(),
        }

    def _can_propose(self) -> bool:
        if self._node.disk.refusal is None:
            return self.leader.can_serve()
        return self._node.raft.has_disk_space and self.leader.long_writes.running is None  # Only other disks are full.

    def run_commands(self) -> None:
        if self.receiver.unlogged_fences:
            self.receiver.log_fences()
        if self._relayed:
            self.relay.run()
        self.leader.expiry.run()
        if not self.subscriptions.is_current:
            self._check_current()
        if self.subscriptions.backlog:
            self.subscriptions.deliver()
        if self.tracking.is_active:
            self.tracking.run()
        if self.waiters.count:
            self.waiters.run()
        self.scheduler.run()
        while self.waiters.count and self.waiters.note_open_batch():
            self.waiters.run()
            self.scheduler.run()
        if self.readers.count:
            self.readers.run()
        if self.users.has_work:
            self.users.run()
        if self.subscriptions.order.queue:
            self.subscriptions.advance_order()
        if self.leader.long_writes.queue:
            self.leader.long_writes.run()
        if self.leader.expiry.is_earning:
            self.leader.expiry.earn()
        if self.leader.eviction.is_on:
            self.leader.eviction.run()
        if self._monitored:
            self._sessions.bytes_sent += self._sessions.monitors.deliver()
        if self.counts.has_changes:
            self.counts.flush()  # Counts precede this turn's forwards, so a PUBLISH counts earlier subscriptions.

    def is_log_behind(self) -> bool:
        """Whether further writes would only wait for earlier ones. The leader's own clients get a follower's window."""
        if self._node.raft.leading is None:
            return self.sender.is_behind
        return self.batches.uncommitted_bytes >= WINDOW_BYTES or self._sessions.memory.is_congested

    def _on_appended(self, record: Record) -> None:
        """On a follower, ask for the commit of a record that clients wait for. Idle clients cost the leader nothing."""
        if not (self.waiters.count or self.subscriptions.count) or not self._notices.may_ask:
            return
        entries = record.entries
        is_urgent = len(entries) <= URGENT_NOTICE_ENTRIES_MAX
        if is_urgent and (self.waiters.note_changes(entries) or self.subscriptions.may_receive(entries)):
            self._notices.ask()

    def _on_applied(self, record: Record) -> None:
        """Safety: Readers and subscribers hear of a record only when all of it is committed and applied."""
        self.sender.on_applied(record)
        if self.waiters.count:
            self.waiters.note_changes(record.entries)
        if self.readers.count:
            self.readers.on_applied(record)
        if self.subscriptions.count:
            self.subscriptions.on_applied(record)
        if self.tracking.is_active:
            self.tracking.on_applied(record)
        # Safety: This comes last, because it moves the cursors of blocked readers past the record.
        if self._node.settings.may_change:
            names = self._node.settings.apply(record)
            self.host.on_settings_committed(names)
            if self.users.load(names):
                self.on_users_changed()

    def on_users_changed(self) -> None:
        for session in list(self._sessions.clients.values()):
            self.host.apply_users(session)
        self._sessions.withdraw_revoked(self.users.fingerprints)

    def on_input_end(self, session: Session) -> None:
        self._delays.on_input_end(session)
        self.receipts.on_input_end(session)
        self.waiters.disconnect(session)
        self.readers.disconnect(session)
        if session.is_gone:
            self.subscriptions.unsubscribe_all(session)
            self.tracking.stop(session)
            self._workers.forget(session)

    def on_no_space(self, session: Session) -> None:
        """Safety: An undeclared worker with a margin puts its job back itself. If receipts did too, the queue would
        only grow. A declared worker's jobs do not depend on the connections of other users."""
        has_margin = self._node.keyspace.version >= versions.WORKER_MARGIN or self._node.config.drain_when_full != 0
        role_of = self._workers.role_of
        role = role_of(session)
        if not session.output.has_lacked_space or role >= (DECLARED if has_margin else WORKER):
            self.receipts.forget_since(
                session.started_ms, lambda worker: (role_of(worker) == DECLARED) == (role == DECLARED)
            )
        self._workers.on_no_space(session)

    def cancel_reads(self) -> None:
        self.reads.on_canceled(self.reads.barriers.cancel())
        self.tracking.probes.drop_barrier()

    def on_leader_change(self) -> None:
        self._status.on_leader_change()
        self.counts.flush()
        self.sender.on_change()
        self.receiver.on_change()
        self.receipts.on_leader_change()
        self.waiters.check_all_keys()  # A pop may have been rolled back.

    def sweep(self) -> None:
        """Check all timeouts."""
        self.batches.expire()
        self.leader.long_writes.expire()
        self.leader.eviction.sweep()
        self.sender.sweep()
        self.reads.expire()
        if self.relay.sent:
            self.relay.sweep()
        self.transfer.sweep()
        self.member_requests.sweep()
        self.host.saves.sweep()
        self.host.script_kills.sweep()
        if self._gets_records():
            self._sessions.deadlines.had_leader_ms = self._node.turn.now_ms
        self.users.sweep()
        self.waiters.sweep()
        self.readers.sweep()
        self.queues.sweep()
        self.usage.sweep()
        self._workers.sweep()
        self._margin.sweep()
        self._disk_margin.sweep()
        self._delays.sweep()
        self.receipts.sweep()
        if self.tracking.is_active:
            self.tracking.sweep()
        self.subscriptions.sweep()
        self.counts.sweep()
        self._commands.announce_leader()
        announce_members(self._commands.host)

    def _gets_records(self) -> bool:
        """Whether this node leads, or reaches the leader and can write its records."""
        raft = self._node.raft
        if raft.leading is not None:
            return True
        can_write = raft.has_disk_space and not raft.is_disk_stalled and raft.divergence is None
        return can_write and raft.leader is not None and self._peers.can_forward_to(raft.leader)

    def _check_current(self) -> None:
        if not self._gets_records():
            return
        replication = self._status.replication_info()
        if replication.is_master or (replication.is_linked and not replication.is_syncing):
            self.subscriptions.is_current = True
            self._sessions.deadlines.had_leader_ms = self._node.turn.now_ms
            self._sessions.retry_waiting()

    def stop(self) -> None:
        """Close the connections of waiters, subscribers and trackers, because this node will apply no more records."""
        self.tracking.close_all("this node is restarting")
        self.users.stop()
        self.waiters.close_all()
        self.readers.forget_all()
        self.subscriptions.close_all("this node is restarting")
