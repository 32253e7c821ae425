"""`kvnode usage`: show what fills the memory, and which queues are backing up."""

from __future__ import annotations

import json
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Any

import click

from kvclient.cli.terminal import aligned, echo, joined, styled
from kvclient.diagnosis import size
from kvnode.admin.formatting import count
from kvnode.admin.usage import Report, report_usage
from kvnode.cli.common import cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.finding import find_overview, members_option

HIDDEN = "(hidden)"
EVICTABLE = "The evictable queues are declared as cache, so their jobs can be lost. Narrow that declaration."
MEMORY_HEADER = ("db", "memory", "share", "no TTL", "cache", "keys")
QUEUES_HEADER = ("db", "depth", "growth/s", "waiting", "busy", "state", "library", "queue")
POSSIBLE_HEADER = ("db", "length", "growth/s", "type", "library", "key")
KNOWN = "stream groups and the queues of known job libraries"
SEARCHED = (
    f"The search covered {KNOWN}, the keys in redeliver_extra_keys, the keys on which clients have blocked, and the "
    "longest lists and sorted sets."
)

Cells = tuple[str, ...]


@click.command(short_help="Show what fills the memory, and which queues are backing up.")
@cluster_option
@config_option
@members_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of the tables.")
@click.option("--interval", type=click.FloatRange(1, 60), default=1.0, show_default=True, metavar="SECONDS",
              help="Measure the growth of the queues for at least this long.")  # fmt: skip
@click.option("--timeout", type=click.FloatRange(0.01, 60), default=1.0, show_default=True, metavar="SECONDS",
              help="Time to wait for each node.")  # fmt: skip
@connection_options
def usage(
    connect: Connect,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
    as_json: bool,
    interval: float,
    timeout: float,
) -> None:
    """Show the memory by database and key prefix, the largest keys, and the job queues.

    It finds the queues of Celery, RQ, Sidekiq, BullMQ and huey, the consumer groups of streams, the keys in
    redeliver_extra_keys, and the keys on which clients have blocked. The columns waiting and busy count the connections
    of their workers at all members. It also shows the longest other lists and sorted sets, which may be queues too.

    One member answers from its own data, so this needs no quorum. The user needs +info and +usage, and sees only the
    names of the keys that it may read.

    \b
    Exit codes:
      0  the report was printed
      1  no member answered
      2  invalid usage or configuration, access was denied, or the nodes are older than 0.6.0
    """
    report = report_usage(*find_overview(connect, cluster, file, nodes, timeout), interval, timeout)
    if as_json:
        echo(json.dumps(report, indent=2))
    else:
        echo(joined([*_memory(report), "", *_queues(report), *_search(report), *_notes(report)]))


def _table(header: Cells, rows: list[Cells], numbers: Container[int]) -> list[str]:
    """Names come last, so that a long one does not move the other columns."""
    title, *lines = aligned([header, *rows], right=numbers)
    return ["", styled(title, bold=True), *lines]


def _name(name: str | None) -> str:
    return HIDDEN if name is None else name


def _memory(report: Report) -> Iterator[str]:
    def cells(row: dict[str, Any]) -> Cells:
        shares = (
            min(1, row["bytes"] / report["bytes"]),
            row["bytes_without_ttl"] / row["bytes"],
            row["cache_bytes"] / row["bytes"],
        )
        return str(row.get("db", "")), size(row["bytes"]), *(f"{share:.0%}" for share in shares), f"{row['keys']:,}"

    limit = report["maxmemory_bytes"]
    share = f", {report['bytes'] / limit:.0%} of maxmemory ({size(limit)})" if limit else ""
    yield f"Memory at {report['node']}: {size(report['bytes'])} in {count(report['keys'], 'key')}{share}."
    if not report["keys"]:
        return
    if cache := sum(row["cache_bytes"] for row in report["databases"]):
        yield f"Of that, {size(cache)} is declared as cache, which is evicted to stay within maxmemory."
    if report["sampled_keys"]:
        yield f"Prefixes and shares are estimated from a sample of {report['sampled_keys']:,} keys."
    yield from _table(MEMORY_HEADER, [cells(row) for row in report["databases"]], range(6))
    prefixes = [(*cells(row), _name(row["prefix"])) for row in report["prefixes"]]
    if report["other_prefixes"]["keys"]:
        prefixes.append((*cells(report["other_prefixes"]), "(all others)"))
    yield from _table((*MEMORY_HEADER, "prefix"), prefixes, range(6))
    largest: list[Cells] = [
        (str(row["db"]), size(row["bytes"]), row["type"], "yes" if row["has_ttl"] else "no", _name(row["key"]))
        for row in report["largest_keys"]
    ]
    yield from _table(("db", "memory", "type", "TTL", "largest keys"), largest, range(2))


def _queues(report: Report) -> Iterator[str]:
    queues = report["queues"]
    if not queues:
        yield "No key is known to be a job queue."
        return
    jobs, seconds = sum(row["depth"] for row in queues), max(row["observed_ms"] for row in queues) / 1000
    where = f"the {len(queues)} deepest queues" if report["has_more_queues"] else count(len(queues), "queue")
    yield f"Queues: {count(jobs, 'job')} in {where}, observed for {seconds:.0f} s."
    yield from _table(QUEUES_HEADER, [_queue(row) for row in queues], range(5))


def _queue(row: dict[str, Any]) -> Cells:
    name = _name(row["name"]) + ("" if row["group"] is None else f" (group {row['group']})")
    state = row["state"] + (", evictable" if row["is_cache"] else "")
    workers = str(row["waiting_workers"]), str(row["busy_workers"])
    return str(row["db"]), f"{row['depth']:,}", _growth(row), *workers, state, _library(row), name


def _growth(row: dict[str, Any]) -> str:
    return "-" if row["growth_per_s"] is None else f"{row['growth_per_s']:+,.1f}" if row["growth_per_s"] else "0"


def _library(row: dict[str, Any]) -> str:
    return f"like {row['resembles']}" if row.get("resembles") else str(row.get("library", "other"))


def _search(report: Report) -> Iterator[str]:
    """Say what was searched, and show the keys that only their length suggests."""
    yield ""
    if "possible_queues" not in report:
        yield f"The search covered only {KNOWN}, because {report['node']} runs an earlier release."
        return
    yield SEARCHED
    if rows := report["possible_queues"]:
        yield "These may be queues too. Add a queue to redeliver_extra_keys to get its state and its metrics."
        cells: list[Cells] = [
            (str(row["db"]), f"{row['depth']:,}", _growth(row), row["type"], _library(row), _name(row["name"]))
            for row in rows
        ]
        yield from _table(POSSIBLE_HEADER, cells, range(3))


def _notes(report: Report) -> list[str]:
    notes: list[str] = []
    if unserved := sum(row["depth"] for row in report["queues"] if row["state"] == "no workers"):
        notes.append(styled(f"{count(unserved, 'job has', 'jobs have')} no worker.", fg="red"))
    notes += [styled(warning, fg="yellow") for warning in report["warnings"]]
    if any(row["is_cache"] for row in report["queues"]):
        notes.append(styled(EVICTABLE, fg="red"))
    names = {"prefixes": "prefix", "largest_keys": "key", "queues": "name", "possible_queues": "name"}
    if any(row[field] is None for table, field in names.items() for row in report.get(table, ())):
        notes.append("The hidden names belong to keys that this user may not read.")
    return ["", *notes] if notes else []
