"""The node as a state machine: `turn(now, events) -> outputs`.

A turn is one iteration of the event loop. It first passes the events to queues and to Raft. It then handles any leader
change, replies to and applies committed writes, runs commands, proposes the open batch and flushes Raft's messages.

The node has no direct access to disk, network or clocks, so the simulator can drive the same code as the runtime.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from random import Random
from typing import Final

from kvnode import log_events, versions
from kvnode.config.config import Config
from kvnode.log.recovery import Recovered
from kvnode.log.timed_files import Counters
from kvnode.node import applying
from kvnode.node import events as ev
from kvnode.node.applying import Applier
from kvnode.node.checkpoints import Checkpoints
from kvnode.node.cluster.cluster import Cluster
from kvnode.node.context import NodeContext
from kvnode.node.disk_ops import SaveVoter
from kvnode.node.feed.source import FeedSource
from kvnode.node.long_turns import LongTurns
from kvnode.node.monitoring.reports.reporter import Reporter
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.nonces import Nonces
from kvnode.node.peers import wire
from kvnode.node.peers.compatibility import Compatibility
from kvnode.node.peers.links import Link
from kvnode.node.peers.peers import Peers
from kvnode.node.process import Process
from kvnode.node.protocol import forwarding
from kvnode.node.protocol.checkpoints import Behind, CheckpointMade, CheckpointWanted
from kvnode.node.protocol.peers import Busy
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.repair.repair import Repair
from kvnode.node.restart import INTERVAL_MS, Restart
from kvnode.node.service.services import Services
from kvnode.node.sessions import intake
from kvnode.node.sessions.clients import CLIENT_CONNECTED, Clients
from kvnode.node.sessions.sessions import SessionListeners, Sessions
from kvnode.node.stats.command_stats import CommandStats
from kvnode.node.storage import Storage
from kvnode.node.turn import Outputs, Turn
from kvnode.raft import LogIndex, Options, Raft
from kvnode.raft import messages as m

SWEEP_INTERVAL_MS: Final = 50.0
"""The resolution of timeouts, and the interval at which blocked sessions are retried."""
CPU_BOUND_SHARE: Final = 0.9
"""The CPU is the limit if the event loop has run for this share of the time between two sweeps."""


def _recover_raft(config: Config, recovered: Recovered, applier: Applier, random: Random, now_ms: float) -> Raft:
    base = recovered.base.seq, recovered.base.term, recovered.base.checksum
    index = LogIndex(recovered.last_seqs, recovered.checksums, recovered.sizes, recovered.terms, base)
    timing = config.heartbeat_ms, config.election_timeout_ms, config.election_timeout_max_ms
    return Raft(
        config.id,
        recovered.identity.members,
        index,
        term=recovered.hard_state.term,
        vote=recovered.hard_state.vote,
        commit_seq=recovered.commit_seq,
        may_vote=recovered.identity.may_vote,
        options=Options(*timing, window_bytes=config.catch_up_window_bytes),
        random=random,
        now_ms=now_ms,
        changes=applier.memberships(),
        promise_ms=recovered.hard_state.promise_ms,
    )


class Node:
    """Builds the parts of a node around Raft and the keyspace, and routes events to them.

    docs/internals/ARCHITECTURE.md lists the parts, and .importlinter has their order."""

    clients: Clients
    services: Services
    channels = wire.CHANNELS

    def __init__(
        self,
        config: Config,
        recovered: Recovered,
        applier: Applier,
        process: Process,
        log_counters: Counters,
        random: Random,
        now_ms: float,
        wall_ms: float,
    ) -> None:
        """`applier` must already have received the recovered log and applied the records known to be committed."""
        self.config = config
        self.current_turn = turn = Turn(process.incidents, now_ms, wall_ms, process.stopwatch)
        self.raft = raft = _recover_raft(config, recovered, applier, random, now_ms)
        self.applier = applier
        self._log_counters = log_counters
        self._boot_clock = process.boot_clock
        self.context = node = NodeContext(config, turn, raft, applier, CommandStats(process.clock), Nonces(random))
        self.disk, self.deferred_applier = node.disk, node.deferred_applier
        self.read_barriers = reads = ReadBarriers(raft)

        # A part is given those that were built before it, and reaches later ones through callbacks.
        listeners = SessionListeners(
            on_input_end=lambda session: self.services.on_input_end(session),
            on_no_space=lambda session: self.services.on_no_space(session),
            on_held_done=lambda session: self.clients.on_held_done(session),
            on_unparsed_ready=lambda session: self.clients.intake.wake(session),
        )
        self.sessions = sessions = Sessions(node, process.access, process.get_unsent, listeners)
        self.clients = clients = Clients(node, sessions, lambda: self.services.is_log_behind())
        identity, run_id = recovered.identity, process.timeline.run_id
        self.compatibility = Compatibility(
            turn, config.id, run_id, identity.origin, identity.cluster_identity, lambda: applier.keyspace.version
        )
        self.peers = peers = Peers(node, identity, self.compatibility, self._on_message, self._on_link_lost)
        self.contacts = peers.contacts
        self.long_turns = LongTurns(node, sessions, reads, peers, process.resend)
        self.cluster = cluster = Cluster(node, sessions, reads, peers, recovered)
        self.storage = Storage(node, peers, cluster.time)
        self.repair = repair = Repair(node, peers, self._resync, self._skip_corrupt_records)
        self.checkpoints = Checkpoints(node, peers, repair, recovered)
        self.status = status = NodeStatus(
            node,
            sessions,
            clients,
            peers,
            cluster,
            repair,
            self.checkpoints,
            log_counters,
            process.disk_space,
            process.machine_memory,
        )
        self.reporter = Reporter(peers, status, process.timeline, process.on_report)
        self._status_queries = self.reporter.queries  # Compiled code reads its own attributes faster.
        feed = FeedSource(peers, applier, self.checkpoints, repair)
        self.services = Services(node, sessions, reads, peers, cluster, status, feed, process, self.long_turns.pulse)
        self.usage = self.services.usage
        self.restart = Restart(node, sessions, repair.checkpoint_receiver, self.services.scheduler, self._stop_serving)

        self._followed_term, self._followed_leader = raft.term, raft.leader
        self._led_term = 0  # the term in which this node leads, or 0
        self._notified_commit_seq = raft.commit_seq  # the commit seq last reported to `batches`
        self._logged_identity = ""  # the applied cluster identity last reported to `admission`
        self._sweep_due_ms = now_ms
        self._swept_ms, self._cpu_ms_at_sweep = -inf, 0.0
        self._fetch_due_ms = inf  # A checkpoint transfer needs a finer timer than the sweep.
        self._progress_at_sweep = (0, 0)
        self._handlers = dict(self._route_events())
        self._message_handlers = self._route_messages()

    def _route_events(self) -> list[ev.Route]:
        """`turn` itself handles the bytes from clients and links."""
        return [
            CLIENT_CONNECTED.to(self.clients.on_client),
            ev.CLIENT_TAKEN.to(self.clients.on_taken),
            ev.CLIENT_EOF.to(self.clients.on_eof),
            ev.CLIENT_BACKED_UP.to(self.clients.on_backed_up),
            ev.CLIENT_GONE.to(self.sessions.forget_client),
            ev.LINK_DIALED.to(self.peers.links.on_dialed),
            ev.LINK_ACCEPTED.to(self.peers.links.on_accepted),
            ev.LINK_CLOSED.to(self.peers.links.on_closed),
            ev.USERS_CHANGED.to(self.services.on_users_changed),
            ev.STATUS_WANTED.to(self.reporter.ask),
            ev.RELAY_WANTED.to(self.services.relay.ask),
            ev.SHUTDOWN.to(self.services.transfer.shut_down),
            ev.SPACE_MEASURED.to(self.checkpoints.on_space),
            ev.DISK_FULL.to(self._on_disk_full),
            ev.DISK_HAS_SPACE.to(self.disk.on_room),
            ev.APPENDED.to(self.storage.on_appended),
            ev.TRUNCATED.to(self.storage.on_truncated),
            ev.HARD_STATE_SAVED.to(self.raft.hard_state_saved),
            ev.IDENTITY_SAVED.to(lambda: None),
            ev.VOTER_SAVED.to(self.cluster.admission.on_saved),
            ev.RECORDS_READ.to(self.repair.scrubber.on_read),
            ev.FEED_READ.to(self.services.readers.on_disk_read),
            ev.SEALED.to(self.checkpoints.on_sealed),
            ev.CHECKPOINT_MADE.to(self.checkpoints.on_made),
            ev.CHECKPOINT_FAILED.to(self.checkpoints.on_not_made),
            ev.COMPACTED.to(self.checkpoints.on_compacted),
            ev.FIRST_RESTORE_POINT_READ.to(self.checkpoints.on_first_restore_point),
            ev.HISTORY_READ.to(self.checkpoints.on_history),
            ev.CHECKPOINT_READ.to(self.repair.record_server.on_checkpoint_read),
            ev.PART_FOUND.to(self.repair.checkpoint_receiver.on_part_found),
            ev.PIECE_SAVED.to(self.repair.checkpoint_receiver.on_piece_saved),
            ev.CHECKPOINT_RECEIVED.to(self.restart.on_received),
            ev.SCRUBBED.to(self.repair.scrubber.on_scrubbed),
            ev.SCRUB_FAILED.to(self.repair.scrubber.on_not_scrubbed),
            ev.REPAIRED.to(self.repair.scrubber.on_repaired),
            ev.REPAIR_FAILED.to(self.repair.scrubber.on_not_repaired),
            ev.FETCHED.to(self.repair.record_server.on_fetched),
            ev.DIVERGED_LOG_TRUNCATED.to(self.restart.on_diverged_log_truncated),
        ]

    def _route_messages(self) -> dict[type, Callable[..., object]]:
        """All other peer messages go to Raft."""
        return {
            **self.cluster.admission.message_handlers(),
            **self.cluster.time.message_handlers(),
            **self.repair.message_handlers(),
            **self.reporter.message_handlers(),
            **self.services.message_handlers(),
            forwarding.Forward: self._on_forward,
            forwarding.LoggedForward: self._on_forward,
            Busy: self.long_turns.on_busy,
            Behind: self.restart.on_behind,
            CheckpointWanted: self.checkpoints.on_wanted,
            CheckpointMade: self.checkpoints.on_told,
        }

    def __repr__(self) -> str:
        return f"{self.raft!r} applied={self.applier.applied_seq} sessions={len(self.sessions.clients)}"

    # The turn

    def turn(self, now_ms: float, wall_ms: float, events: Iterable[ev.Event]) -> Outputs:
        """Process the events in order. The caller must perform all outputs. Any exception is fatal to the node."""
        turn = self.current_turn
        turn.begin(now_ms, wall_ms)
        # Safety: The lease's clock is read after the events have arrived, and before this turn's messages are sent.
        has_leases = self.context.wants_leases and self.applier.keyspace.version >= versions.LEASES
        self.raft.lease_clock_ms = self._boot_clock() * 1000 if has_leases else inf
        self.applier.budget = applying.ENTRIES_PER_TURN
        self.clients.intake.short_left = intake.WORK_PER_TURN
        if not self.restart.is_over:
            self.long_turns.begin_turn()
            self.cluster.time.begin_turn()
            self.sessions.begin_turn()
        for kind, arguments in events:
            if self.restart.is_over and kind is not ev.DIVERGED_LOG_TRUNCATED:
                continue
            if kind is ev.CLIENT_BYTES:  # The most common event. A direct call is 3 times as fast.
                self.clients.on_bytes(arguments[0], arguments[1])
            elif kind is ev.LINK_BYTES:
                self.peers.links.on_bytes(arguments[0], arguments[1])
            else:
                self._handlers[kind](*arguments)
        if not self.restart.is_over:
            self._do_what_is_due()
            self._settle()
            if self._status_queries:
                self.reporter.answer()
            self.long_turns.end_turn(self.services.batches.deadline_ms())
        outputs, turn.outputs = turn.outputs, Outputs()
        outputs.deadline_ms = now_ms + INTERVAL_MS if self.restart.is_over else self._deadline_ms()
        return outputs

    def _deadline_ms(self) -> float:
        soon_ms = min(self.services.batches.deadline_ms(), self.deferred_applier.deadline_ms())
        waiters = self.services.waiters
        due_ms = min(self._sweep_due_ms, waiters.deadline_ms()) if waiters.count else self._sweep_due_ms
        sweep_ms = min(max(due_ms, self.long_turns.cooldown_until_ms), self._fetch_due_ms)
        return min(min(soon_ms, sweep_ms), min(self.raft.deadline_ms(), self.cluster.admission.deadline_ms()))

    def _do_what_is_due(self) -> None:
        if self.peers.links.has_handshakes:
            self.cluster.split_guard.check()
        self.raft.tick(self.current_turn.now_ms)
        if not self.cluster.admission.is_done:
            self.cluster.admission.tick()
        if self.current_turn.now_ms >= max(self._sweep_due_ms, self.long_turns.cooldown_until_ms):
            self._sweep()
        elif self.current_turn.now_ms >= self._fetch_due_ms:
            self._fetch_checkpoint()
        if self.clients.intake.waiting:
            self.clients.intake.run()

    def _settle(self) -> None:
        """Run all stages until none has work left. A single-node cluster may reply within the same turn."""
        runs_commands = not self.long_turns.is_cooling_down
        while True:
            self._handle_leader_change()
            self._take_raft_output()
            self._apply()
            if runs_commands:
                self.services.run_commands()
            if self.raft.leading:
                self.services.leader.maybe_propose()
            self.services.sender.flush()
            self.raft.flush()
            if not self._take_raft_output() and not (runs_commands and self.sessions.runnable):
                break
        self.services.reads.run_long()
        if self.services.tracking.is_active:
            self.services.tracking.end_turn()
        has_work = self.applier.evaluation.is_rolling_back or (runs_commands and self.sessions.want_turn)
        if has_work or (self.clients.intake.waiting and self.clients.intake.wants_turn):
            self.current_turn.outputs.wants_turn = True
        self.services.scheduler.send_outcomes()

    def _handle_leader_change(self) -> None:
        """Handle a change of term or leader by invalidating all work that depended on the previous one."""
        if self._is_leader_change_handled():
            return
        self._followed_term, self._followed_leader = self.raft.term, self.raft.leader
        if self._led_term:
            self.services.leader.lose_leadership()
            self._led_term = 0
            self.sessions.lost_leadership_ms = self.current_turn.now_ms
        self.services.cancel_reads()
        self.services.on_leader_change()
        self.peers.on_change()
        self.disk.on_change()
        self.repair.divergence_detector.cancel()
        self.cluster.time.confirm_again()
        if self.raft.leading:
            self._led_term = self.applier.led_term = self.raft.term
            self.services.batches.propose_alone(self.cluster.version.first_entry())
        self.sessions.retry_waiting()

    def _is_leader_change_handled(self) -> bool:
        return self.raft.term == self._followed_term and self.raft.leader == self._followed_leader

    def _take_raft_output(self) -> bool:
        """Dispatch Raft's output. Return whether it confirmed or canceled reads, which may unblock more work."""
        if self.raft.output.is_empty and not self.cluster.admission.should_persist:
            return False
        output, turn = self.raft.take_output(), self.current_turn
        if output.members_changed:
            self.cluster.on_members_changed()
            self.repair.divergence_detector.cancel()
        if output.disk:
            self.storage.write(output.disk)
        if self.cluster.admission.should_persist:
            self.cluster.admission.should_persist = False
            turn.outputs.disk.append(SaveVoter())
        for peer, message in output.messages:
            self.peers.send(peer, message)
        for ticket, seq in output.reads_ready:
            confirmed = self.read_barriers.confirm(ticket, seq)
            self.cluster.admission.send_targets()
            self.services.reads.on_confirmed(confirmed, seq)
        if output.disk_space_changed:
            self._check_disk()
        if output.reads_canceled and self._is_leader_change_handled():  # Only the role has changed.
            self.services.cancel_reads()
        for peer, reason in output.drop_links:
            self.peers.drop(peer, reason)
        for after_seq in output.suspect_after:
            turn.log_event("error", log_events.CORRUPTION_REPORTED, after_seq=after_seq)
            self.repair.scrubber.suspect(after_seq)
        for peer in output.behind:
            self.checkpoints.tell_behind(peer)
        for peer, seq in output.differences:
            self.repair.divergence_detector.on_difference(peer, seq)
        turn.outputs.log_events += output.log_events
        return bool(output.reads_ready or output.reads_canceled)

    def _apply(self) -> None:
        """Reply to committed writes, and apply committed records now or after a short delay."""
        applied_before, commit_seq = self.applier.applied_seq, self.raft.commit_seq
        if self._notified_commit_seq != commit_seq:
            self._notified_commit_seq = commit_seq
            self.services.batches.on_commit()
        if applied_before < commit_seq or self.applier.evaluation.is_rolling_back:
            self.deferred_applier.apply_now_or_soon(is_waited_for=self.services.reads.waits_for_applying)
        if self._logged_identity is not self.applier.keyspace.identity:
            self._logged_identity = self.applier.keyspace.identity
            self.cluster.admission.adopt_identity(self._logged_identity)
        if self.services.sender.can_settle:
            self.services.sender.settle()
        self.services.leader.maybe_resume()
        if self.applier.keyspace.free_some():
            self.current_turn.outputs.wants_turn = True
        if self.services.replica_waits.pending:
            self.services.replica_waits.check()
        self.services.reads.on_applied(self.applier.applied_seq)
        leader = self.raft.leading
        if leader is not None and applied_before < leader.noop_seq <= self.applier.applied_seq:
            self.cluster.time.correct()  # These entries may have raised the version, so that time may decrease.
            self.sessions.retry_waiting()

    # Periodic work

    def _sweep(self) -> None:
        """Check timeouts, run background tasks and retry blocked sessions."""
        self._sweep_due_ms = self.current_turn.now_ms + SWEEP_INTERVAL_MS
        self._decide_read_overlap()
        self.disk.note_fsyncs(self._log_counters.fsyncs)
        self._check_disk()
        self.long_turns.sweep()
        if self.raft.may_be_outdated:
            self.cluster.split_guard.check()
        self.cluster.time.sweep()
        self.status.sweep()
        self.services.sweep()
        self.peers.sweep()
        self.clients.sweep()
        self.repair.sweep()
        self._fetch_checkpoint()
        self.checkpoints.sweep()
        if self.services.leader.long_writes.running is None:
            self.cluster.version.maybe_log(self.services.batches.propose_alone)
            self.checkpoints.maybe_log(self.services.batches.propose_alone, self.services.leader.take_freed())
        if self.sessions.is_drain_period_over():
            for session in self.sessions.clients.values():
                self.sessions.pause(session)
        self.sessions.retry_waiting()
        progress = (self.clients.commands_received, self.applier.applied_seq)
        is_idle, self._progress_at_sweep = progress == self._progress_at_sweep, progress
        if is_idle and self.applier.keyspace.merge_some():
            self.current_turn.outputs.wants_turn = True

    def _fetch_checkpoint(self) -> None:
        self.repair.checkpoint_receiver.tick()
        self._fetch_due_ms = self.repair.checkpoint_receiver.deadline_ms()

    def _decide_read_overlap(self) -> None:
        """A leader before 0.5.0 may answer only a follower's latest request, so more requests would delay reads."""
        now_ms, cpu_ms = self.current_turn.now_ms, self.context.stats.clock() * 1000
        is_cpu_bound = cpu_ms - self._cpu_ms_at_sweep > CPU_BOUND_SHARE * (now_ms - self._swept_ms)
        self._swept_ms, self._cpu_ms_at_sweep = now_ms, cpu_ms
        leader = None if self.raft.leading else self.raft.leader
        is_leader_old = leader is not None and self.peers.links.version_for(leader) < versions.OVERLAPPING_READS
        self.raft.may_overlap_reads = not is_cpu_bound and not is_leader_old

    def _check_disk(self) -> None:
        if self.disk.check():
            self.services.leader.roll_back()
            self.services.waiters.check_all_keys()
        self.services.leader.rewind()

    # Peer events

    def _on_message(self, link: Link, message: wire.Message) -> None:
        if link.channel == wire.RECORDS:
            self.repair.record_server.on_message(link, message)
        else:
            if not self.cluster.admission.is_done and isinstance(message, (m.Append, m.Heartbeat)):
                self.cluster.admission.adopt_origin(link.info.origin)
            if not self.compatibility.identity and isinstance(message, (m.Append, m.Heartbeat, Behind)):
                # Safety: without the identity, this node could fetch a checkpoint from a node of another cluster.
                self.cluster.admission.adopt_identity(link.info.identity)
            self.on_peer_message(link.peer, message)

    def on_peer_message(self, peer: str, message: wire.Message) -> None:
        if self.restart.is_over:
            return  # An earlier event in this turn has stopped the node.
        if self.raft.quorum == 1:
            self.cluster.split_guard.check_message(peer, message)
        handler = self._message_handlers.get(type(message))
        if handler is not None:
            handler(peer, message)
            return
        if isinstance(message, m.Append) and (message.catch_up_to or message.commit_seq > message.last_seq):
            self.peers.catch_up.expect(peer, message.catch_up_to)
            self.peers.catch_up.note_lag(message.term, message.commit_seq)
        self.raft.step(peer, message, self.current_turn.now_ms)  # type: ignore[arg-type]
        if isinstance(message, m.Heartbeat):
            self.restart.resync_if_rolled_back(peer, message)
        if self.raft.output.disk:
            self._take_raft_output()

    def _on_forward(self, peer: str, forward: forwarding.Forward) -> None:
        self._handle_leader_change()
        self.services.receiver.on_forward(peer, forward)

    def _on_link_lost(self, link: Link) -> None:
        if link.channel == wire.RECORDS:
            self.repair.record_server.on_gone(link)
        elif link.channel == wire.DATA:
            # Forwarding stops when either data connection is lost. A killed leader's connections close one by one,
            # and a client's next command must not be forwarded over one that still looks open.
            self.services.sender.on_link_down(link.peer)
            if not link.is_dialed:
                self.sessions.drop_remote(link.peer)
                self.services.counts.forget(link.peer)

    # Disk events

    def _on_disk_full(self, text: str) -> None:
        self.disk.on_full(text)
        self.checkpoints.on_full()
        self._check_disk()

    def _resync(self, after_seq: int, reason: str) -> None:
        if self.cluster.split_guard.may_resync(after_seq):
            self.restart.resync(after_seq, reason)

    def _skip_corrupt_records(self, peer: str, last_seq: int) -> None:
        self.checkpoints.tell_to_skip(peer, last_seq)

    def _stop_serving(self) -> None:
        self.services.member_requests.fail_all()
        self._handle_leader_change()
        self._take_raft_output()
        self.services.stop()

    @property
    def is_drained(self) -> bool:
        """Whether a node that is shutting down has nothing left to do."""
        return self.sessions.are_drained
