"""--check: reads a source, writes nothing, and finds what would keep its application from moving to kvnode."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

from kvclient.migration.check import rehearsal
from kvclient.migration.check.cache_advice import CacheAdvice
from kvclient.migration.check.capabilities import (
    ALL_LIBRARIES_BYTES_MAX,
    DATABASES,
    FIELD_EXPIRY_MS_MAX,
    FUNCTIONS_MAX,
    LIBRARIES_MAX,
    LIBRARY_BYTES_MAX,
    LIBRARY_NAME_BYTES_MAX,
    STREAM_FIELDS_MAX,
    STREAM_NAME_BYTES_MAX,
    of_cluster,
    of_this_release,
)
from kvclient.migration.check.footprint import Footprint
from kvclient.migration.check.queues import QueueFinder
from kvclient.migration.pieces import (
    NO_EXPIRY,
    STEP_SUFFIX,
    STREAM,
    Batch,
    Entries,
    Group,
    Large,
    Libraries,
    MigrationError,
    Outcome,
    Problem,
    Report,
    Uncopyable,
    field_expiry,
    temporary_name,
)
from kvclient.migration.reading.changes import is_race
from kvclient.migration.reading.field_expiry import COMMANDS as FIELD_EXPIRY_READS
from kvclient.migration.reading.field_expiry import EXPIRES
from kvclient.migration.reading.paging import Vanished
from kvclient.migration.reading.server_source import AN_ARRAY, OF_A_MODULE, USES_IDMP
from kvclient.migration.servers.activity import command_calls
from kvclient.migration.servers.cache import DeclaredCache
from kvclient.migration.servers.checks import check_notifications, event_classes
from kvclient.migration.servers.libraries import list_functions
from kvclient.migration.servers.server import Server

EXAMPLES = 5
MIB, GIB = 2**20, 2**30
_ADMINISTRATION = re.compile(
    r"(ACL|BGREWRITEAOF|CLUSTER|COMMANDLOG|CONFIG|LATENCY|LOLWUT|MEMORY|MIGRATE|MODULE|PFDEBUG|PFSELFTEST|PSYNC"
    r"|REPLCONF|REPLICAOF|RESTORE-ASKING|SHUTDOWN|SLAVEOF|SYNC|TRIMSLOTS)( .*)?"
    r"|(SCRIPT|FUNCTION) (DEBUG|DUMP|KILL|RESTORE)|CLIENT CAPA|.* HELP"
)
"""Replicas, monitoring and operators send these, so an application can usually move without them."""
_OWN_COMMANDS = (*FIELD_EXPIRY_READS, b"FUNCTION LIST")
"""An earlier check has sent these. An application that needs them also uses related commands."""


@dataclass(slots=True)
class Obstacle:
    """All problems of one kind. Only the first few that name a key are kept."""

    count: int = 0
    examples: list[Problem] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Plan:
    """The options of the import that is checked."""

    databases: Collection[int] | None = None
    follow: bool = False
    verify: bool = False
    replace: bool = False


def size_text(size: int) -> str:
    return f"{size / GIB:,.1f} GiB" if size >= GIB else f"{size / MIB:,.1f} MiB"


class Readiness:
    """Examines a source for --check, and holds the findings.

    Pass `report` to the source. Without a cluster, this release's defaults apply."""

    def __init__(self, cluster: Server | None, plan: Plan | None = None) -> None:
        self._cluster, self._plan = cluster, plan or Plan()
        self.has_cluster = cluster is not None
        self.uptime_s: int | None = None
        self.obstacles: dict[str, Obstacle] = {}
        self.warnings: list[str] = []
        self.missing_commands: dict[str, int] = {}
        self.keys: Counter[int] = Counter()
        self.libraries = self.dataset_bytes = 0
        self.report = Report(self._note)
        self.queues = QueueFinder({} if cluster is None else cluster.info)
        self._cache = DeclaredCache({} if cluster is None else cluster.info)
        self._cache_advice: CacheAdvice | None = None  # if the source may evict keys
        self._cache_bytes = 0  # the part of `dataset_bytes` that the cluster may evict
        self._evicted = self._newly_evictable = 0  # keys that the source has evicted, and that only the cluster may
        self._lock = Lock()  # The source is read in another thread.
        self._target = of_this_release() if cluster is None else of_cluster(cluster, self.report)

    @property
    def node_bytes(self) -> int:
        """The memory to give each node, by the rule in docs/guide/THREE_MACHINES.md."""
        return 2 * self.dataset_bytes + GIB

    def _note(self, message: Problem | str) -> None:
        if message == USES_IDMP:
            self._add("commands", USES_IDMP)
        elif isinstance(message, str):
            self.warnings.append(message)
        elif not is_race(reason := message.reason):
            self._add(_obstacle_kind(reason), reason, message.db, message.key)

    def _add(self, kind: str, reason: str, db: int | None = None, key: bytes | None = None) -> None:
        with self._lock:
            obstacle = self.obstacles.setdefault(kind, Obstacle())
            obstacle.count += 1
            if key is None or len(obstacle.examples) < EXAMPLES:
                obstacle.examples.append(Problem(Outcome.FAILED, reason, db, key))

    @contextmanager
    def _trying(self, kind: str) -> Iterator[None]:
        try:
            yield
        except (MigrationError, Uncopyable) as error:
            self._add(kind, str(error))

    # --- the target ---

    def examine_target(self, cluster: Server) -> None:
        plan = self._plan
        with self._trying("target"):
            has_field_ttls = "HPEXPIREAT" in self._target.commands
            rehearsal.try_target(cluster, plan.databases, self.report, has_field_ttls=has_field_ttls)
        if plan.follow and "target" not in self.obstacles:
            with self._trying("follow"):
                rehearsal.try_mirroring(cluster, plan.databases, self.report)

    def note_difference(self, message: Problem | str) -> None:
        """Take a result of comparing the source with what the target already has."""
        if isinstance(message, str):
            return
        if message.outcome is Outcome.DIFFERENT and not self._plan.replace:
            self._add("conflicts", f"{message.reason} in the target; see --replace", message.db, message.key)
        elif message.outcome is Outcome.EXTRA and self._plan.verify:
            self._add("verify", message.reason, message.db, message.key)

    # --- how the source is used ---

    def examine_servers(self, servers: list[Server]) -> None:
        """Examine a server, or the primaries of a Redis Cluster."""
        first, warn = servers[0], self.report.warn
        uptimes = [server.info["uptime_in_seconds"] for server in servers if "uptime_in_seconds" in server.info]
        self.uptime_s = min(uptimes, default=None)
        check_notifications(first, self._cluster, self.report)
        self._examine_commands(servers)
        for server in servers:
            self._examine_server(server)
        if first.mode == "cluster" and (self._cluster is None or self._cluster.mode != "cluster"):
            warn(
                "the source is in cluster mode. To keep the application's Redis Cluster client, run "
                "`kvnode config set cluster_protocol yes`"
            )
        if event_classes(first) is None:
            warn("the source denies CONFIG GET. If it has notify-keyspace-events set, set that in the cluster too")
        if self._plan.follow:
            with self._trying("follow"):
                rehearsal.try_tracking(servers)

    def _examine_server(self, server: Server) -> None:
        info, warn = server.info, self.report.warn
        with self._trying("unreadable"):
            rehearsal.try_source(server)
        self.queues.watch(server)
        if info.get("role") == "slave":
            self.report.cannot_check("commands", "which commands the application sends to the primary; name that")
        if "maxmemory_policy" not in info:
            self.report.cannot_check("eviction", f"whether {server.name} evicts keys; allow INFO, or see its metrics")
        elif info.get("maxmemory") and (policy := info["maxmemory_policy"]) != "noeviction":
            self._cache_advice, self._evicted = CacheAdvice(policy), self._evicted + info.get("evicted_keys", 0)
        text = server.ask(0, b"INFO", b"modules")
        modules = re.findall(rb"^module:name=([^,]+)", text, re.MULTILINE) if isinstance(text, bytes) else []
        if names := b", ".join(name for name in modules if name != b"lua").decode(errors="replace"):
            warn(f"kvnode lacks the source's modules ({names}); their commands and keys are obstacles if they are used")
        if (clients := info.get("connected_clients", 0)) > (limit := self._target.settings["clients_max"]):
            warn(f"the source has {clients:,} clients, but a node accepts {limit:,}; raise clients_max")

    def _examine_commands(self, servers: list[Server]) -> None:
        calls: Counter[str] = Counter()
        for server in servers:
            calls.update(own := command_calls(server, with_failed=False))
            if not own:
                advice = "allow INFO, or run the application's tests against kvnode"
                self.report.cannot_check("commands", f"which commands the application uses; {advice}")
        tools = []
        for name, count in sorted(calls.items()):
            if count <= 0 or name in self._target.commands or name.encode() in _OWN_COMMANDS:
                continue
            if _ADMINISTRATION.fullmatch(name):
                tools.append(name)
            else:
                self.missing_commands[name] = count
                self._add("commands", f"kvnode lacks {name} ({count:,} call{'' if count == 1 else 's'})")
        if tools:
            self.report.warn(f"kvnode lacks {', '.join(tools)}, which usually only replicas and operators' tools send")
        if calls.get("RESTORE") and not servers[0].is_kvnode:
            self.report.warn("the source has run RESTORE, and kvnode cannot restore a value that Redis has dumped")

    # --- the data ---

    def examine_keys(self, items: Iterable[Batch | Large]) -> None:
        for item in items:
            if isinstance(item, Large):
                self._examine_key(*item)
                if (
                    len(item.key)
                    <= self._target.settings["key_bytes_max"]
                    < len(temporary_name(item.key) + STEP_SUFFIX)
                ):
                    self._add("limits", "its temporary name exceeds key_bytes_max", item.db, item.key)
                continue
            for key, type, expires_ms, value in item.keys:
                self._examine_key(item.db, key, type, expires_ms, value if type == STREAM else (value,), None)
        self.queues.finish()
        self.warnings += self.queues.warnings()
        self._examine_eviction()
        for db in sorted(db for db in self.keys if db >= DATABASES):
            self._add("limits", f"it has keys, but kvnode has only the databases 0 to {DATABASES - 1}", db)
        if 0 < (limit := self._target.settings["maxmemory"]) < self.dataset_bytes + self._target.used_bytes:
            sizes = map(size_text, (self.dataset_bytes, limit, self._target.used_bytes))
            text = "the data needs {}, but maxmemory is {}, of which {} are in use".format(*sizes)
            if self.dataset_bytes - self._cache_bytes + self._target.used_bytes > limit:
                self._add("memory", text)
            elif self._plan.verify:
                self._add("verify", f"{text}, so --verify would miss evicted keys; omit it, or raise the limit")
            else:
                self.report.warn(f"{text}, so the cluster will evict some of the cache keys")
        if self._cluster is not None:
            self._cluster.refresh_info()  # The first INFO may only start the measurement.
            if 0 < (free := self._cluster.info.get("disk_free_bytes", 0)) < self.dataset_bytes:
                self._add("target", f"a node has only {size_text(free)} of free disk space")

    def _examine_eviction(self) -> None:
        """The keys must have been read, because they show what the cache is."""
        if self._cache_advice is None:
            return
        policy = self._cache_advice.policy
        if self._newly_evictable:
            self.report.warn(
                f"the cluster's cache covers {self._newly_evictable:,} keys without a TTL, which the source keeps "
                f"({policy}). To keep them, run `kvnode config set cache_policy {policy}`, and use no allkeys-* policy"
            )
        if self._cache_bytes or (self._cache.is_declared and not self.keys):
            return
        advice = (
            "kvnode evicts only keys that are declared as cache, and otherwise refuses writes when it is full. "
            + self._cache_advice.text()
        )
        if self._evicted:
            self._add("eviction", f"the source has evicted {self._evicted:,} keys ({policy}); {advice}")
        else:
            self.report.warn(f"the source may evict keys ({policy}), but has not done so; {advice}")

    def _examine_key(
        self, db: int, key: bytes, type: bytes, expires_ms: int, pieces: Iterable[Any], length: int | None
    ) -> None:
        footprint, excess, latest_ms = Footprint(type), "", 0
        try:
            for piece in pieces:
                footprint.add(piece)
                if type == STREAM:
                    excess = excess or _stream_excess(piece)
                elif times := field_expiry(piece):
                    latest_ms = max(latest_ms, *times.values())
        except Vanished:
            return
        except Uncopyable as error:
            self.report.problem(str(error), db, key)
        self.keys[db] += 1
        self.queues.examine_key(db, key, type)
        size = footprint.total(key, expires_ms, length)
        self.dataset_bytes += size
        if is_cache := self._cache.covers(db, key, has_ttl=expires_ms != NO_EXPIRY):
            self._cache_bytes += size
        if self._cache_advice is not None:
            self._newly_evictable += is_cache and not self._cache_advice.may_evict(expires_ms)
            self._cache_advice.examine_key(db, key, type, expires_ms)
        if len(key) > (limit := self._target.settings["key_bytes_max"]):
            excess = f"its name has {len(key):,} bytes, but key_bytes_max is {limit:,}"
        elif footprint.largest > (limit := self._target.settings["value_bytes_max"]):
            excess = f"it holds a value of {footprint.largest:,} bytes, but value_bytes_max is {limit:,}"
        elif latest_ms > FIELD_EXPIRY_MS_MAX:
            excess = f"a field expires at {latest_ms} ms, but the limit is {FIELD_EXPIRY_MS_MAX}; use HPERSIST"
        if latest_ms and "HPEXPIREAT" not in self._target.commands:
            self._add("field_expiry", "some of its fields have a TTL, which needs cluster version 4", db, key)
        if excess:
            self._add("limits", excess, db, key)

    def examine_libraries(self, libraries: Libraries | None) -> None:
        self.libraries = len(libraries or ())
        if libraries and "FUNCTION LOAD" not in self._target.commands:
            self._add("commands", "the source has function libraries, but the cluster cannot load them")
        elif libraries and self._cluster is not None and "target" not in self.obstacles:
            self._try_libraries(self._cluster, libraries)
        sizes = {name: len(code) for name, code in (libraries or {}).items()}
        for name, size in sizes.items():
            self._limit(f"library {name}: its code has", size, "bytes", LIBRARY_BYTES_MAX)
            self._limit(f"library {name}: its name has", len(name), "bytes", LIBRARY_NAME_BYTES_MAX)
        self._limit("the source has", len(sizes), "function libraries", LIBRARIES_MAX)
        self._limit("the function libraries have", sum(sizes.values()), "bytes", ALL_LIBRARIES_BYTES_MAX)

    def examine_functions(self, servers: list[Server]) -> None:
        """The libraries of the target and of all primaries will share one set of function names."""
        merged: dict[bytes, list[bytes]] = {}
        for server in filter(None, [self._cluster, *servers]):
            merged |= list_functions(server)
        counts = Counter(name.lower() for names in merged.values() for name in names)
        self._limit("the libraries have", counts.total(), "functions", FUNCTIONS_MAX)
        for name in [name for name, count in counts.items() if count > 1]:
            self._add("libraries", f"several libraries have a function named {name.decode(errors='replace')}")

    def _try_libraries(self, cluster: Server, libraries: Libraries) -> None:
        with self._trying("target"):
            rehearsal.try_queueing(cluster, "FUNCTION LOAD code, FUNCTION LIST, FUNCTION DELETE key")
            for name, code in libraries.items():
                if len(code) + rehearsal.TRIAL_BYTES <= LIBRARY_BYTES_MAX:
                    with self._trying("libraries"):
                        rehearsal.try_library(cluster, name, code)

    def _limit(self, subject: str, amount: int, unit: str, limit: int) -> None:
        if amount > limit:
            self._add("limits", f"{subject} {amount:,} {unit}, but the limit is {limit:,}")


def _obstacle_kind(reason: str) -> str:
    if reason == EXPIRES:
        return "field_expiry"
    return "modules" if reason.endswith((OF_A_MODULE, AN_ARRAY)) else "unreadable"


def _stream_excess(piece: object) -> str:
    if isinstance(piece, Group) and max(map(len, [piece.name, *piece.consumers])) > STREAM_NAME_BYTES_MAX:
        return f"the name of a group or consumer has more than {STREAM_NAME_BYTES_MAX:,} bytes"
    if isinstance(piece, Entries) and any(len(flat) > 2 * STREAM_FIELDS_MAX for _, flat in piece.entries):
        return f"an entry has more than {STREAM_FIELDS_MAX:,} fields"
    return ""
