"""What a copy checks about its servers, apart from their keys.

Safety: a check that cannot run is reported as its failure would be, as an error or as a warning. It never passes.
"""

from __future__ import annotations

from kvclient.migration.pieces import STANDBY_MARKER, MigrationError, Outcome, Report
from kvclient.migration.servers.cache import DeclaredCache
from kvclient.migration.servers.server import PATIENCE, Server

SKEW_MS_MAX = 5000
KVNODE_EVENT_CLASSES = "AKEg$lshzxetdn"


def check_pair(cluster: Server, remote: Server, report: Report) -> None:
    """Raises MigrationError."""
    if is_same := cluster.is_same_as(remote):
        raise MigrationError(f"{remote.name} is the cluster itself; name the cluster with --node")
    if is_same is None:
        report.cannot_check("identity", f"whether {remote.name} is the cluster itself; allow INFO on both sides")
    if not (remote.has_clock and cluster.has_clock):
        silent = cluster if remote.has_clock else remote
        report.warn(f"cannot check whether the clocks of both sides agree; allow TIME in {silent.name}")
    elif abs(skew_ms := remote.now_ms() - cluster.now_ms()) > SKEW_MS_MAX:
        report.warn(
            f"the clock of {remote.name} is {abs(skew_ms) // 1000} s {'ahead of' if skew_ms > 0 else 'behind'} the "
            "cluster's; expiry times are absolute, so keys will expire that much earlier or later"
        )


def check_notifications(source: Server, target: Server | None, report: Report) -> None:
    """The setting is not copied, and without it the target's subscribers would wait in silence.

    This is only advice. A copy needs no permission for CONFIG GET, so a denial is not reported."""
    classes = event_classes(source) or ""
    if {"K", "E"} & set(classes) and not set(classes) <= set((target and event_classes(target)) or ""):
        more = ", or set that parameter in a managed service's console"
        if target is None or target.is_kvnode:
            lacking = ", ".join(each for each in classes if each not in KVNODE_EVENT_CLASSES)
            more = f"; kvnode lacks the class {lacking.replace('m', 'm (key misses)')}" if lacking else ""
            classes = "".join(each for each in classes if each in KVNODE_EVENT_CLASSES)
        report.warn(
            f"{source.name} has keyspace notifications on, and that setting is not copied. After the copy, run "
            f"CONFIG SET notify-keyspace-events '{classes}' in {target.name if target else 'the cluster'}{more}"
        )


def event_classes(server: Server) -> str | None:
    """Return None if the server does not say."""
    reply = server.ask(0, b"CONFIG", b"GET", b"notify-keyspace-events")
    return b"".join(reply[1:]).decode(errors="replace") if isinstance(reply, list) else None


def check_source(server: Server, report: Report) -> None:
    """Raises MigrationError."""
    if server.is_kvnode:
        return
    server.refresh_info()
    if not server.mode:
        report.cannot_check("mode", f"whether {server.name} holds only a part of a Redis Cluster; allow INFO")
    _check_freshness(server, report)
    refuse_standby(server)


def refuse_standby(server: Server) -> None:
    """Safety: a standby's TTLs are parked, so a copy of its keys would never expire. Raises MigrationError."""
    if not server.is_shard and server.ask(0, b"EXISTS", STANDBY_MARKER) == 1:
        raise MigrationError(
            f"{server.name} is a standby of `kvclient export --follow`. Before any other use, make it ready with "
            "`kvclient export URL --finish`, which ends the following"
        )


def _check_freshness(server: Server, report: Report) -> None:
    if server.info.get("loading"):  # Safety: it would list only the databases that it has loaded so far.
        raise MigrationError(f"{server.name} is still loading its data; repeat the command when it is ready")
    link = server.info.get("master_link_status")
    if link == "down" or server.info.get("async_loading"):
        raise MigrationError(
            f"{server.name} is a replica that is not in sync with its primary, so its data may be old or "
            "incomplete; name the primary, or promote the replica"
        )
    if link is None and server.info.get("role", server.hello.get("role")) != "master":
        report.cannot_check("replication", f"whether {server.name} is a replica that has lost its primary; allow INFO")


def refuse_replica(target: Server) -> None:
    if target.info.get("role") == "slave":
        raise MigrationError(f"{target.name} is a replica; name its primary")


def check_pause(target: Server, report: Report) -> None:
    """Raise MigrationError if CLIENT PAUSE would outlast the retries of a write."""
    if target.is_kvnode and target.info.get("paused_timeout_milliseconds"):
        target.ask(0, b"DBSIZE")  # No pause delays this read, after which a follower's INFO is current.
        target.refresh_info()
    if left_s := target.info.get("paused_timeout_milliseconds", 0) / 1000:
        text = f"{target.name} is paused by CLIENT PAUSE for another {left_s:,.1f} s"
        if left_s > PATIENCE * target.endpoint.timeouts.call_s:
            raise MigrationError(f"{text}; wait, or run CLIENT UNPAUSE there, and then repeat the command")
        report.warn(f"{text}, so the copy waits")


def check_eviction(target: Server, report: Report) -> None:
    keeps_all = target.info.get("maxmemory_policy") == "noeviction" and not DeclaredCache(target.info).is_declared
    if target.info.get("maxmemory") == 0 or keeps_all:
        return
    doubt = "" if "maxmemory" in target.info else "cannot check whether "
    report.warn(f"{doubt}{target.name} evicts keys when its memory is full; check the copy with --verify")


def count_expired(target: Server, report: Report, keys: int = 1) -> None:
    """Count keys that are skipped because their expiry time is before `target.now_ms()`."""
    report.count(Outcome.EXPIRED, keys)
    if keys and not target.has_clock:
        question = f"whether the keys that expired by this machine's clock also did by that of {target.name}"
        report.cannot_check("expiry", f"{question}; allow TIME")
