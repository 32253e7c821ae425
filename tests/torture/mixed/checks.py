"""Checks what the application of a mixed run has seen. Each check raises Violation on failure."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Any

import msgpack
import redis

from kvnode.store.commands.receipts import RECEIPTS
from tests.support.cluster.harness import eventually
from tests.torture.checks import FAULTS_SHOWN, Entries, require
from tests.torture.mixed.application import COUNTERS, LASTING_PAGE, LIST, PAGE_PREFIX, RECORDED, SORTED_SET

KEYLESS = {"NOOP", "CHECKPOINT", "IDENTITY", "VERSION", "MEMBERS", "SETTING", "SCRIPTLOAD"}

Changes = Sequence[Sequence[Any]]


def check_jobs(client: redis.Redis, owed: set[bytes], dropped: Mapping[bytes, str]) -> None:
    """Check that each job is recorded, queued or in a receipt. No worker may be running."""
    reads = client.pipeline().smembers(RECORDED).lrange(LIST, 0, -1).zrange(SORTED_SET, 0, -1).hvals(RECEIPTS)
    *places, receipts = reads.execute()
    lost = sorted(owed.difference(*places, *(msgpack.unpackb(receipt)[3] for receipt in receipts)))
    reasons = {job: dropped.get(job, "no worker received it") for job in lost[:FAULTS_SHOWN]}
    require(not lost, f"{len(lost)} jobs are lost: {reasons}")


def check_usage(client: redis.Redis) -> None:
    """Check the depths that a node reports. No worker may be running, but receipts can still return jobs."""
    before = client.llen(LIST) + client.zcard(SORTED_SET)
    report = json.loads(eventually(lambda: client.execute_command("USAGE", 0), "the census ends"))
    after = client.llen(LIST) + client.zcard(SORTED_SET)
    depth = sum(row["depth"] for row in report["queues"] if row["library"] == "sidekiq")
    require(before <= depth <= after, f"{before} to {after} jobs wait, but USAGE reports {report['queues']}")


def _effects(entry: Sequence[Any], database: int = 0) -> Iterator[tuple[Any, ...]]:
    """Yield (database, verb, key, argument, ...) for each change of a key."""
    if entry[0] == "TX":
        for effect in entry[1]:
            yield from _effects(effect)
    elif entry[0] == "IN":
        yield from _effects(entry[2], entry[1])
    elif entry[0] not in KEYLESS:
        yield database, entry[0].encode(), *entry[1:]


def check_feed(changes: Changes, entries: Entries) -> None:
    """Check that a reader got each change of the log once, in order. It may have read further."""
    logged = [
        (seq, database, *((b"DEL", rest[0]) if verb in (b"EVICT", b"EMPTY", b"RENAMED") else (verb, *rest)))
        for seq, entry in entries
        for database, verb, *rest in _effects(entry)
    ]
    read = [(seq, *effect) for seq, _, *effect in changes if seq <= entries[-1][0]]
    for expected, found in zip_longest(logged, read):
        require(found == expected, f"the feed has {found} where the log has {expected}")


def check_evictions(entries: Entries) -> None:
    """Check that only pages are evicted, apart from those that the exemption or the policy keeps at that point."""
    settings = {}
    for seq, entry in entries:
        settings |= {
            each[1]: each[2][1:] for each in (entry[1] if entry[0] == "TX" else [entry]) if each[0] == "SETTING"
        }
        is_volatile = settings.get(b"config:cache_policy", b"").startswith(b"volatile")
        kept = settings.get(b"config:cache_exempt_keys"), is_volatile and LASTING_PAGE
        for _, verb, key, *_ in _effects(entry):
            require(verb != b"EVICT" or (key.startswith(PAGE_PREFIX) and key not in kept), f"seq {seq} evicts {key!r}")


def check_copies(copies: Sequence[tuple[int, dict[bytes, bytes]]], entries: Entries) -> None:
    """Check that each copy of the counters equals the data at its cursor."""
    writes = [(seq, *effect[2:]) for seq, entry in entries for effect in _effects(entry) if effect[2] in COUNTERS]
    for cursor, copy in copies:
        expected = {key: value for seq, key, value in writes if seq <= cursor}
        require(copy == expected, f"the copy at seq {cursor} is {copy}, and the log has {expected}")


def check_pauses(changes: Changes, entries: Entries) -> None:
    """Check that no client's write is logged during a pause. The feed supplies the entries' cluster time."""
    times_ms = {seq: time_ms for seq, time_ms, *_ in changes}
    end_ms = 0
    for seq, entry in entries:
        if tuple(entry[:2]) == ("SETTING", b"client-pause"):
            end_ms = int(entry[2].partition(b" ")[2] or 0)
        elif times_ms.get(seq, end_ms) < end_ms:
            on_receipts = {verb for _, verb, key, *_ in _effects(entry) if key == RECEIPTS}
            is_redelivery = on_receipts == {b"HDEL"}
            require(is_redelivery, f"seq {seq} is logged {end_ms - times_ms[seq]} ms before a pause ends: {entry}")
