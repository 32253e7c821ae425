"""Builds the report that USAGE, /status and the metrics share. docs/reference/USAGE.md describes its fields.

Safety: Every name in it is None unless the viewer may read the key. A viewer without `permissions` sees no names.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from typing import Any, Final

from kvclient.job_libraries import library_of
from kvnode.access.key_names import may_see_name
from kvnode.access.permissions import Permissions
from kvnode.node.usage.backlog import Backlog
from kvnode.node.usage.census import Census, DatabaseUsage
from kvnode.node.usage.libraries import OTHER, STREAM
from kvnode.node.usage.prefixes import Group, Key
from kvnode.node.usage.usage import Usage

PREFIXES_MAX: Final = 15
NAME_BYTES_MAX: Final = 120
HASHED_BYTES_MAX: Final = 2048
"""The name of a queue or a group has at most half as many bytes."""
OBSERVED_MS_MIN: Final = 500.0
"""A queue's growth and state are unknown until it has been measured for this long."""
POLLING_MS: Final = 60_000.0
"""A worker that polls is not counted, so a queue that has lost a job within this time is assumed to have one."""
GROWTH_MS: Final = 10_000
"""Growth is taken over this long by default. Over a minute, a queue would seem to grow long after workers start."""

Row = dict[str, Any]


def usage_report(usage: Usage, permissions: Permissions | None, growth_ms: int = GROWTH_MS) -> Row | None:
    """Return None until the first census has ended."""
    census, node = usage.census, usage.node
    if census is None:
        return None
    return {
        "node": node.raft.id,
        "age_ms": int(node.turn.now_ms - usage.census_ms),
        "keys": sum(db.keys for db in census.databases),
        "bytes": sum(db.memory for db in census.databases),
        "maxmemory_bytes": node.config.maxmemory,
        "sampled_keys": sum(db.sampled_keys for db in census.databases) if census.is_sampled else None,
        "databases": [_database(db) for db in census.databases],
        **_prefixes(census, permissions),
        "largest_keys": [_key(key, permissions) for key in sorted(census.largest, key=lambda key: -key.memory)],
        "queues": _queues(usage, usage.backlogs.values(), permissions, growth_ms),
        "possible_queues": _possible_queues(usage, permissions, growth_ms),
        "has_more_queues": usage.has_more_queues,
        "uncounted_members": usage.headcount.uncounted,
    }


def as_text(name: bytes) -> str:
    """Return a short, printable form of a name. Those of queues stay distinct, as the labels of a metric must."""
    text = name[:NAME_BYTES_MAX].replace(b"\\", b"\\\\").decode(errors="backslashreplace")
    if not text.isprintable():
        text = "".join(each if each.isprintable() else "".join(map("\\x{:02x}".format, each.encode())) for each in text)
    if len(name) <= NAME_BYTES_MAX:
        return text
    return f"{text}...{blake2b(name[:HASHED_BYTES_MAX], digest_size=6).hexdigest()}"


# Memory


def _name(name: bytes, key: Key, permissions: Permissions | None) -> str | None:
    """`name` is a part of the key's name, so it tells nothing new to a viewer who may read that key."""
    return as_text(name) if may_see_name(permissions, key.database, key.name, key.type) else None


def _sums(groups: list[Group]) -> Row:
    return {
        "keys": sum(group.keys for group in groups),
        "bytes": sum(group.memory for group in groups),
        "bytes_without_ttl": sum(group.memory_without_ttl for group in groups),
        "cache_bytes": sum(group.cache_memory for group in groups),
    }


def _database(db: DatabaseUsage) -> Row:
    sample = _sums(db.groups)
    parts = {name: db.memory * sample[name] // max(1, sample["bytes"]) for name in ("bytes_without_ttl", "cache_bytes")}
    return {"db": db.number, "keys": db.keys, "bytes": db.memory, **parts}


def _prefixes(census: Census, permissions: Permissions | None) -> Row:
    groups = [group for db in census.databases for group in db.groups]
    groups.sort(key=lambda group: (not group.pattern, -group.memory))
    rows = [
        {"db": group.example.database, "prefix": _name(group.pattern, group.example, permissions), **_sums([group])}
        for group in groups[:PREFIXES_MAX]
        if group.pattern
    ]
    return {"prefixes": rows, "other_prefixes": _sums(groups[len(rows) :])}


def _key(key: Key, permissions: Permissions | None) -> Row:
    name = _name(key.name, key, permissions)
    return {"db": key.database, "key": name, "type": key.type, "bytes": key.memory, "has_ttl": key.has_ttl}


# Queues


def queue_rows(usage: Usage, permissions: Permissions | None) -> list[Row]:
    """Return the rows for the metrics. A key that is only popped may hold replies or tokens, and may be new for each
    request, so it would cause false alerts and ever more series."""
    reasons = ("library", "group", "declaration") if usage.headcount.counts_others else ("library", "group")
    return _queues(
        usage, [each for each in usage.backlogs.values() if each.found_by in reasons], permissions, GROWTH_MS
    )


def _possible_queues(usage: Usage, permissions: Permissions | None, growth_ms: int) -> list[Row]:
    backlogs = [backlog for queue, backlog in usage.longest.items() if backlog.depth and queue not in usage.backlogs]
    fields = ("db", "name", "resembles", "type", "depth", "growth_per_s")
    return [{name: row[name] for name in fields} for row in _queues(usage, backlogs, permissions, growth_ms)]


def _queues(usage: Usage, backlogs: Iterable[Backlog], permissions: Permissions | None, growth_ms: int) -> list[Row]:
    backlogs = sorted(backlogs, key=lambda backlog: (-backlog.depth, backlog.number))
    return [_queue(usage, backlog, permissions, growth_ms) for backlog in backlogs]


def _queue(usage: Usage, backlog: Backlog, permissions: Permissions | None, growth_ms: int) -> Row:
    queue, headcount = backlog.queue, usage.headcount
    is_shown = may_see_name(permissions, queue.database, queue.keys[0], backlog.type)
    observed_ms = backlog.measured_ms - backlog.history[0][0]
    growth = backlog.growth_per_s(growth_ms) if observed_ms >= OBSERVED_MS_MIN else None
    waiting, busy = headcount.waiting[queue], max(headcount.busy[queue], int(backlog.has_running_job))
    are_all_counted = headcount.is_complete and (queue.library != OTHER or headcount.counts_others)
    return {
        "number": backlog.number,
        "db": queue.database,
        "library": queue.library,
        "resembles": (library_of(queue.name) or None) if is_shown and queue.library == OTHER else None,
        "found_by": backlog.found_by,
        "type": backlog.type,
        "name": as_text(queue.name) if is_shown else None,
        "group": as_text(queue.group) if is_shown and queue.library == STREAM else None,
        "is_cache": backlog.is_cache,
        "depth": backlog.depth,
        "growth_per_s": None if growth is None else round(growth, 2),
        "observed_ms": int(observed_ms),
        "unconsumed_ms": int(backlog.measured_ms - backlog.moved_ms),
        "waiting_workers": waiting,
        "busy_workers": busy,
        "state": _state(backlog, growth, waiting + busy, are_all_counted),
    }


def _state(backlog: Backlog, growth: float | None, workers: int, are_all_counted: bool) -> str:
    if backlog.is_paused:
        return "paused"
    if not backlog.depth:
        return "empty"
    if growth is None:
        return "unknown"
    if workers or (backlog.consumed_ms is not None and backlog.measured_ms - backlog.consumed_ms < POLLING_MS):
        return "growing" if growth > 0 else "draining" if growth < 0 else "steady"
    return "no workers" if are_all_counted else "unknown"
