"""Generates the figures and charts of BENCHMARKS.md and PERFORMANCE.md from the stored results.

Only the text between `<!-- NAME -->` and `<!-- end -->` is replaced. The rest of a page is maintained by editing it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from benchmarks.cases import all_keys, cliffs, eviction, one_key
from benchmarks.plots import PLOTS
from benchmarks.results import Part, percentile
from benchmarks.tables import MIB, cell_text, mebibytes, quotient, span, table

DOCS = Path(__file__).parents[1] / "docs"
PAGE = "reference/BENCHMARKS.md"
PAGES = (PAGE, "internals/PERFORMANCE.md")
PLOTS_DIRECTORY = "reference/benchmarks"
RESULTS = DOCS / PLOTS_DIRECTORY / "results.json"
"""This file is committed, so that rerunning one benchmark keeps the results of the others."""
NOT_MEASURED = "Not measured yet."
BLOCK = re.compile(r"(?P<begin><!-- (?P<name>[a-z_ ]+) -->\n).*?(?P<end><!-- end -->)", re.DOTALL)
RATE = "per_second", ",.0f"

Parts = Mapping[str, Part]
Block = Callable[[Parts], Iterator[str]]
"""Yields the lines of one generated block, or nothing if its benchmark has no results."""

SYSTEMS = {"kvnode": "kvnode", "redis": "Redis", "etcd": "etcd", "pysyncobj": "PySyncObj"}
LATENCY_CLIENTS = (1, 50, 200)

READ_WORKLOADS = {"GET": "get", "GET, pipelines of 16": "get 16", "GET, one client": "get/1"}
VALKEY_WORKLOADS = {
    "SET": "set/50",
    "SET, pipelines of 16": "set 16",
    "SET, 200 clients": "set/200",
    "SET, one client": "set/1",
    **READ_WORKLOADS,
    "HSET": "hset",
    "Rate limiter in Lua": "rate limiter",
}
COLLECTION_WORKLOADS = {"LPUSH and RPOP": "push-pop", "SADD": "sadd", "XADD": "xadd", "ZADD": "zadd"}
QUEUE_WORKLOADS = {"Celery": "celery", "BullMQ": "bullmq"}
DELIVERIES = {
    "LPUSH to BLPOP at the leader": "pop at leader",
    "LPUSH to BLPOP at a follower": "pop at follower",
    "PUBLISH to a subscriber at the leader": "message at leader",
    "PUBLISH to a subscriber at a follower": "message at follower",
}
GROWTH_COMMANDS = ("LPUSH", "RPOP", "SADD", "SPOP", "ZADD", "ZPOPMIN", "XADD")
COLLECTION_TYPES = {"List": "list", "Set": "set", "Sorted set": "zset", "Stream": "stream"}
WORKLOADS = (  # label, benchmark, workload
    ("SET, 16 KiB values", "throughput", "set 16 KiB"),
    ("SET through a follower", "throughput", "set at follower"),
    ("GET", "throughput", "get"),
    ("GET, pipelines of 16", "throughput", "get 16"),
    ("GET on all nodes", "throughput", "get spread"),
    ("GET on all nodes, pipelines of 16", "throughput", "get 16 spread"),
    ("SET with a TTL", "commands", "setex"),
    ("INCR", "commands", "incr"),
    ("MULTI/EXEC with 5 SETs", "commands", "exec of 5 SET"),
    ("Lock acquire or release", "commands", "lock taken or released"),
)
DELAYED_WORKLOADS = {
    "SET, one client": "set/1",
    "SET, 50 clients": "set/50",
    "GET, 50 clients": "get",
    "GET, 50 clients, with `lease_reads`": "get with leases",
    "GET, one client, with `lease_reads`": "get/1 with leases",
    "Ten pipelined transactions": "transactions",
    "Ten pipelined pairs of PING and SET": "pings",
    "25 tasks with transactions on one connection": "tasks",
    "2,000 pipelined SETs of 1 KB": "bulk",
    "150 GETs and SETs a second on one connection": "distant",
}
SHAPES = {
    "Sets of 100 integers": "set/100",
    "Sorted sets of 5": "zset/5",
    "Sorted sets of 100": "zset/100",
    "Hashes of 50 fields": "hash/50",
    "Lists of 10": "list/10",
    "Hashes of 5 fields with TTLs": "hash-ttl/5",
}
FAULTS = {"sigkill": "Killed", "partition": "Partitioned", "sigterm": "Stopped"}
FAILOVER_CLIENTS = {
    "kvnode": "kvnode, Sentinel",
    "kvnode follower": "kvnode, at a follower",
    "redis": "Redis, Sentinel",
    "redis wait": "Redis, Sentinel and `WAIT 1`",
}
STORE_COSTS = {  # workload: what is measured, and its baseline
    "rollback": ("Rolling back a transaction of 250,000 SETs", "Running it"),
    "expiry": ("Expiring 800,000 keys with one expiry time, 100 per record", "Times spread over 20 s"),
    "hgetall": ("HGETALL of 1,001 fields beside 1,500,000 new keys", "No new keys"),
    "hashes": ("Memory for 2,000,000 hashes of five fields", "Redis"),
    "setbit counted": ("Counted memory after reloading 40 keys, each with one bit set at 14 MiB", "Before reloading"),
    "setbit resident": ("RSS for the same keys", "Before reloading"),
}


def write(parts: Parts, directory: Path) -> Path:
    """Write the pages and the charts below `directory`, and return the path of the benchmark page."""
    for page in PAGES:
        template = (DOCS / page).read_text(encoding="utf-8")
        text = BLOCK.sub(lambda found: f"{found['begin']}{_render(found['name'], parts)}\n{found['end']}", template)
        (directory / page).parent.mkdir(parents=True, exist_ok=True)
        (directory / page).write_text(text, encoding="utf-8")
    plots = directory / PLOTS_DIRECTORY
    plots.mkdir(exist_ok=True)
    for name, draw in PLOTS.items():
        if name in parts:
            (plots / f"{name}.svg").write_text(draw(parts[name]), encoding="utf-8")
    return directory / PAGE


def tables(name: str, part: Part) -> str:
    """Return the blocks that one benchmark fills."""
    return "\n\n".join(filter(None, ("\n".join(block({name: part})) for block in BLOCKS.values())))


def _render(name: str, parts: Parts) -> str:
    return "\n".join(BLOCKS[name](parts)) or NOT_MEASURED


def environment(parts: Parts) -> Iterator[str]:
    """Describe the hardware and software. The commit and the load of each run are only in the stored results."""
    if not parts:
        return
    taken = partial(_taken, list(parts.values()))
    fsyncs = [float(part.taken["fsync"].split()[0]) for part in parts.values() if "fsync" in part.taken]
    yield f"- Hardware: {taken('cores')} cores, {taken('memory')} of memory, {span(fsyncs, '.2f')} ms per 4 KiB fsync."
    names = ("kvnode", "Python", "Valkey", "Redis", "etcd")
    yield f"- Software: Linux {taken('kernel')}; {'; '.join(f'{name} {taken(name.lower())}' for name in names)}."


def _taken(parts: Sequence[Part], name: str) -> str:
    """Return the distinct values that one property of the environment had in these runs."""
    return " and ".join(sorted({part.taken[name] for part in parts if name in part.taken})) or "unknown"


def beside_valkey(benchmarks: Mapping[str, Mapping[str, str]], parts: Parts) -> Iterator[str]:
    """Show the ratio's range across rounds too, so that a reader can tell a difference from noise."""
    rows = []
    for name, labels in benchmarks.items():
        part = _part(parts, name)
        for label, work in labels.items():
            if ratios := part.ratios("per_second", (work, "kvnode"), (work, "valkey")):
                rows.append([label, _rate(part, work, "kvnode"), _rate(part, work, "valkey"), span(ratios, ".2f")])
    yield from table(["Workload", "kvnode", "Valkey", "Range"], rows)


def set_throughput(parts: Parts) -> Iterator[str]:
    part = _part(parts, "throughput")
    rows = [[str(count), *(_rate(part, f"set/{count}", system) for system in SYSTEMS)] for count in part.sizes("set")]
    yield from table(["Clients", *SYSTEMS.values()], rows)


def set_latency(parts: Parts) -> Iterator[str]:
    part = _part(parts, "throughput")
    counts = [count for count in part.sizes("set") if count in LATENCY_CLIENTS]
    rows = [[str(count), *(_latency(part, f"set/{count}", system) for system in SYSTEMS)] for count in counts]
    yield from table(["Clients", *SYSTEMS.values()], rows)


def _latency(part: Part, work: str, system: str) -> str:
    p50, p99 = (part.median(work, system, figure) for figure in ("p50_ms", "p99_ms"))
    return "" if p50 is None or p99 is None else f"{p50:.2f} / {p99:.2f}"


def delays(parts: Parts) -> Iterator[str]:
    part = _part(parts, "delays")

    def cell(work: str, system: str) -> str:
        pair = [cell_text(part.median(work, f"{system} {at}", "multiple"), ".1f") for at in ("leader", "follower")]
        return " / ".join(text or "–" for text in pair) if any(pair) else ""

    rows = []
    for label, work in DELAYED_WORKLOADS.items():
        for probe in part.of(work, "delays"):
            times = [f"{probe.figures[name]:.1f}" for name in ("round_trip_ms", "fsync_ms")]
            rows.append([label, *times, *(cell(work, system) for system in ("kvnode", "valkey", "etcd"))])
    yield from table(["Workload", "R (ms)", "F (ms)", "kvnode", "Valkey", "etcd"], rows)


def delayed_catch_up(parts: Parts) -> Iterator[str]:
    part = _part(parts, "delays")
    pair = ("catch-up", "delayed"), ("catch-up", "undelayed")
    if ratios := part.ratios("mib_per_second", *pair):
        rates = [cell_text(part.median(*each, "mib_per_second"), ".0f") for each in pair]
        row = [*rates, quotient(*rates), span(ratios, ".2f")]
        yield from table(["With delays (MiB/s)", "Without (MiB/s)", "Ratio", "Range"], [row], text_columns=0)


def shape_memory(parts: Parts) -> Iterator[str]:
    """Show the higher peak of the two ways to restart."""
    rows = []
    for label, work in SHAPES.items():
        samples = [sample for sample in _part(parts, "shapes").samples if sample.work == work]
        size = {sample.system: sample.figures["bytes"] for sample in samples if "bytes" in sample.figures}
        if valkey := size.get("valkey"):
            ours = size["leader"], size["follower"], max(size["log peak"], size["checkpoint peak"]), size["counted"]
            rows.append([label, f"{valkey:,.0f}", *(f"{each / valkey:.1f}" for each in ours)])
    head = ["Keys", "Valkey (bytes per key)", "Leader", "Follower", "Peak of a restart", "Counted by `maxmemory`"]
    yield from table(head, rows)


def shape_rates(parts: Parts) -> Iterator[str]:
    part = _part(parts, "shapes")
    loads = {"Reads": "read 1", "Writes": "write 1", "Pipelined reads": "read 16", "Pipelined writes": "write 16"}
    rows = [[label, *(_rate(part, work, load) for load in loads.values())] for label, work in SHAPES.items()]
    yield from table(["Keys", *loads], [row for row in rows if any(row[1:])])


def waiters(parts: Parts) -> Iterator[str]:
    part = _part(parts, "waiters")
    works = [f"set/{count}" for count in part.sizes("set")]
    rows = []
    for label, system in (("kvnode", "kvnode"), ("Valkey", "valkey")):
        if works and part.of(works[0], system):
            rows.append([label, *_change(part, works, system, *RATE)])
    yield from table(["System", "No waiters", "With waiters", "Ratio", "Range"], rows)


def feed(parts: Parts) -> Iterator[str]:
    part = _part(parts, "feed")
    rows = []
    for place in ("leader", "follower"):
        if part.of(f"set/{place}", "kvnode"):
            _, rate, ratio, _ = _change(part, ["set/none", f"catch up at {place}"], "kvnode", *RATE)
            cost = _change(part, ["set/none", f"set/{place}"], "kvnode", *RATE)
            rows.append(
                [place.capitalize(), _latency(part, f"change at {place}", "kvnode"), f"{rate} ({ratio})", *cost]
            )
    yield from table(["Readers at", "Delay", "Catch-up", "SET alone", "With 100 readers", "Ratio", "Range"], rows)


def security(parts: Parts) -> Iterator[str]:
    part = _part(parts, "security")
    if elections := part.values("reconnect", "kvnode", "elections"):
        rows = [
            [f"{name.upper()}, {label}", *_change(part, [f"{name} open", f"{name} {work}"], "kvnode", *RATE)]
            for label, work in (("restricted user", "acl"), ("TLS", "tls"))
            for name in ("set", "get")
        ]
        yield from table(["Workload", "Without", "With", "Ratio", "Range"], rows)
        rate = _rate(part, "reconnect", "kvnode")
        yield f"\nReconnecting clients made {rate} TLS connections per second, with {sum(elections):.0f} elections."


def imports(parts: Parts) -> Iterator[str]:
    part = _part(parts, "import")
    rows = []
    for work in dict.fromkeys(sample.work for sample in part.samples):
        name, size = work.split("/")
        for way, source in (("redis", "Redis"), ("jsonl", "JSON Lines")):
            rows.append([name.capitalize(), source, f"{int(size):,}", *_durations(part, work, way, "pipe")])
    head = ["Data", "Source", "Keys", "Import (s)", "`--pipe` (s)", "Ratio"]
    yield from table(head, rows, text_columns=2)


def recoveries(parts: Parts) -> Iterator[str]:
    part = _part(parts, "import")
    rows = []
    for work in dict.fromkeys(sample.work for sample in part.samples if sample.system == "recover"):
        name, size = work.split("/")
        rows.append([name.capitalize(), f"{int(size):,}", *_durations(part, work, "recover", "jsonl")])
    yield from table(["Data", "Keys", "Recovery (s)", "Import (s)", "Ratio"], rows)


def evictions(parts: Parts) -> Iterator[str]:
    part = _part(parts, "eviction")
    names = {"database": "kvnode, `cache_databases`", "pattern": "kvnode, `cache_keys`", "valkey": "Valkey"}
    rows = []
    for label in [label for label in names if part.of("zipf", label)]:
        row = [names[label], cell_text(part.median("zipf", label, "keys"), ",.0f")]
        row.append(cell_text(part.median("zipf", label, "hits_percent"), ".1f"))
        for depth in eviction.PIPELINES:
            row.append(
                cell_text(part.ratio("per_second", (f"evicting/{depth}", label), (f"plain/{depth}", label)), ".2f")
            )
        rows.append(row)
    yield from table(["System", "Keys held", "Hits (%)", "Evicting ÷ plain SET", "In pipelines of 16"], rows)


def one_key_recoveries(parts: Parts) -> Iterator[str]:
    """Show the highest memory use of all rounds, not their median."""
    part = _part(parts, "one_key")
    rows = []
    for work in dict.fromkeys(sample.work for sample in part.samples):
        layout = one_key.LAYOUTS[work.partition("/")[0]]
        for tool, command in one_key.TOOLS.items():
            times = [cell_text(part.median(work, each, "cpu_seconds"), ".2f") for each in (tool, "restart")]
            elapsed = cell_text(part.ratio("seconds", (work, tool), (work, "restart")), ".2f")
            memory = mebibytes(max(part.values(work, tool, "peak_bytes")))
            rows.append([layout, command, *times, quotient(*times), elapsed, memory])
    head = ["Keys are in", "Command", "CPU (s)", "Restart (s)", "Ratio", "Elapsed ratio", "Peak (MiB)"]
    yield from table(head, rows, text_columns=2)


def jobs_on_all_keys(parts: Parts) -> Iterator[str]:
    part = _part(parts, "all_keys")
    rows = []
    for job, label in all_keys.JOBS.items():
        for size in part.sizes(job):
            medians = [part.median(f"{job}/{size}", system, "cpu_seconds") for system in ("kvnode", "valkey")]
            times = [cell_text(median, ".2f") for median in medians]
            rows.append([label, f"{size:,}", *times, quotient(*times)])
    yield from table(["Job", "Keys", "kvnode (CPU s)", "Valkey (CPU s)", "Ratio"], rows)


def _durations(part: Part, work: str, way: str, baseline: str) -> list[str]:
    pair = (work, way), (work, baseline)
    times = [cell_text(part.median(*each, "seconds"), ".2f") for each in pair]
    return [*times, quotient(*times)]


def archive(parts: Parts) -> Iterator[str]:
    part = _part(parts, "archive")
    rows = [
        [label, *_change(part, ["set/none", work], "kvnode", *RATE), f"{max(lags):.1f}"]
        for label, work in (("S3", "set/s3"), ("Directory", "set/directory"))
        if (lags := part.values(work, "kvnode", "lag_seconds"))
    ]
    yield from table(["Location", "SET alone", "While archived", "Ratio", "Range", "Lag (s)"], rows)
    for idle in part.of("idle", "kvnode"):
        yield "\nIn {seconds:.0f} seconds without writes, the archiver uploaded {uploads} objects.".format(
            **idle.figures
        )


def branch(parts: Parts) -> Iterator[str]:
    part = _part(parts, "branch")
    rows = []
    for source in ("cluster", "archive", "backup"):
        for size in part.sizes(f"branch {source}"):
            change = partial(_change, part, [f"{how} {source}/{size}" for how in ("restore", "branch")], "kvnode")
            rows.append([source.capitalize(), f"{size:,}", *change("seconds", ".1f"), change("cpu_seconds", ".1f")[2]])
    yield from table(["Source", "Keys", "Restore and start", "Branch", "Ratio", "Range", "Ratio of CPU time"], rows)


def archive_memory(parts: Parts) -> Iterator[str]:
    part = _part(parts, "archive")
    rows = []
    for size in part.sizes("memory"):
        median = partial(part.median, f"memory/{size}", "kvnode")
        rows.append([f"{size:,}", mebibytes(median("checkpoint_bytes")), mebibytes(median("peak_bytes"))])
    yield from table(["Keys", "Checkpoint (MiB)", "Archiver (MiB)"], rows, text_columns=0)


def follows(parts: Parts) -> Iterator[str]:
    part = _part(parts, "follow")
    rows = []
    for size in part.sizes("follow"):
        median = partial(part.median, f"follow/{size}", "kvnode")
        times = [cell_text(median(f"{name}_seconds"), ".1f") for name in ("copy", "verify", "estimate", "downtime")]
        rows.append([f"{size:,}", cell_text(median("writes_per_second"), ",.0f"), *times])
    head = ["Keys", "Writes/s", "Copy (s)", "Verify (s)", "Estimate (s)", "Downtime (s)"]
    yield from table(head, rows, text_columns=0)


def standby(parts: Parts) -> Iterator[str]:
    """Show the greatest lag of all rounds, not their median."""
    part = _part(parts, "standby")
    rows = []
    for label, work in (("Steady", "steady"), ("Full speed", "full/exported")):
        if greatest := part.values(work, "kvnode", "lag_p100_seconds"):
            median = partial(part.median, work, "kvnode")
            lags = [cell_text(median(f"lag_p{percent}_seconds"), ".2f") for percent in (50, 99)]
            cores = [cell_text(median(f"{name}_cores"), ".2f") for name in ("nodes", "export", "standby")]
            rows.append([label, _rate(part, work, "kvnode"), " / ".join(lags), f"{max(greatest):.2f}", *cores])
    head = ["Load", "Writes/s", "Lag (s)", "Greatest lag (s)", "Nodes (cores)", "Export (cores)", "Redis (cores)"]
    yield from table(head, rows)
    for size in part.sizes("switch"):
        pair = ("full/exported", "kvnode"), ("full/alone", "kvnode")
        ratios = part.ratios("per_second", *pair)
        yield (
            f"\nWithout the export, full speed is {_rate(part, *pair[1])} writes a second. In {len(ratios)} pairs of "
            f"runs, the median ratio was {part.ratio('per_second', *pair):.2f}, and its range {span(ratios, '.2f')}."
        )
        figures = part.of(f"switch/{size}", "kvnode")[0].figures
        yield (
            f"The first copy of {size:,} keys took {figures['copy_seconds']:.1f} s, and `--finish` "
            f"{figures['finish_seconds']:.1f} s. After all rounds, `done` took {figures['done_seconds']:.1f} s. "
            f"The export used at most {mebibytes(figures['peak_bytes'])} MiB of memory."
        )


def deliveries(parts: Parts) -> Iterator[str]:
    part = _part(parts, "waiters")
    rows = []
    for label, work in DELIVERIES.items():
        multiple = cell_text(part.median(work, "kvnode", "sets"), ".1f")
        rows.append([label, _latency(part, work, "kvnode"), multiple, _latency(part, work, "valkey")])
    yield from table(["Delivery", "kvnode", "Multiple of one SET", "Valkey"], [row for row in rows if any(row[1:])])


def collection_growth(parts: Parts) -> Iterator[str]:
    part = _part(parts, "collection_growth")
    if sizes := part.sizes(GROWTH_COMMANDS[0]):
        rows = [
            [command, *_change(part, [f"{command}/{size}" for size in sizes], "kvnode", "microseconds", ".2f")]
            for command in GROWTH_COMMANDS
        ]
        yield from table(["Command", *(f"{size:,} elements" for size in sizes), "Ratio", "Range"], rows)


def _change(part: Part, works: Sequence[str], system: str, figure: str, spec: str) -> list[str]:
    """Format a figure of each workload, then the last divided by the first, and the range of that ratio."""
    pair = (works[-1], system), (works[0], system)
    medians = [cell_text(part.median(work, system, figure), spec) for work in works]
    return [*medians, quotient(medians[-1], medians[0]), span(part.ratios(figure, *pair), ".2f")]


def collection_memory(parts: Parts) -> Iterator[str]:
    part = _part(parts, "collection_growth")
    columns = (("kvnode", "resident_bytes"), ("kvnode", "counted_bytes"), ("valkey", "resident_bytes"))
    rows = [
        [label, *(cell_text(part.median(type_, *column), ".0f") for column in columns)]
        for label, type_ in COLLECTION_TYPES.items()
    ]
    yield from table(["Type", "kvnode", "Counted by `maxmemory`", "Valkey"], [row for row in rows if any(row[1:])])


def workloads(parts: Parts) -> Iterator[str]:
    rows = [
        [label, *(_rate(_part(parts, name), work, system) for system in ("kvnode", "redis"))]
        for label, name, work in WORKLOADS
    ]
    without_wait = [_rate(_part(parts, "throughput"), "set/50", system) for system in ("kvnode", "redis alone")]
    rows.append(["SET, Redis without `WAIT`", *without_wait])
    yield from table(["Workload", "kvnode", "Redis"], [row for row in rows if any(row[1:])])


def _rate(part: Part, work: str, system: str) -> str:
    """Format a system's operations per second. For other systems, add kvnode's rate divided by theirs."""
    ours, rate = (cell_text(part.median(work, name, "per_second"), ",.0f") for name in ("kvnode", system))
    ratio = quotient(ours, rate)
    return f"{rate} ({ratio})" if ratio and system != "kvnode" else rate


def background(parts: Parts) -> Iterator[str]:
    """Compare SETs during each kind of background work with the baseline of the same round."""
    expiry, catch_up, checkpoints = (_part(parts, name) for name in ("expiry", "catch_up", "checkpoints"))
    rows: list[list[str]] = []

    def add(label: str, progress: float | None, unit: str, part: Part, system: str, baseline: str) -> None:
        if progress is not None:
            ratios = [part.ratio(name, ("meanwhile", system), (baseline, system)) for name in ("per_second", "p99_ms")]
            rows.append([label, unit.format(progress), *(cell_text(ratio, ".2f") for ratio in ratios)])

    for label, system in (("Expiry", "kvnode"), ("Expiry in Redis", "redis")):
        add(label, expiry.median("meanwhile", system, "gone_per_second"), "{:,.0f} keys/s", expiry, system, "without")
    for size in catch_up.sizes("catch up"):
        rate = catch_up.median(f"catch up/{size}", "kvnode", "per_second")
        add("Catch-up", rate, "{:,.0f} entries/s", catch_up, "kvnode", "quiet")
    seconds = checkpoints.median("meanwhile", "kvnode", "seconds")
    add("Checkpoint", seconds, "{:.1f} s total", checkpoints, "kvnode", "without")
    yield from table(["Background work", "Progress", "SET throughput", "SET p99"], rows)


def joins(parts: Parts) -> Iterator[str]:
    """Show the longest wait of all rounds, not their median."""
    part = _part(parts, "join")
    rows = []
    for way in ("checkpoint", "log"):
        if waits := part.values(way, "kvnode", "max_ms"):
            seconds = cell_text(part.median(way, "kvnode", "seconds"), ".1f")
            rates = _change(part, [f"before {way}", way], "kvnode", *RATE)
            after = part.ratio("per_second", (f"after {way}", "kvnode"), (f"before {way}", "kvnode"))
            rows.append([way.capitalize(), seconds, f"{max(waits):,.0f}", *rates, cell_text(after, ".2f")])
    head = ["Source", "Votes after (s)", "Longest wait (ms)", "SET before", "During", "Ratio", "Range", "Ratio after"]
    yield from table(head, rows)


def checkpoint_cost(parts: Parts) -> Iterator[str]:
    part = _part(parts, "checkpoints")
    new, overwrites = (part.of(f"bytes, {kind}", "kvnode") for kind in ("new keys", "overwrites"))
    if new and overwrites:
        peak = max(sample.figures["peak_bytes"] for sample in (*new, *overwrites)) / MIB
        yield (
            f"Checkpoints wrote {new[0].figures['bytes_per_byte']:.2f} bytes per byte of log for new keys "
            f"and {overwrites[0].figures['bytes_per_byte']:.2f} for overwrites. "
            f"The checkpoint process used at most {peak:,.0f} MiB of memory."
        )
    if (idle := part.median("idle", "kvnode", "seconds")) is not None:
        yield f"On an idle cluster, a checkpoint took {idle:.1f} s."


def by_size(name: str, head: str, columns: Mapping[str, tuple[str, str, str]], spec: str = ".2f") -> Block:
    """Make a table with one row per size. `columns` maps each heading to a kind of workload, a system and a figure.

    Times are formatted with `spec`. Bytes are shown as MiB.
    """

    def render(parts: Parts) -> Iterator[str]:
        part = _part(parts, name)

        def cell(size: int, kind: str, system: str, figure: str) -> str:
            value = part.median(f"{kind}/{size}", system, figure)
            return mebibytes(value) if figure == "bytes" else cell_text(value, spec)

        sizes = sorted({size for kind, _, _ in columns.values() for size in part.sizes(kind)})
        rows = [[f"{size:,}", *(cell(size, *column) for column in columns.values())] for size in sizes]
        yield from table([head, *columns], rows)

    return render


def failover(parts: Parts) -> Iterator[str]:
    """Show the median and the maximum time of a trial, and the totals of all trials."""
    part = _part(parts, "failover")
    rows = []
    for work, fault in FAULTS.items():
        for system, client in FAILOVER_CLIENTS.items():
            if gaps := part.values(work, system, "gap_seconds"):
                totals = [f"{sum(part.values(work, system, name)):,.0f}" for name in ("writes", "lost", "errors")]
                rows.append([fault, client, f"{percentile(gaps, 50):.2f}", f"{max(gaps):.2f}", *totals])
    head = ["Primary", "System and client", "Median (s)", "Max (s)", "Acknowledged", "Lost", "Errors"]
    yield from table(head, rows, text_columns=2)


def scaling(parts: Parts) -> Iterator[str]:
    """Summarize each dimension, and name its offenders."""
    samples = _part(parts, "scaling").samples
    rows = []
    for summary in [sample for sample in samples if sample.work == "all"]:
        offenders = [
            f"{sample.work}: {sample.figures['ratio']:.1f} instead of {sample.figures['allowed']:.0f}"
            for sample in samples
            if sample.system == summary.system and sample is not summary
        ]
        figures = f"{summary.figures['comparisons']:,.0f}", f"{summary.figures['worst']:.1f}"
        rows.append([summary.system, "; ".join(offenders) or "none", *figures])
    yield from table(["Dimension", "Offenders", "Comparisons", "Highest ratio / allowed"], rows, text_columns=2)


def beside_baseline(name: str, works: Mapping[str, tuple[str, str]], parts: Parts) -> Iterator[str]:
    rows = []
    for work, labels in works.items():
        pair = [sample for sample in _part(parts, name).samples if sample.work == work]
        if pair:
            ((figure, measured),), ((_, baseline),) = (sample.figures.items() for sample in pair)
            cells = [
                f"{mebibytes(value)} MiB" if figure == "bytes" else f"{1000 * value:,.1f} ms"
                for value in (measured, baseline)
            ]
            rows.append([*labels, *cells, quotient(*cells)])
    yield from table(["Case", "Compared with", "Cost", "Baseline", "Ratio"], rows, text_columns=2)


def durability(parts: Parts) -> Iterator[str]:
    """Report the total. A run stores no results if an acknowledged write is missing (see proof.py)."""
    total = sum(part.proof.get("acknowledged", 0) for part in parts.values())
    if total:
        yield f"All {total:,} acknowledged writes were in the logs of a quorum."


def _part(parts: Parts, name: str) -> Part:
    return parts.get(name, Part({}))


START_COLUMNS = {
    "One node": ("start", "kvnode", "seconds"),
    "After checkpoint": ("start", "kvnode rdb", "seconds"),
    "All three": ("start", "kvnode all", "seconds"),
    "Redis, AOF": ("start", "redis", "seconds"),
    "Redis, rewritten AOF": ("start", "redis rdb", "seconds"),
}
MEMORY_COLUMNS = {
    "Leader": ("memory", "kvnode", "bytes"),
    "Follower": ("memory", "kvnode follower", "bytes"),
    "After restart": ("memory", "kvnode restarted", "bytes"),
    "Redis": ("memory", "redis", "bytes"),
}
MISSED_COLUMNS = {
    "kvnode (s)": ("missed", "kvnode", "seconds"),
    "Redis (s)": ("missed", "redis", "seconds"),
    "kvnode (MiB)": ("missed", "kvnode", "bytes"),
    "Redis (MiB)": ("missed", "redis", "bytes"),
}
GROWTH_COLUMNS = {
    "kvnode, insert": ("new", "kvnode", "microseconds"),
    "kvnode, overwrite": ("overwrite", "kvnode", "microseconds"),
    "Redis, insert": ("new", "redis", "microseconds"),
    "Redis, overwrite": ("overwrite", "redis", "microseconds"),
}

BLOCKS: dict[str, Block] = {
    "environment": environment,
    "durability": durability,
    "valkey": partial(beside_valkey, {"valkey": VALKEY_WORKLOADS, "collections": COLLECTION_WORKLOADS}),
    "leases": partial(beside_valkey, {"leases": READ_WORKLOADS}),
    "queues": partial(beside_valkey, {"queues": QUEUE_WORKLOADS}),
    "delays": delays,
    "delayed_catch_up": delayed_catch_up,
    "shape_memory": shape_memory,
    "shape_rates": shape_rates,
    "waiters": waiters,
    "feed": feed,
    "deliveries": deliveries,
    "security": security,
    "import": imports,
    "follow": follows,
    "standby": standby,
    "recover": recoveries,
    "eviction": evictions,
    "one_key": one_key_recoveries,
    "all_keys": jobs_on_all_keys,
    "archive": archive,
    "archive_memory": archive_memory,
    "branch": branch,
    "collection_growth": collection_growth,
    "collection_memory": collection_memory,
    "throughput": set_throughput,
    "latency": set_latency,
    "workloads": workloads,
    "failover": failover,
    "start": by_size("start", "Keys", START_COLUMNS),
    "memory": by_size("start", "Keys", MEMORY_COLUMNS),
    "missed": by_size("missed", "Writes missed", MISSED_COLUMNS),
    "background": background,
    "join": joins,
    "checkpoints": checkpoint_cost,
    "growth": by_size("growth", "Keys", GROWTH_COLUMNS, ".1f"),
    "scaling": scaling,
    "store_costs": partial(beside_baseline, "store_costs", STORE_COSTS),
    "cliffs": partial(beside_baseline, "cliffs", cliffs.LABELS),
}
"""The generated blocks of the pages, by the name in their opening comment."""
