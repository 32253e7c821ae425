"""Collects the node's metrics for Prometheus. metrics_table.py defines them.

A scrape reads counters that the node keeps anyway, so its cost does not depend on the amount of data. A value that is
unknown, such as a log position during loading, is left out rather than reported as 0.

Only the queues need more work, which the node does in the background (node/usage/usage.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import accumulate, chain
from typing import Any, Final

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from kvnode.access.permissions import Permissions
from kvnode.config.config import Config
from kvnode.latencies import BOUNDS_US, Latencies
from kvnode.node.node import Node
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.usage.report import queue_rows
from kvnode.runtime.connections import Hub
from kvnode.runtime.http.metrics_table import DEFINITIONS, HISTOGRAMS, INFO_HELP, QUEUE_LABELS, QUEUE_METRICS, STATES
from kvnode.runtime.http.process_metrics import ProcessMetrics
from kvnode.runtime.loading import PROGRESS
from kvnode.versions import RELEASE

PREFIX: Final = "kvnode_"
OPENMETRICS: Final = "application/openmetrics-text"
BOUNDS: Final = (*(str(bound_us / 1e6) for bound_us in BOUNDS_US), "+Inf")
INFO_SECTIONS: Final = ("Clients", "Persistence", "Stats", "Raft")
RELOADED_PARTS: Final = ("config", "tls", "users")

Values = Iterator[tuple[str, float | Mapping[str, float]]]
"""Metric names without the prefix, each with its value or with one value for each value of its label."""


class _Scrape(Collector):
    """The metrics of one request, which depend on its user."""

    def __init__(self, metrics: Iterator[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        return self._metrics


class Metrics(Collector):
    """The source of /metrics. Create one for each process."""

    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        hub.disk_space.read()  # This starts the measurements before the first scrape.
        self._registry = CollectorRegistry()
        self._registry.register(self)
        self._registry.register(ProcessMetrics())

    def render(self, accept: str, names: Permissions | None) -> tuple[bytes, str]:
        """Return the body and its content type: OpenMetrics if the Accept header lists it, or else the text format."""
        accepted = (each.partition(";")[0].strip().lower() for each in accept.split(","))
        # The library would copy parameters of the header into the content type.
        encode, content_type = choose_encoder(OPENMETRICS if OPENMETRICS in accepted else "")
        node = self._hub.running_node()
        return encode(_Scrape(chain(self._registry.collect(), _queues(node, names) if node else ()))), content_type

    def collect(self) -> Iterator[Metric]:
        hub = self._hub
        info = GaugeMetricFamily(PREFIX + "info", INFO_HELP, labels=("member", "cluster_name", "version"))
        info.add_metric((hub.config.id, hub.config.cluster_name, RELEASE), 1)
        yield info
        node = hub.running_node()
        if node is None:
            values = _without_node(hub.config, hub.machine if isinstance(hub.machine, RepairMode) else None)
        else:
            values = chain(_from_info(node), _replication(node), _storage(node), _usage(node))
            yield _histogram("fsync_duration_seconds", node.status.log_counters.fsync_latencies)
            yield _histogram("commit_duration_seconds", node.status.commit_latencies)
        for name, value in chain(values, self._of_process(), _security(hub)):
            yield _family(name, value)

    def _of_process(self) -> Values:
        config = self._hub.config
        yield "clients", len(self._hub.clients)
        yield "clients_max", config.clients_max
        free, size = self._hub.disk_space.read()
        if size:
            yield "disk_free_bytes", free
            yield "disk_size_bytes", size
        yield "corruptions_found_total", self._hub.incidents.found
        yield "corruptions_repaired_total", self._hub.incidents.repaired
        yield "divergences_total", self._hub.incidents.divergences
        yield "checkpoints_made_total", self._hub.incidents.checkpoints_made
        yield "checkpoints_received_total", self._hub.incidents.checkpoints_received
        yield "checkpoint_failures_total", self._hub.incidents.checkpoints_failed


def _family(name: str, value: float | Mapping[str, float]) -> Metric:
    definition = DEFINITIONS[name]
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    if not isinstance(value, Mapping):
        return kind(PREFIX + name, definition.help, value)
    family = kind(PREFIX + name, definition.help, labels=(definition.label,))
    for label, each in value.items():
        family.add_metric((label,), each)
    return family


def _histogram(name: str, latencies: Latencies) -> Metric:
    counts, sums_us = zip(*latencies.buckets.copy(), strict=True)  # Another thread may be adding to the original.
    buckets = list(zip(BOUNDS, accumulate(counts), strict=True))
    return HistogramMetricFamily(PREFIX + name, HISTOGRAMS[name], buckets=buckets, sum_value=sum(sums_us) / 1e6)


def _states(*current: str) -> dict[str, float]:
    return {label: name in current for name, label in STATES.items()}


def _without_node(config: Config, repair: RepairMode | None) -> Values:
    if not PROGRESS.has_joined:  # Otherwise only the log knows the members.
        yield "members", len(config.members)
        yield "quorum", len(config.members) // 2 + 1
    yield "state", _states("loading" if repair is None else "repairing")
    yield "loading_progress_ratio", PROGRESS.percent / 100
    yield "accepts_writes", 0
    yield "has_leader", 0
    yield "is_leader", 0
    if repair is not None:
        yield "corrupt_entries", repair.damaged_entries


def _from_info(node: Node) -> Values:
    sections = node.status.sections()
    fields: dict[str, Any] = {name: value for title in INFO_SECTIONS for name, value in sections[title]}
    fields.update(node.services.host.margin.info_fields())
    yield "state", _states(*fields["state"].split(", "))
    yield "loading_progress_ratio", 1
    yield "accepts_writes", not fields["why_no_writes"]
    yield "workers_wait_for_space", fields["jobs_wait_for"] != ""
    yield "checkpoint_failing", fields["rdb_last_bgsave_status"] != "ok"
    if node.raft.leading is not None:
        diverged = {each.rpartition("@")[0] for each in fields["histories_differ"].split(",")}
        yield "peer_diverged", {peer: peer in diverged for peer in node.raft.peers}
    for name, definition in DEFINITIONS.items():
        if (field := definition.field) in fields:
            yield name, fields[field] / 1000 if field.endswith("_ms") else fields[field]


def _replication(node: Node) -> Values:
    raft, leader = node.raft, node.raft.leading
    yield "has_leader", raft.leader is not None
    yield "is_leader", leader is not None
    yield "is_voter", raft.counts(raft.id, raft.may_vote)
    commit_seq = max(raft.commit_seq, node.peers.catch_up.known_commit_seq(raft.term))
    yield "lag_entries", max(0, commit_seq - node.applier.applied_seq)
    if node.status.has_outdated_members():
        return
    yield "members", len(raft.membership.voters)
    yield "learners", bool(raft.membership.learner)
    yield "quorum", raft.quorum
    peers: dict[str, dict[str, Any]] = {peer: dict(node.status.member_fields(peer)) for peer in raft.peers}
    yield "peer_reachable", {peer: fields["alive"] for peer, fields in peers.items()}
    if leader is not None:
        yield "peer_lag_entries", {peer: fields["lag"] for peer, fields in peers.items() if "lag" in fields}
        yield "members_available", raft.has_disk_space + sum(map(node.status.health.is_available, peers))


def _storage(node: Node) -> Values:
    checkpoints = node.checkpoints
    yield "corrupt_entries", node.repair.scrubber.damaged_entries
    yield "checkpoint_corrupt", checkpoints.is_corrupt
    if checkpoints.newest is not None:
        yield "checkpoint_timestamp_seconds", checkpoints.folded_wall_ms / 1000


def _usage(node: Node) -> Values:
    databases = {str(number): db for number, db in node.applier.keyspace.databases.items() if db.count}
    yield "keys", {"0": 0} | {number: db.count for number, db in databases.items()}
    yield "expiring_keys", {"0": 0} | {number: db.expiries.count for number, db in databases.items()}
    commands = {name.lower(): calls for name, calls in node.context.stats.counts()}
    yield "commands_total", {name: calls.calls for name, calls in commands.items()}
    yield "command_errors_total", {name: calls.failed + calls.rejected for name, calls in commands.items()}
    yield "limit_errors_total", node.context.stats.errors.limits


def _queues(node: Node, names: Permissions | None) -> Iterator[Metric]:
    """The values are those of the last measurement, so the first scrape after a long pause has none."""
    node.usage.watch()
    rows = queue_rows(node.usage, names)
    for name, (description, field) in QUEUE_METRICS.items():
        family = GaugeMetricFamily(PREFIX + name, description, labels=QUEUE_LABELS)
        for row in rows if node.usage.headcount.is_complete or not field.endswith("_workers") else ():
            queue = f"(hidden {row['number']})" if row["name"] is None else row["name"]
            value = row[field] / 1000 if field.endswith("_ms") else row[field]
            family.add_metric((str(row["db"]), row["library"], queue, row["group"] or ""), value)
        yield family


def _security(hub: Hub) -> Values:
    yield "access_denied_total", hub.access.denials.totals
    failed = str(dict(hub.access.runtime_fields()).get("reload_failed", "")).split(",")
    yield "reload_failed", {part: part in failed for part in RELOADED_PARTS}
    if (tls := hub.tls_guard.tls) is not None:
        yield "tls_certificate_expiry_timestamp_seconds", tls.expires_s
        yield "tls_ca_expiry_timestamp_seconds", tls.ca_expires_s
        yield "tls_handshake_failures_total", hub.tls_guard.handshakes_failed
