"""How a process answers INFO, ROLE and CONFIG GET, in every incarnation. INFO is made of sections, each a title and its
fields; those of a node are in status.py."""

from __future__ import annotations

import os
import platform
import resource
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kvnode import __version__
from kvnode.config import KEYS, Config, Member
from kvnode.node.slow_log import ENTRIES_MAX, SLOW_US
from kvnode.reply import Reply

Fields = Iterable[tuple[str, object]]
REDIS_VERSION: Final = "7.0.15"
"""What clients take this server for when they choose features by version."""


def text(sections: Mapping[str, Fields], wanted: set[str]) -> str:
    """As Redis: `# Title`, then `name:value` lines. `wanted`: titles in lower case, or words for several."""
    takes_all, takes_default = wanted & {"all", "everything"}, not wanted or "default" in wanted
    parts = []
    for title, its_fields in sections.items():
        name = title.lower()
        if takes_all or name in wanted or (takes_default and name != "commandstats"):
            lines = "".join(f"{name}:{value}\r\n" for name, value in its_fields)
            parts.append(f"# {title}\r\n{lines}")
    return "\r\n".join(parts)


def server(config: Config, up_ms: float) -> Fields:
    yield "redis_version", REDIS_VERSION
    yield "redis_mode", "standalone"
    yield "kvnode_version", __version__
    yield "python_version", platform.python_version()
    yield "os", f"{platform.system()} {platform.release()} {platform.machine()}"
    yield "process_id", os.getpid()
    yield "tcp_port", config.me.client_port
    yield "peer_port", config.me.peer_port
    yield "uptime_in_seconds", int(up_ms / 1000)
    yield "data_directory", " ".join(str(config.data).splitlines())


def clients(config: Config, connected: int, waiting: int) -> Fields:
    """`waiting`: clients whose next command cannot go on now, for want of a leader or of room."""
    yield "connected_clients", connected
    yield "maxclients", config.clients_max
    yield "waiting_clients", waiting
    yield "blocked_clients", waiting


def memory() -> Fields:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    used = resident_bytes() or usage.ru_maxrss * 1024
    yield "used_memory", used
    yield "used_memory_rss", used
    yield "used_memory_peak", usage.ru_maxrss * 1024
    yield "maxmemory", 0
    yield "maxmemory_policy", "noeviction"


def resident_bytes() -> int:
    """The memory that this process holds; 0 where the system does not tell."""
    try:
        with open("/proc/self/statm", "rb") as statm:  # noqa: PTH123 - a Path would only be longer
            return int(statm.read().split()[1]) * resource.getpagesize()
    except OSError:
        return 0


def cpu() -> Fields:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    yield "used_cpu_sys", round(usage.ru_stime, 6)
    yield "used_cpu_user", round(usage.ru_utime, 6)


def members(config: Config) -> str:
    """As --cluster takes them: who knows one node finds the others."""
    return ",".join(map(str, config.members))


# What it is to Redis clients


@dataclass(frozen=True, slots=True)
class ReplicationInfo:
    """A master or a slave: INFO replication, ROLE and HELLO say the same, and load balancers go by it.

    is_master      it leads, and answers what it is asked
    slaves         of a master: members that it reaches, up to which seq each has the log, for how many ms it was silent
    master         of a slave: the leader, where one is known
    is_linked      of a slave: commands can be passed on to that leader, and both have the same history
    is_syncing     of a slave: it is catching up with the leader, so reads would have to wait
    is_leaving     the process is about to end
    seq            up to which the log is applied here
    """

    is_master: bool = False
    slaves: tuple[tuple[Member, int, float], ...] = ()
    master: Member | None = None
    is_linked: bool = False
    is_syncing: bool = False
    is_leaving: bool = False
    seq: int = 0


def replication(here: ReplicationInfo) -> Fields:
    """`serving`, which Redis does not have: whether a client that is sent here is served, reads and writes alike."""
    if here.is_master:
        yield "role", "master"
    else:
        yield "role", "slave"
        yield "master_host", here.master.host if here.master else ""
        yield "master_port", here.master.client_port if here.master else 0
        yield "master_link_status", "up" if here.is_linked else "down"
        # Who has not heard from its leader for an election timeout has none.
        yield "master_last_io_seconds_ago", 0 if here.is_linked else -1
        yield "master_sync_in_progress", int(here.is_syncing)
        yield "slave_repl_offset", here.seq
        yield "slave_read_only", 0
    yield "connected_slaves", len(here.slaves)
    for number, (slave, seq, silence_ms) in enumerate(here.slaves):
        address = f"ip={slave.host},port={slave.client_port}"
        yield f"slave{number}", f"{address},state=online,offset={seq},lag={int(silence_ms / 1000)}"
    yield "master_repl_offset", here.seq
    yield "serving", int((here.is_master or here.is_linked) and not here.is_syncing and not here.is_leaving)


def role(here: ReplicationInfo) -> Reply:
    """ROLE."""
    if here.is_master:
        return ["master", here.seq, [[slave.host, str(slave.client_port), str(seq)] for slave, seq, _ in here.slaves]]
    host, port = (here.master.host, here.master.client_port) if here.master else ("", 0)
    return ["slave", host, port, "connected" if here.is_linked else "connect", here.seq]


# CONFIG GET


def settings(config: Config) -> dict[bytes, bytes]:
    """What Redis clients and redis-benchmark ask for, and every key of the configuration by its name."""
    known = {
        "save": "",
        "appendonly": "yes",
        "appendfsync": "always",
        "databases": "1",
        "maxmemory": "0",
        "maxmemory-policy": "noeviction",
        "slowlog-log-slower-than": SLOW_US,
        "slowlog-max-len": ENTRIES_MAX,
        "maxclients": config.clients_max,
        "proto-max-bulk-len": config.request_bytes_max,
        "port": config.me.client_port,
        "dir": config.data,
    }
    ours = {name: getattr(config, name) for name in ("id", "data", *KEYS)}
    cluster = {"cluster": members(config)}
    return {name.encode(): _as_given(value) for name, value in (known | ours | cluster).items()}


def _as_given(value: object) -> bytes:
    """A path or a text may hold bytes that are no UTF-8: they go out as they came in."""
    return os.fsencode(value) if isinstance(value, os.PathLike) else str(value).encode("utf-8", "surrogateescape")
