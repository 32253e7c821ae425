"""Commands that diagnose a node: MONITOR, SLOWLOG, LATENCY, MEMORY STATS, USAGE, MODULE LIST and DEBUG DIGEST."""

from __future__ import annotations

import json
from itertools import islice
from typing import Any, Final

from kvnode.node.commands.host import NodeHost
from kvnode.node.monitoring import info
from kvnode.node.sessions.session import Session
from kvnode.node.usage.report import GROWTH_MS, usage_report
from kvnode.reply import OK, CommandError, Reply, Verbatim
from kvnode.store.digest import digest
from kvnode.store.execution.arguments import parse_int64, syntax_error
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, command
from kvnode.store.view import View

ENTRIES_SHOWN: Final = 10
ENTRIES_AT_ONCE: Final = 128
ADVICE: Final = {
    "command": "SLOWLOG GET shows the commands",
    "fsync": "every write waits for an fsync, so check what else is using this disk",
}


@command("MONITOR", "session sets_mode", "Stream the commands that this node receives from its clients")
def monitor(host: NodeHost, session: Session, args: Command) -> Reply:
    host.sessions.monitors.start(session)
    return OK


@command("SLOWLOG|GET [count]", "session", "Return the newest slow commands, 10 by default")
def slowlog_get(host: NodeHost, session: Session, args: Command) -> Reply | LongCommand:
    """A count of -1 returns all entries."""
    count = parse_int64(args[2]) if len(args) > 2 else ENTRIES_SHOWN
    if count < -1 or len(args) > 3:
        raise CommandError("ERR count should be greater than or equal to -1")
    entries: list[Reply] = list(islice(host.slow_log.entries, None if count == -1 else count))
    return entries if len(entries) <= ENTRIES_AT_ONCE else _in_slices(entries)


def _in_slices(reply: Reply) -> LongCommand:
    """The node encodes the reply of a LongCommand in slices."""
    yield
    return reply


@command("SLOWLOG|LEN", "session", "Count the recorded slow commands")
def slowlog_len(host: NodeHost, session: Session, args: Command) -> Reply:
    return len(host.slow_log.entries)


@command("SLOWLOG|RESET", "session", "Clear the recorded slow commands")
def slowlog_reset(host: NodeHost, session: Session, args: Command) -> Reply:
    host.slow_log.entries.clear()
    return OK


@command("LATENCY|LATEST", "session", "Return each event's latest time, latest duration and maximum duration")
def latency_latest(host: NodeHost, session: Session, args: Command) -> Reply:
    log = host.slow_log
    return [[name, *samples[-1], log.max_ms[name]] for name, samples in log.events.items()]


@command("LATENCY|HISTORY event", "session", "Return the time and duration in ms of each sample of an event")
def latency_history(host: NodeHost, session: Session, args: Command) -> Reply:
    return [list(sample) for sample in host.slow_log.events.get(args[2].decode("utf-8", "replace"), ())]


@command("LATENCY|RESET [event [event ...]]", "session", "Clear the samples of the given events, or of all events")
def latency_reset(host: NodeHost, session: Session, args: Command) -> Reply:
    """Return the number of events that were reset."""
    log = host.slow_log
    names = {name.decode("utf-8", "replace") for name in args[2:]} & log.events.keys() if args[2:] else set(log.events)
    for name in names:
        del log.events[name], log.max_ms[name]
    return len(names)


@command("LATENCY|DOCTOR", "session", "Summarize the latency events, with advice")
def latency_doctor(host: NodeHost, session: Session, args: Command) -> Reply:
    log = host.slow_log
    lines = [
        f"{name}: {len(samples)} recorded, latest {samples[-1][1]:,} ms, maximum {log.max_ms[name]:,} ms; "
        f"{ADVICE[name]}.\n"
        for name, samples in log.events.items()
    ]
    return Verbatim("".join(lines) or "No latency spikes since startup or the last LATENCY RESET.\n")


@command(
    "LATENCY|HISTOGRAM [command [command ...]]", "session", "Return an empty reply, because kvnode keeps no histograms"
)
def latency_histogram(host: NodeHost, session: Session, args: Command) -> Reply:
    return {}


@command("MEMORY|STATS", "session @none", "Return this node's memory usage and key count")
def memory_stats(host: NodeHost, session: Session, args: Command) -> Reply:
    """Return the subset of Redis's fields that kvnode tracks."""
    memory: dict[str, Any] = dict(info.memory(host.node.config))
    return {
        "peak.allocated": memory["used_memory_peak"],
        "total.allocated": memory["used_memory"],
        "keys.count": len(host.store.keyspace),
        "dataset.bytes": host.store.keyspace.memory,
    }


@command(
    "USAGE max-age-ms:int [growth-ms:int]",
    "session no_multi retryable @dangerous",
    "Return this node's report for `kvnode usage` as JSON, or null if it is still examining its keys",
    complexity="O(N) for N keys in the store, unless they were examined within max-age-ms",
)
def usage(host: NodeHost, session: Session, args: Command) -> LongCommand:
    age_ms_max = parse_int64(args[1])
    if age_ms_max < 0:
        raise CommandError("ERR the age must not be negative")
    if len(args) > 3:
        raise syntax_error()
    growth_ms = max([GROWTH_MS, *map(parse_int64, args[2:])])
    is_ready = yield from host.usage.hurry(age_ms_max)
    return json.dumps(usage_report(host.usage, session.login.permissions, growth_ms)).encode() if is_ready else None


@command("MODULE|LIST", "session", "Return an empty list, because kvnode has no modules")
def module_list(host: NodeHost, session: Session, args: Command) -> Reply:
    return []


@command(
    "DEBUG|DIGEST",
    "session no_multi",
    "Return a digest of all keys and values; nodes with the same data return the same digest",
    complexity="O(N) for N keys in the store",
)
def debug_digest(host: NodeHost, session: Session, args: Command) -> LongCommand:
    return digest(View(host.store.keyspace))
