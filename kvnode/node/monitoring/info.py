"""Builds the replies to INFO, ROLE and CONFIG GET, including while no node is running in the process.

INFO consists of sections, each with a title and fields. The sections that need a running node are in status.py.
"""

from __future__ import annotations

import os
import platform
import resource
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from kvnode import portability
from kvnode.config.cache_settings import CACHE_SETTINGS
from kvnode.config.config import SETTINGS, Config, Member
from kvnode.reply import Reply
from kvnode.store.database import DATABASES
from kvnode.versions import RELEASE

Fields = Iterable[tuple[str, object]]
RUN_ID: Final = os.urandom(20).hex()
"""A random name for this process, by which clients notice a restart."""


def text(sections: Mapping[str, Fields], wanted: set[str]) -> str:
    """Format INFO as Redis does: `# Title`, then `name:value` lines.

    `wanted` holds lowercase section titles, or "all", "everything" or "default"."""
    takes_all, takes_default = wanted & {"all", "everything"}, not wanted or "default" in wanted
    parts = []
    for title, its_fields in sections.items():
        name = title.lower()
        if takes_all or name in wanted or (takes_default and name != "commandstats"):
            lines = "".join(f"{name}:{value}\r\n" for name, value in its_fields)
            parts.append(f"# {title}\r\n{lines}")
    return "\r\n".join(parts)


def mode(config: Config) -> str:
    return "cluster" if config.cluster_protocol else "standalone"


def cluster(config: Config) -> Fields:
    """This section is about Redis Cluster's protocol."""
    yield "cluster_enabled", config.cluster_protocol


def server(config: Config, redis_version: str, up_ms: float, wall_ms: float) -> Fields:
    yield "redis_version", redis_version
    yield "redis_mode", mode(config)
    yield "kvnode_version", RELEASE
    yield "python_version", platform.python_version()
    yield "os", f"{platform.system()} {platform.release()} {platform.machine()}"
    yield "arch_bits", sys.maxsize.bit_length() + 1
    yield "process_id", os.getpid()
    yield "run_id", RUN_ID
    yield "tcp_port", config.me.client_port
    yield "peer_port", config.me.peer_port
    yield "server_time_usec", int(wall_ms * 1000)
    yield "uptime_in_seconds", int(up_ms / 1000)
    yield "uptime_in_days", int(up_ms / 86_400_000)
    yield "data_directory", " ".join(str(config.data).splitlines())


def clients(config: Config, connected: int, waiting: int, blocked: int) -> Fields:
    """`waiting` is the number of clients whose next command is blocked, for example because there is no leader."""
    yield "connected_clients", connected
    yield "maxclients", config.clients_max
    yield "waiting_clients", waiting
    yield "blocked_clients", blocked


def memory(config: Config) -> Fields:
    peak = portability.peak_resident_bytes()
    used = resident_bytes() or peak
    peak = max(used, peak)  # The kernel updates its peak lazily.
    yield from size_fields("used_memory", used)
    yield from size_fields("used_memory_rss", used)
    yield from size_fields("used_memory_peak", peak)
    yield "used_memory_peak_perc", f"{used / peak:.2%}"
    yield from size_fields("total_system_memory", os.sysconf("SC_PHYS_PAGES") * resource.getpagesize())
    yield from size_fields("maxmemory", config.maxmemory)
    for name in CACHE_SETTINGS:
        yield name, getattr(config, name)


def size_fields(name: str, size: int) -> Fields:
    yield name, size
    yield f"{name}_human", _human(size)


def _human(size: int) -> str:
    """Format a number of bytes as Redis does."""
    power = min(max(size.bit_length() - 1, 0) // 10, 5)
    return f"{size / 1024**power:.2f}{'BKMGTP'[power]}" if power else f"{size}B"


def resident_bytes() -> int:
    """Return the resident set size of this process, or 0 if it is unavailable."""
    try:
        return portability.memory_bytes()[1]
    except OSError:
        return 0


def cpu() -> Fields:
    """The children are the checkpoint processes that have exited. The main thread is the event loop."""
    own, children = resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)
    parts = {
        "": (own.ru_utime, own.ru_stime),
        "_children": (children.ru_utime, children.ru_stime),
        "_main_thread": portability.thread_cpu_s(),
    }
    for suffix, (user_s, system_s) in parts.items():
        yield f"used_cpu_sys{suffix}", f"{system_s:.6f}"
        yield f"used_cpu_user{suffix}", f"{user_s:.6f}"


def members(config: Config) -> str:
    """Return the members in the format of --cluster, so that a client can discover all nodes from one."""
    return ",".join(map(str, config.members))


# The replication role, in Redis's terms


@dataclass(frozen=True, slots=True)
class ReplicationInfo:
    """The node's role as Redis clients and load balancers see it. INFO replication, ROLE and HELLO all report this.

    is_master      the node is the leader and is ready to serve requests
    is_elected     the node is the leader, even if it is not ready yet or is transferring leadership
    slaves         on a master: (member, match seq, ms since its last message) for each available follower
    master         on a slave: the leader, if known
    is_linked      on a slave: commands can be forwarded to the leader, and the logs have not diverged
    is_syncing     on a slave: it is catching up with the leader, so reads would have to wait
    is_shutting_down     the process is shutting down
    is_joining     its log does not list it as a voter yet
    seq            the applied seq
    poses_as_master      the node reports itself as master even without `is_master` (see `Host.reported_role`)
    """

    is_master: bool = False
    is_elected: bool = False
    slaves: tuple[tuple[Member, int, float], ...] = ()
    master: Member | None = None
    is_linked: bool = False
    is_syncing: bool = False
    is_shutting_down: bool = False
    is_joining: bool = False
    seq: int = 0
    poses_as_master: bool = False

    @property
    def says_master(self) -> bool:
        return self.is_master or self.poses_as_master

    @property
    def is_serving(self) -> bool:
        """Whether clients should be sent to this node."""
        return (self.is_master or self.is_linked) and not (self.is_syncing or self.is_shutting_down or self.is_joining)


def replication(here: ReplicationInfo) -> Fields:
    """Yield the Replication section. `is_leader` and `serving` are kvnode's additions for load balancers."""
    if here.says_master:
        yield "role", "master"
    else:
        yield "role", "slave"
        yield "master_host", here.master.host if here.master else ""
        yield "master_port", here.master.client_port if here.master else 0
        yield "master_link_status", "up" if here.is_linked else "down"
        # A follower forgets its leader after an election timeout of silence, so a linked one has had recent contact.
        yield "master_last_io_seconds_ago", 0 if here.is_linked else -1
        yield "master_sync_in_progress", int(here.is_syncing)
        yield "slave_repl_offset", here.seq
        yield "slave_read_only", 0
    yield "connected_slaves", len(here.slaves)
    for number, (slave, seq, silence_ms) in enumerate(here.slaves):
        address = f"ip={slave.host},port={slave.client_port}"
        yield f"slave{number}", f"{address},state=online,offset={seq},lag={int(silence_ms / 1000)}"
    yield "master_repl_offset", here.seq
    yield "is_leader", int(here.is_master)
    yield "serving", int(here.is_serving)


def role(here: ReplicationInfo) -> Reply:
    """Return the reply to ROLE."""
    if here.says_master:
        return ["master", here.seq, [[slave.host, str(slave.client_port), str(seq)] for slave, seq, _ in here.slaves]]
    host, port = (here.master.host, here.master.client_port) if here.master else ("", 0)
    return ["slave", host, port, "connected" if here.is_linked else "connect", here.seq]


@dataclass(frozen=True, slots=True)
class Topology:
    """The cluster as one node sees it, for SENTINEL and CLUSTER. The defaults describe one that is not running.

    master      the leader, unless this node cannot reach it or a quorum, or the leader is this node and not ready
    reachable   the ids of the voters that this node can reach, which may include its own
    serving     those of them that clients should be sent to; empty without a quorum
    seqs        the replication position of each member for which this node knows it
    voters      the members that clients are told about; a learner is not among them
    """

    master: Member | None = None
    reachable: frozenset[str] = frozenset()
    serving: frozenset[str] = frozenset()
    seqs: Mapping[str, int] = field(default_factory=dict)
    term: int = 0
    voters: tuple[Member, ...] = ()
    quorum: int = 1


# CONFIG GET


def settings(config: Config) -> dict[bytes, bytes]:
    """Return all kvnode settings, plus the Redis settings that clients and redis-benchmark ask for."""
    known = {
        "save": "",
        "appendonly": "yes",
        "appendfsync": "always",
        "databases": str(DATABASES),
        "maxmemory-policy": config.maxmemory_policy,
        "maxclients": config.clients_max,
        "proto-max-bulk-len": config.request_bytes_max,
        "tcp-keepalive": config.tcp_keepalive,
        "tracking-table-max-keys": config.tracking_table_max_keys,
        "port": config.me.client_port,
        "dir": config.data,
    }
    ours = {name: getattr(config, name) for name in ("id", "data", *SETTINGS)}
    cluster = {"cluster": members(config)}
    return {name.encode(): _as_given(value) for name, value in (known | ours | cluster).items()}


def _as_given(value: object) -> bytes:
    """Encode a value. Paths and strings that are not valid UTF-8 keep their original bytes."""
    return os.fsencode(value) if isinstance(value, os.PathLike) else str(value).encode("utf-8", "surrogateescape")
