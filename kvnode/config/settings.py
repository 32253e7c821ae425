"""The settings of a node, with their defaults and bounds. config.py loads and validates them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import Field, dataclass, field, fields
from pathlib import Path
from typing import Any

from kvclient.job_libraries import PROTECTED_KEYS
from kvnode import versions
from kvnode.config.members import Member
from kvnode.config.parsing import KIB, MIB

LOG_FORMATS = ("auto", "text", "logfmt")
LOG_LEVELS = ("debug", "info", "warning", "error")
TLS_CLIENT_MODES = ("optional", "required")
TLS_PEER_MODES = ("accept", "dial", "required")

# This limit is part of the log format, not a setting: lowering it would make existing records look corrupt, and members
# with different limits could not replicate. A record can hold the largest request (64 MiB, up to 7/6 of that as
# effects) together with the largest batch (16 MiB).
RECORD_BYTES_MAX = 128 * MIB

TRANSACTION_BYTES_MAX = RECORD_BYTES_MAX - 24 * MIB
"""The rest of a record is for the replies that it logs, which can take a little more than the largest batch."""

SLOW_US = 10_000
"""The default threshold for a SLOWLOG entry, which is the same as Redis's."""

WITHOUT_EFFECT = "ignored; accepted for compatibility with earlier versions"


def _setting(default: Any, summary: str, minimum: int | None = None, maximum: int | None = None) -> Any:
    """Declare a setting as a dataclass field with a description and inclusive bounds."""
    return field(default=default, metadata={"summary": summary, "minimum": minimum, "maximum": maximum})


@dataclass(frozen=True, slots=True)
class Layers:
    """What has changed a running node's settings (layers.py). Each mapping is keyed by the setting's name."""

    own: Mapping[str, Any] = field(default_factory=dict)  # the node's own values that others have replaced
    cluster: Mapping[str, str] = field(default_factory=dict)  # the committed values in the log
    overrides: Mapping[str, Any] = field(default_factory=dict)  # from CONFIG SET
    ignored: Mapping[str, str] = field(default_factory=dict)  # why the cluster's value or override is not in effect
    given: frozenset[str] = frozenset()  # the names that a flag, a variable or the node's file sets
    has_read_log: bool = False


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of one node. `load` validates them; the constructor does not.

    `members` is sorted by id. Sizes are in bytes, and times in milliseconds, except for those with Redis's names.
    """

    id: str
    data: Path
    members: tuple[Member, ...]
    layers: Layers = field(default_factory=Layers, compare=False, kw_only=True)
    is_single: bool = field(default=False, compare=False, kw_only=True)  # started with --port
    client_hosts: tuple[str, ...] = field(default=(), compare=False, kw_only=True)  # Redis's `bind`; replaces `listen`
    is_protected_mode: bool = field(default=False, compare=False, kw_only=True)  # Redis's `protected-mode`
    client_files_max: int = field(default=2**31, compare=False, kw_only=True)  # what the open file limit leaves
    encoding_thresholds: dict[str, int] = field(default_factory=dict, compare=False, kw_only=True)  # from CONFIG SET
    slowlog_threshold_us: int = field(default=SLOW_US, compare=False, kw_only=True)  # from CONFIG SET
    slowlog_len_max: int = field(default=128, compare=False, kw_only=True)  # from CONFIG SET
    redis_log_level: str = field(default="", compare=False, kw_only=True)  # the name given to CONFIG SET loglevel

    cluster_name: str = _setting(
        "", "name that distinguishes clusters with the same member ids; part of the cluster id"
    )
    join: str = _setting("", "id of the existing cluster that this node belongs to; it then never founds a new one")
    gone_members: str = _setting("", "ids of members that are gone for good, for which a restored member does not wait")
    cluster_version_max: int = _setting(
        versions.SUPPORTED,
        "hold the cluster version at this number to allow a rollback, as `kvnode upgrade` does",
        0,
        versions.SUPPORTED,
    )
    listen: str = _setting(
        "", "host to bind all ports but HTTP to, such as 0.0.0.0 or ::; if empty, this member's own hosts"
    )
    http: str = _setting("", "address for metrics, probes and the live page: HOST:PORT, :PORT for loopback, or off")
    http_key_names: int = _setting(0, "show the names of keys and queues on the HTTP port even without a login", 0, 1)
    protected: int = _setting(0, "refuse to run with an unprotected port that is not on loopback", 0, 1)
    password_file: str = _setting("", "file with the password of the default user; or set KVNODE_PASSWORD")
    acl_file: str = _setting("", "file with users and their permissions, in Redis's ACL syntax")
    tls_cert_file: str = _setting(
        "", "this node's certificate (PEM), which turns on TLS for all ports; turning TLS off needs a restart"
    )
    tls_key_file: str = _setting("", "private key (PEM) of tls_cert_file")
    tls_ca_file: str = _setting("", "certificates (PEM) of the CAs that are trusted to identify members and clients")
    tls_clients: str = _setting("required", "TLS for clients, if there is a certificate: optional or required")
    tls_client_certificates: str = _setting("optional", "certificates of TLS clients: optional or required")
    tls_peers: str = _setting(
        "required", "mutual TLS between members, if there is a certificate: accept, dial or required"
    )
    sentinel_service_name: str = _setting("mymaster", "name under which Sentinel clients look up the leader")
    sentinel_port_offset: int = _setting(
        0, "open a Sentinel port at the client port plus this number; 0 disables it", 0, 65_534
    )
    report_as_master: int = _setting(
        0, "report every serving node as master, for clients with one address or behind a load balancer", 0, 1
    )
    cluster_protocol: int = _setting(0, "appear as a Redis Cluster with one shard, and ignore READONLY", 0, 1)
    log_level: str = _setting("info", "server log level: " + ", ".join(LOG_LEVELS))
    log_format: str = _setting(
        "auto", "server log format: text, logfmt, or auto (text on a terminal, otherwise logfmt)"
    )
    heartbeat_ms: int = _setting(100, "interval between the leader's heartbeats", 5, 60_000)
    election_timeout_ms: int = _setting(500, "minimum time without a leader before an election starts", 10, 600_000)
    election_timeout_max_ms: int = _setting(1_000, "upper bound of the randomized election timeout", 11, 600_000)
    lease_reads: int = _setting(
        0,
        "answer reads without a round of heartbeats; they can be stale if the members' clock rates differ by over 20%, "
        "or if the leader's clock stops while its machine is frozen",
        0,
        1,
    )
    trail_ms: int = _setting(20, WITHOUT_EFFECT, 0, 1_000)
    request_timeout_ms: int = _setting(4_000, "time after which a pending command gets an error reply", 50, 600_000)
    close_when_unavailable: int = _setting(
        0, "close a client's connection instead of answering -CLUSTERDOWN or -UNKNOWN", 0, 1
    )
    redeliver_keys: str = _setting(
        PROTECTED_KEYS, "patterns of the keys whose blocking pops are delivered again if they may have been lost"
    )
    redeliver_extra_keys: str = _setting("", "patterns to add to redeliver_keys")
    redeliver_exempt_keys: str = _setting("", "patterns of the keys whose pops are never delivered again")
    drain_when_full: int = _setting(
        0, "hand out jobs even while a full disk or maxmemory refuses their writes, which can lose them", 0, 1
    )
    worker_user: str = _setting(
        "", "user of the job workers, and of no producer; when space runs out, they wait instead of losing jobs"
    )
    cpu_stay_ms: int = _setting(50, WITHOUT_EFFECT, 0, 1_000)
    huge_pages: int = _setting(1, "use transparent huge pages if the kernel allows it; 0 disables them", 0, 1)
    fsync_warn_ms: int = _setting(1_000, "log a warning if an fsync takes longer than this", 1, 600_000)
    maxmemory: int = _setting(
        0,
        "data size above which the leader refuses to add data; 0 disables it, and a node's own can be auto",
        0,
        2**30 * MIB,
    )
    maxmemory_policy: str = _setting(
        "noeviction", "declare all keys (allkeys-*) or those with a TTL (volatile-*) as cache"
    )
    cache_databases: str = _setting("", "numbers of the databases whose keys may be evicted at maxmemory")
    cache_keys: str = _setting("", "patterns of the keys that may be evicted at maxmemory")
    cache_policy: str = _setting(
        "allkeys-lru", "policy within cache_databases and cache_keys; volatile-* keeps the keys without a TTL"
    )
    cache_exempt_keys: str = _setting("", "patterns of the keys that are never evicted")
    key_bytes_max: int = _setting(64 * KIB, "maximum size of a key", 1, 16 * MIB)
    value_bytes_max: int = _setting(60 * MIB, "maximum size of a value", 1, 64 * MIB)
    request_bytes_max: int = _setting(64 * MIB, "maximum size of a request", KIB, 64 * MIB)
    batch_bytes_max: int = _setting(1 * MIB, "size up to which writes are batched into one WAL record", KIB, 16 * MIB)
    segment_bytes: int = _setting(64 * MIB, "size at which a new WAL segment file is started", 4 * KIB, 4096 * MIB)
    checkpoint_min_bytes: int = _setting(
        64 * MIB, "minimum WAL growth between automatic checkpoints", 4 * KIB, 4096 * MIB
    )
    retain_bytes: int = _setting(
        256 * MIB, "minimum restorable WAL kept before the newest checkpoint", 0, 1024 * 1024 * MIB
    )
    archive_lag_warn_ms: int = _setting(
        0, "lag of the archive above which status and the alert warn; 0 disables the warning", 0, 365 * 86_400_000
    )
    scrub_bytes_per_second: int = _setting(
        4 * MIB, "read rate of the background check for corruption (scrub); 0 disables it", 0, 4096 * MIB
    )
    scrub_pause_ms: int = _setting(3_600_000, "pause between two scrub passes", 0, 30 * 86_400_000)
    uncommitted_bytes_max: int = _setting(
        64 * MIB, "limit on uncommitted WAL data; further writes wait", KIB, 4096 * MIB
    )
    catch_up_window_bytes: int = _setting(
        4 * MIB, "maximum unacknowledged data in flight to a follower", KIB, 1024 * MIB
    )
    script_time_max_ms: int = _setting(
        20_000, "CPU time after which a Lua script is aborted and rolled back", 1, 600_000
    )
    script_memory_bytes_max: int = _setting(
        256 * MIB, "memory use at which a Lua script is aborted", 4 * MIB, 16 * 1024 * MIB
    )
    transaction_time_max_ms: int = _setting(
        20_000, "time after which a transaction or a write of many elements is rolled back", 10, 600_000
    )
    transaction_bytes_max: int = _setting(
        64 * MIB, "maximum size of the changes of a transaction, script or write", 2 * KIB, TRANSACTION_BYTES_MAX
    )
    subscription_bytes_max: int = _setting(
        64 * MIB, "total size of a node's distinct channels and patterns", KIB, 16 * 1024 * MIB
    )
    tracking_table_max_keys: int = _setting(
        1_000_000, "keys that a node tracks for client-side caching; 0 leaves only the limit in bytes", 0, 1_000_000_000
    )
    clients_max: int = _setting(10_000, "maximum number of client connections", 1, 1_000_000)
    timeout: int = _setting(
        0,
        "seconds after which an idle client is disconnected, unless it subscribes or waits; 0 disables it",
        0,
        2**31 - 1,
    )
    tcp_keepalive: int = _setting(
        300, "seconds of silence after which a new connection gets TCP keepalive probes; 0 disables them", 0, 32_767
    )
    output_bytes_max: int = _setting(
        64 * MIB, "maximum size of a reply, and of a client's unread replies", KIB, 4096 * MIB
    )
    client_memory_bytes_max: int = _setting(
        0,
        "memory that all clients together can make a node hold; 0 means 512 MiB, or more if other limits need it",
        0,
        1024 * 1024 * MIB,
    )
    unread_replies_bytes_max: int = _setting(512 * MIB, WITHOUT_EFFECT, MIB, 1024 * 1024 * MIB)
    arguments_max: int = _setting(256 * 1024, "maximum number of arguments in a request", 16, 1024 * 1024)
    pattern_bytes_max: int = _setting(KIB, "maximum size of a pattern or channel name", 1, 4 * KIB)
    partial_requests_bytes_max: int = _setting(256 * MIB, WITHOUT_EFFECT, MIB, 1024 * 1024 * MIB)
    partial_request_ms: int = _setting(
        300_000, "time a client has to finish sending a request before it is disconnected", 100, 86_400_000
    )
    handshakes_max: int = _setting(64, "maximum number of peer connections with an unfinished handshake", 8, 10_000)

    cluster_name_as_given: str | None = field(default=None, compare=False)
    """The name with its surrounding quotes and whitespace, which earlier versions treated as part of it."""

    @property
    def me(self) -> Member:
        """This node's entry in `members`."""
        return next(member for member in self.members if member.id == self.id)

    @property
    def peers(self) -> tuple[Member, ...]:
        """The other members, sorted by id."""
        return tuple(member for member in self.members if member.id != self.id)

    @property
    def gone_ids(self) -> set[str]:
        return set(self.gone_members.replace(",", " ").split())

    @property
    def member_ids(self) -> tuple[str, ...]:
        """The ids of all members, sorted."""
        return tuple(member.id for member in self.members)

    @property
    def client_memory_limit(self) -> int:
        """Safety: The largest reply fits, so that no client is disconnected for the reply to its one applied write."""
        return self.client_memory_bytes_max or max(512 * MIB, 2 * self.output_bytes_max, self.script_memory_bytes_max)

    @property
    def record_bytes_max(self) -> int:
        """The maximum size of a log record, and therefore of a peer frame without its envelope."""
        return RECORD_BYTES_MAX

    def update(self, **values: object) -> None:
        """Change fields in place, because the whole process shares one Config. The caller validates the values."""
        for name, value in values.items():
            object.__setattr__(self, name, value)


SETTINGS: dict[str, Field[Any]] = {item.name: item for item in fields(Config) if item.metadata}
"""The settings that have a default, in the order of the manual. `metadata` holds summary, minimum and maximum."""

FALLBACKS = {"request_bytes_max": 32 * MIB, "value_bytes_max": 16 * MIB}
"""These replace defaults that conflict with other settings. They are the defaults of 0.4.0, whose configs must load."""

WORK_LIMITS = (
    "arguments_max",
    "output_bytes_max",
    "request_bytes_max",
    "request_timeout_ms",
    "script_memory_bytes_max",
    "script_time_max_ms",
    "subscription_bytes_max",
    "transaction_bytes_max",
    "transaction_time_max_ms",
)
"""The limits that a retry would meet again. They can be raised live, and their errors use `reply.over_limit`."""

ACCESS_FILES = ("password_file", "acl_file", "tls_cert_file", "tls_key_file", "tls_ca_file")
"""The settings that name a file. A relative path in the config file is relative to that file's directory."""
ACCESS_SETTINGS = (*ACCESS_FILES, "tls_clients", "tls_client_certificates", "tls_peers", "protected")
"""The settings that a running node takes over when its config file changes."""
