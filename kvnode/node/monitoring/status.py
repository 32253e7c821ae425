"""Reports the state of a node: its INFO sections, its Redis role, and why it or the cluster cannot serve requests.

`kvnode status` and `kvclient status` read all this from INFO. Lasting problems are also written to the server log.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from kvnode import log_events, versions
from kvnode.config import layers
from kvnode.config.members import Member
from kvnode.latencies import Latencies
from kvnode.log.identity import EMPTY_ORIGIN
from kvnode.log.timed_files import Counters
from kvnode.node.checkpoints import Checkpoints
from kvnode.node.cluster.cluster import Cluster
from kvnode.node.cluster.member_changes import join_need, why_not_promoted
from kvnode.node.context import NodeContext
from kvnode.node.disk_health import reason_of
from kvnode.node.monitoring import info
from kvnode.node.monitoring.archive import ArchiveTracker
from kvnode.node.monitoring.data_summary import DataSummary
from kvnode.node.monitoring.health import Health
from kvnode.node.monitoring.info import Fields, ReplicationInfo, Topology
from kvnode.node.monitoring.joining import is_restored_with_join, may_be_new_cluster, why_not_joined, why_restore_waits
from kvnode.node.monitoring.moved import moved_members
from kvnode.node.peers.peers import Peers
from kvnode.node.repair.repair import Repair
from kvnode.node.sessions.clients import Clients
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import transferring
from kvnode.versions import RELEASE

ELECTION_TIMEOUTS: Final = 2
"""An election is expected to end within this many maximum election timeouts, which allows for one split vote."""

# Server log event: cluster time is far ahead of the local clock. Only cluster version 2 or later can move it back.
LEADERLESS_MS: Final = 5000.0
"""A warning is logged after this long without a leader."""
AHEAD_MS: Final = 86_400_000.0
"""log_events.LOG_TIME_AHEAD is logged only if cluster time is ahead by more than this."""
SKEW_MS: Final = 1000.0
SKEW_DURATION_MS: Final = 5000.0
"""A wall clock that differs from cluster time by SKEW_MS for this long is logged once."""
OVERDUE_MS: Final = 5000.0
"""At cluster version 0, a checkpoint that has been due for this long is reported."""
LIMIT_WARNING_INTERVAL_MS: Final = 60_000.0
"""The minimum time between two warnings about the same limit."""
VERSION_0: Final = (
    "cluster version 0 has no checkpoints, so the log keeps growing; start all members, upgrade those that run release "
    "0.1.0, and run `kvnode upgrade finish`"
)


class NodeStatus:
    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        clients: Clients,
        peers: Peers,
        cluster: Cluster,
        repair: Repair,
        checkpoints: Checkpoints,
        log_counters: Counters,
        disk_space: Callable[[], tuple[int, int]],
        machine_memory: Callable[[], int],
    ) -> None:
        self.config, self.checkpoints, self.log_counters = node.config, checkpoints, log_counters
        self._sessions, self._clients = sessions, clients
        self._peers, self._catch_up = peers, peers.catch_up
        self._admission, self._time = cluster.admission, cluster.time
        self.health = Health(node, sessions, peers)
        self.archive = ArchiveTracker(node, peers, repair.record_server.pins)
        self._split_guard = cluster.split_guard
        self._scrubber, self._divergence_detector = repair.scrubber, repair.divergence_detector
        self._checkpoint_receiver = repair.checkpoint_receiver
        self.turn, self._raft, self._applier = node.turn, node.raft, node.applier
        self._disk, self._disk_space, self._stats = node.disk, disk_space, node.stats
        self._machine_memory, self._cache = machine_memory, node.cache
        self._started_ms = self._leader_ms = self._clock_agreed_ms = self.turn.now_ms
        self._has_told_leaderless = self._has_told_ahead = self._has_logged_skew = False
        self._checkpoint_due_ms = self.turn.now_ms
        self._is_checkpoint_overdue = False
        self._limit_warned_ms: dict[str, float] = {}
        self.commit_latencies = Latencies()
        self.leader_changes = self._last_led_term = 0
        self._swept_data = DataSummary(self._applier.keyspace)

    def on_leader_change(self) -> None:
        """Count each term in which this node has known a leader."""
        self._swept_data = DataSummary(self._applier.keyspace)
        if self._raft.leader is not None and self._raft.term != self._last_led_term:
            self._last_led_term = self._raft.term
            self.leader_changes += 1

    def reset_fsync_max(self) -> None:
        self.log_counters.fsync_max_us = 0

    # INFO

    def sections(self, *, is_in_script: bool = False) -> dict[str, Fields]:
        """Return the INFO sections.

        Raft and Replication both have a `role` field. Replication comes later, so that a client that merges all
        sections ends up with the Redis value."""
        # Safety: A running script's writes are half done and may be rolled back, so INFO does not count them.
        data = self._swept_data if is_in_script else DataSummary(self._applier.keyspace)
        up_ms = self.turn.now_ms - self._started_ms
        return {
            "Server": info.server(self.config, self.redis_version(), up_ms, self.turn.wall_ms),
            "Clients": self._client_fields(),
            "Memory": self._memory(data),
            "Persistence": self._persistence(),
            "Stats": self._counts(data),
            "Raft": self._consensus(data),
            "Replication": info.replication(self.replication_info()),
            "CPU": info.cpu(),
            "Commandstats": self._stats.fields(),
            "Keyspace": self._keyspace(data, is_in_script),
        }

    def redis_version(self) -> str:
        """Until it has applied an entry, a node presumes the highest cluster version that it allows.

        Clients check the version once, as they connect, so a lower guess would turn them away after every start."""
        is_known = self._applier.applied_seq > 0
        return versions.redis_version(self._applier.keyspace.version if is_known else self.config.cluster_version_max)

    def _client_fields(self) -> Fields:
        sessions = self._sessions
        waiting = len(sessions.waiting) + self._clients.intake.waiting_for_memory
        pause = sessions.client_pause
        blocked = sum(map(pause.is_holding, sessions.clients.values())) if pause.is_active() else sessions.blocked
        yield from info.clients(self.config, len(sessions.clients), waiting, blocked)
        yield "pubsub_clients", sum(session.subscriber is not None for session in sessions.clients.values())
        yield "watching_clients", sum(bool(session.watch) for session in sessions.clients.values())
        yield "client_memory_bytes", sessions.memory.used
        yield "client_memory_bytes_max", self.config.client_memory_limit
        left_ms = pause.left_ms()
        yield "paused_actions", "none" if not left_ms else "all" if pause.includes_reads else "write"
        yield "paused_timeout_milliseconds", left_ms

    def _memory(self, data: DataSummary) -> Fields:
        yield from info.memory(self.config)
        yield "used_memory_dataset", data.memory
        yield "mem_clients_normal", self._sessions.memory.used
        yield "loaded_scripts", data.scripts
        yield "loaded_scripts_bytes", data.script_bytes
        yield "number_of_libraries", data.libraries
        yield "number_of_functions", data.functions

    def _persistence(self) -> Fields:
        has_disk_space, scrubber = self._raft.has_disk_space, self._scrubber
        yield "loading", 0
        yield "aof_enabled", 1
        yield "aof_last_write_status", "ok" if has_disk_space else "err"
        yield "aof_current_size", self._raft.index.bytes
        yield "disk_full", int(not has_disk_space)
        yield from zip(("disk_free_bytes", "disk_size_bytes"), self._disk_space(), strict=True)
        yield "disk_stalled_ms", round(self._disk.stalled_ms)
        yield "log_appends", self.log_counters.appends
        yield "log_records", self.log_counters.records
        yield "log_bytes_written", self.log_counters.bytes_written
        yield "fsyncs", self.log_counters.fsyncs
        yield "fsync_total_us", self.log_counters.fsync_latencies.total_us
        yield "fsync_last_us", self.log_counters.fsync_last_us
        yield "fsync_max_us", self.log_counters.fsync_max_us
        yield from self.checkpoints.fields()
        yield "rdb_changes_since_last_save", max(0, self._applier.applied_seq - self.checkpoints.seq)
        yield "rdb_saves", self.turn.incidents.checkpoints_made
        yield "log_bytes", self._raft.index.bytes
        yield "scrub_passes", scrubber.passes
        yield "scrub_at_seq", scrubber.at_seq
        yield "scrub_bytes_read", scrubber.bytes_read
        yield "damage_found", scrubber.found
        yield "damage_healed", scrubber.healed
        yield "damaged_entries", scrubber.damaged_entries
        yield "corruptions_found", sum(self.turn.incidents.found.values())
        yield "corruptions_repaired", sum(self.turn.incidents.repaired.values())

    def _counts(self, data: DataSummary) -> Fields:
        clients = self._clients
        yield "turns", self.turn.number
        yield "total_connections_received", clients.connections_received
        yield "total_commands_processed", clients.commands_received
        yield "instantaneous_ops_per_sec", round(clients.command_rate.per_second)
        yield "total_net_input_bytes", clients.bytes_received
        yield "total_net_output_bytes", self._sessions.bytes_sent
        yield "instantaneous_input_kbps", f"{clients.input_rate.per_second / 1024:.2f}"
        yield "instantaneous_output_kbps", f"{clients.output_rate.per_second / 1024:.2f}"
        yield "rejected_connections", clients.connections_rejected
        yield "expired_keys", self._applier.evaluation.expired_keys
        yield "expired_subkeys", self._applier.evaluation.expired_fields
        yield "redelivered_elements", self._sessions.redelivered
        yield "receipts", data.receipts
        yield "evicted_keys", self._applier.evaluation.evicted_keys
        yield "evicted_clients", self._sessions.memory.evicted
        yield "keyspace_hits", self._stats.hits
        yield "keyspace_misses", self._stats.misses

    def _consensus(self, data: DataSummary) -> Fields:
        raft, applied_seq = self._raft, self._applier.applied_seq
        yield "node", raft.id
        yield "role", raft.role
        yield "leader", raft.leader or ""
        yield "term", raft.term
        yield "last_seq", raft.index.last_seq
        yield "durable_seq", raft.durable_seq
        yield "commit_seq", raft.commit_seq
        yield "applied_seq", applied_seq
        yield "log_checksum", f"{raft.index.checksum_at(applied_seq):08x}"
        yield "may_vote", int(raft.may_vote)
        is_waiting = is_restored_with_join(self.config, self._peers) or why_restore_waits(self._peers, self._admission)
        yield "newly_restored", int(self._admission.is_newly_restored() or bool(is_waiting))
        yield "kvnode_version", RELEASE
        yield "cluster_version", self._applier.keyspace.version
        yield "cluster_version_max", self.config.cluster_version_max
        yield from layers.info_fields(self.config)
        yield "cluster_version_supported", versions.SUPPORTED
        yield "cluster_identity", self._peers.links.compatibility.identity
        yield "origin", self._peers.links.compatibility.origin
        yield "incompatible_members", self._conflicts()
        yield "cluster_time_ms", self._time.now_ms
        yield "clock_skew_ms", self._skew_ms()
        yield "histories_differ", self._divergence_detector.told()
        yield "strays", raft.divergence or ""
        yield "discarded_commit_seq", self.turn.incidents.discarded_commit_seq
        yield "unrepaired_seq", self._scrubber.unavailable_seq
        yield "intact_checkpoint_seq", 0 if self.checkpoints.is_corrupt else self.checkpoints.seq
        yield "state", self.state()
        yield "why_no_leader", self.why_no_leader()
        yield "why_no_writes", self.why_no_writes(data)
        yield "log_bytes", raft.index.bytes
        yield "oldest_seq", raft.index.base_seq + 1
        yield "checkpoint_bytes", self.checkpoints.newest.size if self.checkpoints.newest else 0
        yield from self.checkpoints.retention_fields()
        yield from self.archive.fields()
        yield "keys", data.keys
        yield "memory_bytes", info.resident_bytes()
        yield "dataset_bytes", data.memory
        yield "cache_bytes", min(data.memory, self._cache.memory())
        yield "maxmemory_bytes", self.config.maxmemory
        yield "machine_memory_bytes", self._machine_memory()
        yield "redeliver_keys", self.config.redeliver_keys
        yield from self._membership_fields()
        yield "catch_up_entries_received", self._catch_up.entries_received
        yield "catch_up_bytes_received", self._catch_up.bytes_received
        yield "leader_changes", self.leader_changes
        yield "elections_started", raft.elections_started
        yield "read_rounds_overlapped", raft.read_rounds_overlapped
        yield "lease_remaining_ms", raft.leading.lease.remaining_ms if raft.leading else 0
        yield "lease_confirmations", raft.lease_confirmations
        yield "commits", self.commit_latencies.count
        yield "commit_total_us", self.commit_latencies.total_us
        for member in raft.members:
            yield f"member_{member}", ",".join(f"{name}={value}" for name, value in self.member_fields(member))

    def cluster_identity(self) -> str:
        return self._peers.links.compatibility.identity

    def members(self) -> tuple[Member, ...]:
        """Return the voters and the learner. A node that is not in its own log yet returns all known nodes."""
        raft, known = self._raft, self._peers.contacts.addresses()
        return tuple(each for each in known.values() if each.id in raft.members or raft.id not in raft.members)

    def has_outdated_members(self) -> bool:
        """Whether this node has yet to receive a change of members, so that it cannot tell what a quorum is."""
        raft, contacts = self._raft, self._peers.contacts
        if raft.id not in raft.members:
            return True
        if raft.leader is None or raft.leading is not None:
            return False
        return not raft.counts(raft.leader) or any(contacts.is_visitor(peer) for peer in contacts.peers)

    def _lacks_quorum(self, absent_voters: list[str]) -> bool:
        present = len(self._raft.membership.voters) - len(absent_voters)
        return present < self._raft.quorum and not self.has_outdated_members()

    def _membership_fields(self) -> Fields:
        raft, membership = self._raft, self._raft.membership
        yield "members", ",".join(map(str, self.members()))
        yield "voters", ",".join(membership.voters)
        yield "learner", membership.learner
        yield "leaving", membership.leaving
        yield "moved_members", ",".join(map(str, moved_members(self._peers.links, raft.now_ms)))
        yield "removed_members", ",".join(membership.removed)
        yield "old_members", self._peers.links.succession.old_members()
        yield "members_seq", membership.seq
        yield "cluster_id", self._peers.links.cluster_id
        yield "join", self.config.join
        yield "join_need", join_need(self.config)
        leader = raft.leading
        yield "why_not_promoted", why_not_promoted(leader, self._peers) if leader and membership.learner else ""
        yield "admission_waits_for", "" if raft.may_vote else ",".join(self._admission.missing())
        receiver = self._checkpoint_receiver
        yield "checkpoint_fetched_bytes", receiver.offset if receiver.is_active else 0
        yield "checkpoint_fetch_total_bytes", receiver.size if receiver.is_active else 0

    def member_fields(self, member: str) -> Fields:
        """Yield the fields of one member. Only the leader knows `lag` and `room` for other members.

        `lag` is the number of entries that the member has not acknowledged. `room` is whether it has free disk space.
        """
        raft = self._raft
        leader = raft.leading
        is_alive = self.health.is_reachable(member)
        yield "alive", int(is_alive)
        if member == raft.id:
            if leader is not None:
                yield "lag", raft.index.last_seq - raft.durable_seq
            yield "room", int(raft.has_disk_space)
        elif leader is not None:
            progress = leader.progress[member]
            if is_alive or progress.match_seq:  # Otherwise it has not replied in this term.
                yield "lag", raft.index.last_seq - progress.match_seq
            if progress.has_disk_space is not None:
                yield "room", int(progress.has_disk_space)

    def _keyspace(self, data: DataSummary, is_in_script: bool) -> Fields:
        databases = self._applier.keyspace.databases
        for number, (keys, expiries, hashes) in sorted(data.databases.items()):
            ttl_ms = 0 if is_in_script else databases[number].expiries.average_ttl_ms(self._time.now_ms)
            yield (
                f"db{number}",
                f"keys={keys},expires={expiries},avg_ttl={ttl_ms}" + (f",subexpiry={hashes}" if hashes else ""),
            )

    def replication_info(self) -> ReplicationInfo:
        """Return the node's role in Redis's terms.

        A leader is not a master until it is ready to serve, or during a leadership transfer. It remains one with a full
        disk, because it still serves reads and replies to writes with an error."""
        raft, seq = self._raft, self._applier.applied_seq
        members = self._peers.contacts.addresses()
        leader = raft.leading
        if leader is None:
            master = members.get(raft.leader or "")
            is_linked = master is not None and self._peers.can_forward_to(master.id) and raft.divergence is None
            is_syncing = is_linked and self._is_catching_up()
            return ReplicationInfo(
                master=master,
                is_linked=is_linked,
                is_syncing=is_syncing,
                is_shutting_down=raft.is_shutting_down,
                is_joining=not raft.counts(raft.id),
                seq=seq,
            )
        if not leader.has_committed or seq < leader.noop_seq or leader.is_transferring or not self._time.is_confirmed:
            return ReplicationInfo(is_elected=True, is_shutting_down=raft.is_shutting_down, seq=seq)
        available = [leader.progress[peer] for peer in raft.peers if self.health.is_available(peer) and peer in members]
        slaves = tuple((members[each.peer], each.match_seq, self.turn.now_ms - each.heard_ms) for each in available)
        return ReplicationInfo(
            is_master=True, is_elected=True, slaves=slaves, is_shutting_down=raft.is_shutting_down, seq=seq
        )

    def topology(self) -> Topology:
        """Return the cluster as this node sees it."""
        raft, here = self._raft, self.replication_info()
        reachable = set(filter(self.health.is_reachable, raft.membership.voters))
        seqs = {raft.id: here.seq}
        if raft.leading is not None:
            seqs |= {peer: progress.match_seq for peer, progress in raft.leading.progress.items()}
        voters = tuple(member for member in self.members() if raft.counts(member.id))
        known = Topology(reachable=frozenset(reachable), seqs=seqs, term=raft.term, voters=voters, quorum=raft.quorum)
        if len(reachable) < raft.quorum and not self.has_outdated_members():
            return known
        is_following = here.is_linked and self.health.is_reachable(raft.leader or "")
        master = self.config.me if here.is_master else here.master if is_following else None
        is_serving = not (here.is_syncing or here.is_shutting_down) and raft.divergence is None
        serving = [id for id in reachable if (is_serving if id == raft.id else self.health.is_available(id))]
        return replace(known, master=master, serving=frozenset(serving))

    def expects_leader(self) -> bool:
        """Whether this node names no master but has a quorum and recently had a leader, so that one may follow soon."""
        raft, topology = self._raft, self.topology()
        has_quorum = len(topology.reachable) >= raft.quorum
        return topology.master is None and has_quorum and not self._is_leader_overdue() and not raft.is_shutting_down

    def _is_leader_overdue(self) -> bool:
        """Whether this node has been without a leader for longer than an election takes."""
        waited_ms = self.turn.now_ms - self._leader_ms
        return self._raft.leader is None and waited_ms >= ELECTION_TIMEOUTS * self._raft.options.election_timeout_max_ms

    def _is_catching_up(self) -> bool:
        """A follower also counts as catching up until it has matched its log with the leader's."""
        raft = self._raft
        is_lagging = self._catch_up.is_lagging(raft.term, self._applier.applied_seq)
        return is_lagging or self._checkpoint_receiver.is_active or not raft.acknowledged_seq

    # Diagnostics

    def sweep(self) -> None:
        """Log one warning for each lasting problem: no leader, clock skew, an overdue checkpoint or a limit."""
        turn = self.turn
        if self._raft.leader is not None:
            self._leader_ms, self._has_told_leaderless = turn.now_ms, False
        elif not self._has_told_leaderless and turn.now_ms - self._leader_ms > LEADERLESS_MS:
            self._has_told_leaderless = True
            turn.log_event("warning", log_events.NO_LEADER, reason=self.why_no_leader())
        skew_ms = self._skew_ms()
        if abs(skew_ms) < SKEW_MS:
            self._clock_agreed_ms, self._has_logged_skew = turn.now_ms, False
        elif not self._has_logged_skew and turn.now_ms - self._clock_agreed_ms > SKEW_DURATION_MS:
            self._has_logged_skew = True
            turn.log_event("warning", log_events.CLOCK_SKEWED, skew_ms=skew_ms)
        if not self._has_told_ahead and -skew_ms > AHEAD_MS and not self._time.may_decrease:
            self._has_told_ahead = True
            turn.log_event("warning", log_events.LOG_TIME_AHEAD, days=round(-skew_ms / 86_400_000))
        self._check_checkpoint_overdue()
        self._warn_of_limits()
        self.archive.sweep()
        if self._raft.leading is not None:  # Only the leader reports absent members and runs scripts.
            self.health.sweep()
            self._swept_data = DataSummary(self._applier.keyspace)

    def _warn_of_limits(self) -> None:
        """A queue library may hide such an error and retry forever, so the operator must hear of it."""
        errors, now_ms = self._stats.errors, self.turn.now_ms
        for setting in list(errors.unlogged):
            if now_ms - self._limit_warned_ms.get(setting, -inf) >= LIMIT_WARNING_INTERVAL_MS:
                self._limit_warned_ms[setting] = now_ms
                fields = {"setting": setting, "total": errors.limits[setting], "error": errors.unlogged.pop(setting)}
                self.turn.log_event("warning", log_events.LIMIT_EXCEEDED, **fields)

    def _check_checkpoint_overdue(self) -> None:
        """Followers check too, because a leader that runs release 0.1.0 reports nothing."""
        turn, checkpoints = self.turn, self.checkpoints
        if self._applier.keyspace.version >= versions.CHECKPOINTS or not checkpoints.is_interval_reached(
            checkpoints.seq
        ):
            self._checkpoint_due_ms, self._is_checkpoint_overdue = turn.now_ms, False
        elif self._raft.leader is None or self.replication_info().is_syncing:
            self._checkpoint_due_ms = turn.now_ms  # This node may not know the current version yet.
        elif not self._is_checkpoint_overdue and turn.now_ms - self._checkpoint_due_ms > OVERDUE_MS:
            self._is_checkpoint_overdue = True
            turn.log_event("warning", log_events.CHECKPOINT_OVERDUE, reason=VERSION_0)

    def _skew_ms(self) -> int:
        return int(self.turn.wall_ms) - self._time.now_ms

    def state(self) -> str:
        """Return a comma-separated list of this node's problems, or "" if it is healthy."""
        raft = self._raft
        troubles = {
            "cut off": self._lacks_quorum(self._unreachable_voters()),
            "incompatible": raft.leader is None and bool(self._conflicts()),
            "disk full": not raft.has_disk_space,
            "slow disk": raft.is_disk_stalled,
            "damage": self._scrubber.damaged_entries > 0,
            "strays": raft.divergence is not None,
            "learner" if raft.id == raft.membership.learner else "no vote": not raft.counts(raft.id, raft.may_vote),
        }
        state = ", ".join(name for name, is_so in troubles.items() if is_so)
        state = state or ("no leader" if self._is_leader_overdue() else "")
        state = state or ("catching up" if self.replication_info().is_syncing else "")
        if self._is_checkpoint_overdue or self.checkpoints.is_package_replaced:
            return f"{state}, no checkpoints" if state else "no checkpoints"
        return state

    def why_no_leader(self) -> str:
        """Explain why there is no leader and what to do about it. Return "" if this node knows a leader."""
        raft = self._raft
        if raft.leader is not None:
            return ""
        if conflicts := self._conflicts():
            return conflicts
        if refusing := ", ".join(
            peer for peer in self._peers.contacts.peers if self._peers.links.is_mistrusted_by(peer)
        ):
            return (
                f"{raft.id} is refused by {refusing}, which cannot find it at the address listed there for {raft.id}: "
                "check the network, and that no member list has an outdated address or a node of another cluster"
            )
        if self._admission.is_joining and (reason := why_not_joined(self.config, self._peers)):
            return reason
        if reason := self._split_guard.why_waiting():
            return reason
        if reason := why_restore_waits(self._peers, self._admission):
            return reason
        away = self._unreachable_voters()
        if self._lacks_quorum(away):
            majority = f"a quorum is {raft.quorum} of {len(raft.membership.voters)}"
            text = f"{raft.id} cannot reach {', '.join(away)}, and {majority}: "
            if differing := ", ".join(peer for peer in away if self._peers.links.differs(peer)):
                others = f"the cluster name or member list is different on {differing}"
                return f"{text}{others}; see the server logs for details"
            return f"{text}start the missing nodes, wait for them to finish loading, or check the network and TLS"
        if raft.may_vote and away and self._is_leader_overdue():
            return f"{raft.id} has no leader and cannot reach {', '.join(away)}: check the network"
        if raft.may_vote:
            is_restored = self._peers.links.compatibility.origin not in ("", EMPTY_ORIGIN)
            hint = "; after a restore, check that a quorum of the members was restored" if is_restored else ""
            return f"{raft.id} is waiting for an election, which takes about a second with a quorum of voters{hint}"
        missing = ", ".join(self._admission.missing())
        if missing:
            return f"{raft.id} is a non-voter until it gets a reply from {missing}: start any nodes that are down"
        if may_be_new_cluster(self._peers):
            return (
                f"{raft.id} is waiting to found a new cluster, which it cannot do while a member has the setting join"
            )
        return (
            f"{raft.id} is a non-voter until it catches up with a leader, and none has been elected; if too few "
            "voters remain (for example, all data directories are copies), create a new cluster with `kvnode restore`"
        )

    def why_no_writes(self, data: DataSummary | None = None) -> str:
        """Explain why writes cannot succeed. Return "" if this node accepts them or can forward them to a leader."""
        raft, leader, disk = self._raft, self._raft.leading, self._disk
        if leader is None:
            if raft.leader is None:
                return self.why_no_leader()
            if raft.divergence is not None:
                return str(raft.divergence)
            if self._peers.can_forward_to(raft.leader):
                return ""
            return f"{raft.id} cannot reach the leader {raft.leader}"
        if disk.refusal is not None:
            return reason_of(disk.refusal)
        if leader.is_transferring:
            return transferring(raft.id)
        if not leader.has_committed:
            return f"the leader {raft.id} has not committed its first entry yet"
        if not self._time.is_confirmed:
            return f"the leader {raft.id} is waiting for clock readings from a quorum"
        lacking = [
            each.peer
            for each in leader.progress.values()
            if raft.counts(each.peer)
            and (not each.voting or not self.health.is_reachable(each.peer) or each.match_seq < leader.noop_seq)
        ]
        if self._lacks_quorum(lacking):
            return f"the leader {raft.id} has no quorum: {', '.join(lacking)} may be unreachable, behind or non-voting"
        if disk.uncommitted_ms > raft.options.election_timeout_ms:
            return f"nothing has been committed for {disk.uncommitted_ms / 1000:.1f} s: check the nodes for slow disks"
        evaluation, used = self._applier.evaluation, (data or self._applier.keyspace).memory
        if evaluation.memory_limit.is_exceeded_by(used) and not evaluation.host.eviction_ceiling():
            return (
                f"the data exceeds maxmemory on the leader {raft.id}: delete keys or raise the limit with "
                "`kvnode config set`"
            )
        if left_ms := self._sessions.client_pause.left_ms():
            return f"CLIENT PAUSE delays writes for another {left_ms / 1000:.1f} s: wait, or send CLIENT UNPAUSE"
        return ""

    def _conflicts(self) -> str:
        return " ".join(reason for _, reason in sorted(self._peers.links.compatibility.conflicts.items()))

    def _unreachable_voters(self) -> list[str]:
        return [peer for peer in self._raft.peers if self._raft.counts(peer) and not self.health.is_reachable(peer)]
