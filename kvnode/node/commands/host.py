"""The state that the handlers of session commands may use."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final

from kvnode import log_events, versions
from kvnode.access.users import DEFAULT
from kvnode.config import layers
from kvnode.config.config import Config
from kvnode.node.cluster.cluster_version import ClusterVersion
from kvnode.node.commands.leader_transfer import LeaderTransfer
from kvnode.node.commands.member_requests import MemberRequests
from kvnode.node.commands.relay import Relay
from kvnode.node.commands.saves import Saves
from kvnode.node.context import NodeContext
from kvnode.node.feed.readers import Readers
from kvnode.node.monitoring import info
from kvnode.node.monitoring.counters import Baseline
from kvnode.node.monitoring.slow_log import SlowLog
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.pubsub.subscriptions import Subscriptions
from kvnode.node.queues.margin import MemoryMargin
from kvnode.node.queues.replica_waits import ReplicaWaits
from kvnode.node.queues.waiters import Waiters
from kvnode.node.repair.record_server import RecordServer
from kvnode.node.script_kills import ScriptKills
from kvnode.node.sessions.gate import Gate
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import NO_LEADER, Sessions
from kvnode.node.tracking.tracking import Tracking
from kvnode.node.usage.usage import Usage
from kvnode.reply import CommandError
from kvnode.store.setting_names import CONFIG, config_in

WORDS_MAX: Final = 256
"""Maximum arguments of most session commands. It exceeds the number of settings that a client could ask for."""


@dataclass(frozen=True, slots=True)
class CommandContext:
    """The settings, time and role that a session command sees.

    `now_ms` is monotonic time, and `wall_ms` is wall-clock time."""

    config: Config
    now_ms: float
    wall_ms: float
    replication_info: info.ReplicationInfo


class Host(ABC):
    """What the handlers of session commands may use in every phase of the process.

    Commands that are declared with `loading` need no more.

    runtime/loading.py implements it for the time in which there is no node."""

    gate: Gate
    baseline: Baseline

    @abstractmethod
    def context(self) -> CommandContext: ...

    @abstractmethod
    def clients(self) -> Mapping[int, Session]:
        """Return all connections by id."""

    @abstractmethod
    def sections(self, wanted: set[str]) -> Mapping[str, info.Fields]:
        """Return the INFO sections by title. Raises CommandError if a section in `wanted` is not available yet."""

    def topology(self) -> info.Topology:
        """Return the cluster as this node sees it. Without a running node, no member is reachable."""
        return info.Topology()

    def redis_version(self) -> str:
        """Without a running node, the cluster version is unknown; see `NodeStatus.redis_version`."""
        return versions.redis_version(self.context().config.cluster_version_max)

    def expects_leader(self) -> bool:
        """Whether an election may soon give this node a leader."""
        return False

    @abstractmethod
    def why_addresses_are_fixed(self) -> str:
        """Return why a member may not move to another machine under its id, or "".

        Safety: A member that is added later has no `addresses` file, and could dial the retired machine."""

    def cluster_settings(self) -> Mapping[bytes, bytes]:
        """Return this node's copy of the cluster's settings, which may lag. Raises CommandError if it has none yet."""
        raise CommandError("LOADING this node has not read the cluster's settings from its log yet")

    def reported_role(self, session: Session) -> info.ReplicationInfo:
        """Return the role for ROLE, HELLO and INFO. kvclient gets the real one, because the tools act on it.

        Followers name a leader to Sentinel clients even while it is not ready. Those clients fail unless it says
        master, whereas their commands only wait."""
        context = self.context()
        here = context.replication_info
        if (here.is_elected or (context.config.report_as_master and here.is_serving)) and not session.wants_errors:
            return replace(here, poses_as_master=True)
        return here

    def is_blocked(self, session: Session) -> bool:
        """Whether the client is in a blocking command or waits for CLIENT PAUSE."""
        return False

    def unsent_bytes(self) -> dict[int, int]:
        """Return the memory of the output that clients have not taken yet, by id."""
        return {}

    def unsubscribe_all(self, session: Session) -> None:  # noqa: B027 - Without a running node, there are none.
        """End the connection's subscriptions, its tracking and its MONITOR."""

    @abstractmethod
    def close_when_answered(self, session: Session) -> None: ...

    def apply_settings(self) -> None:
        """Pass changed settings on to the parts that keep a copy."""
        config = self.context().config
        for session in self.clients().values():
            session.input.requests.set_limits(config.request_bytes_max, config.arguments_max)

    def apply_users(self, session: Session) -> None:
        """Put changed users into effect for one connection."""
        if not self.gate.update(session):
            self.unsubscribe_all(session)
            self.close_when_answered(session)

    def security_fields(self) -> info.Fields:
        """Yield the Security section of INFO."""
        access = self.gate.access
        default = access.users.by_name[DEFAULT]
        cluster_users = access.cluster_users or {}
        shadowed = len(cluster_users.keys() & access.users.by_name.keys())
        yield "acl_users", len(access.users.by_name) + len(cluster_users) - shadowed
        yield "acl_cluster_users", len(cluster_users)
        yield "acl_shadowed_users", shadowed
        yield "default_user", "off" if not default.is_on else "password" if default.needs_password else "open"
        sessions = [each for each in self.clients().values() if each.login.permissions is not None]
        yield (
            "anonymous_clients",
            sum(each.login.username == DEFAULT and not each.login.password_hash for each in sessions),
        )
        user = self.context().config.worker_user
        yield "worker_user_missing", int(user != "" and access.get(user.encode()) is None)
        for reason, count in access.denials.totals.items():
            yield f"acl_access_denied_{reason.replace('command', 'cmd')}", count
        yield from access.runtime_fields()


class NodeHost(Host):
    """The Host of a running node, which gives handlers access to the node's parts."""

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        slow_log: SlowLog,
        status: NodeStatus,
        version: ClusterVersion,
        transfer: LeaderTransfer,
        member_requests: MemberRequests,
        relay: Relay,
        record_server: RecordServer,
        waiters: Waiters,
        usage: Usage,
        margin: MemoryMargin,
        readers: Readers,
        subscriptions: Subscriptions,
        tracking: Tracking,
        script_kills: ScriptKills,
        baseline: Baseline,
    ) -> None:
        self.node = node
        self.sessions = sessions
        self.gate = sessions.gate
        self.baseline = baseline
        self.store = node.evaluation
        self.slow_log = slow_log
        self.status = status
        self.version = version
        self.saves = Saves(node, sessions, status.checkpoints)
        self.transfer = transfer
        self.member_requests = member_requests
        self.relay = relay
        self.record_server = record_server
        self.waiters = waiters
        self.usage = usage
        self.margin = margin
        self.replica_waits = ReplicaWaits(node, sessions)
        self.readers = readers
        self.subscriptions = subscriptions
        self.tracking = tracking
        self.script_kills = script_kills
        self.expect_archive_due_ms = node.turn.now_ms
        self.has_logged_cluster_hint = False

    def context(self) -> CommandContext:
        turn = self.node.turn
        return CommandContext(self.node.config, turn.now_ms, turn.wall_ms, self.status.replication_info())

    def clients(self) -> Mapping[int, Session]:
        return self.sessions.clients

    def sections(self, wanted: set[str]) -> Mapping[str, info.Fields]:
        sections = self.status.sections(is_in_script=self.script_kills.is_polling)
        sections["Raft"] = chain(sections["Raft"], [("leader_running", self.script_kills.running_kind())])
        names = "pubsub_channels", "pubsub_patterns", "pubsubshard_channels"
        errors = self.node.stats.errors
        channels = zip(names, map(len, self.subscriptions.by_name), strict=True)
        sections["Stats"] = chain(sections["Stats"], channels, [("total_error_replies", errors.total)])
        sections["Stats"] = chain(sections["Stats"], self.tracking.totals())
        sections["Clients"] = chain(sections["Clients"], [("tracking_clients", len(self.tracking.trackers))])
        sections["Errorstats"] = errors.fields()
        sections["Cluster"] = info.cluster(self.node.config)
        sections["Keyspace"] = sections.pop("Keyspace")  # Keep Redis's order.
        return sections

    def is_blocked(self, session: Session) -> bool:
        is_paused = self.sessions.client_pause.is_holding(session)
        waits_for_data = self.waiters.is_waiting(session) or self.readers.is_waiting(session)
        return waits_for_data or session.id in self.replica_waits.blocked or is_paused

    def unsent_bytes(self) -> dict[int, int]:
        return self.sessions.memory.get_unsent().clients

    def unsubscribe_all(self, session: Session) -> None:
        self.subscriptions.unsubscribe_all(session)
        self.sessions.monitors.stop(session)
        self.tracking.stop(session)

    def topology(self) -> info.Topology:
        return self.status.topology()

    def redis_version(self) -> str:
        return self.status.redis_version()

    def may_subscribe(self) -> bool:
        """A subscription also waits while CLUSTER SLOTS fails, because ioredis then keeps replacing its connection."""
        if self.node.config.cluster_protocol and self.node.raft.leading is None and self.topology().master is None:
            return False
        return self.subscriptions.is_current

    def expects_leader(self) -> bool:
        return self.status.expects_leader()

    def why_addresses_are_fixed(self) -> str:
        if self.node.raft.membership.seq:
            return "this cluster has changed its members, so replace a machine with `kvnode member replace`"
        return ""

    def close_when_answered(self, session: Session) -> None:
        self.sessions.close_when_answered(session)
        if session.output.is_backed_up:
            self.node.turn.outputs.client_aborts += (session.id,)

    def cluster_settings(self) -> Mapping[bytes, bytes]:
        if not self.node.applier.applied_seq:
            raise CommandError(NO_LEADER)
        return self.store.keyspace.settings

    def apply_users(self, session: Session) -> None:
        super().apply_users(session)
        self.readers.recheck(session)

    def on_settings_committed(self, names: Iterable[bytes]) -> None:
        if logged := [name.removeprefix(CONFIG).decode(errors="replace") for name in names if name.startswith(CONFIG)]:
            self.use_cluster_settings(logged)

    def use_cluster_settings(self, logged: list[str]) -> None:
        """Put the committed values into effect. `logged` has the names in the record that has just committed."""
        config, turn, values = self.node.config, self.node.turn, config_in(self.node.settings.values)
        reported = config.layers.ignored
        layers.follow_cluster(config, values, logged)
        self.apply_settings()
        for name in logged:
            turn.log_event("info", log_events.SETTING_CHANGED, setting=name, value=values.get(name, "(unset)"))
        for name, reason in sorted(config.layers.ignored.items() - reported.items()):
            turn.log_event("warning", log_events.SETTING_IGNORED, setting=name, reason=reason)

    def apply_settings(self) -> None:
        super().apply_settings()
        config, limits = self.node.config, self.store.limits
        for session in self.clients().values():
            session.output.closes_when_unavailable = config.close_when_unavailable != 0
            session.is_readonly &= not config.cluster_protocol
        self.node.wants_leases = config.lease_reads != 0
        limits.key_bytes_max = config.key_bytes_max
        limits.value_bytes_max = config.value_bytes_max
        limits.pattern_bytes_max = config.pattern_bytes_max
        limits.reply_bytes_max = config.output_bytes_max
        limits.transaction_bytes_max = config.transaction_bytes_max
        limits.transaction_time_max_ms = config.transaction_time_max_ms
        self.store.host.scripts.set_limits(config.script_time_max_ms, config.script_memory_bytes_max)
        self.store.memory_limit.set(config.maxmemory)
        self.slow_log.configure(config.slowlog_threshold_us, config.slowlog_len_max)
