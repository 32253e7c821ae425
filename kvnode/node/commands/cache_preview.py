"""CONFIG CACHEKEYS, with which `kvnode config` shows what a declaration would cover before it is logged."""

from __future__ import annotations

import re
from itertools import islice
from typing import Final

from kvnode.node.cache.rules import CacheRules
from kvnode.node.cache.sizes import key_memory
from kvnode.node.commands.cluster_config import check_size, parse_pairs
from kvnode.node.commands.host import NodeHost
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import parse_int64
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, command
from kvnode.store.setting_names import config_in
from kvnode.store.table import PARTITIONS
from kvnode.store.types.registry import type_name

SLICE_BYTES: Final = 64 * 1024
KEY_COST_BYTES: Final = 32
EXAMPLES_MAX: Final = 10
EXAMPLE_BYTES_MAX: Final = 200
# kvclient/migration/check/cache_advice.py has a copy of these three patterns, and a test compares them.
JOB_COLLECTIONS: Final = re.compile(
    rb"(?:^|:)(?:rq:|bull:|huey\.|_kombu\.|(?:unacked|queues|schedule|retry)$)|:marker$"
)
"""The hashes and sets of job libraries, which exist even while their queues are empty."""
JOB_STRINGS: Final = re.compile(rb"(?:^|:)celery-task-meta-|:stalled-check$")
LOCKS_AND_LOGINS: Final = re.compile(rb"(?<![a-z])(?:red)?(lock|mutex|sess(?:ion)?|SESSION)s?(?![a-z]|\.cached_db)")
"""Django's `cached_db` logins may be evicted, because its database has them too."""


@command(
    "CONFIG|CACHEKEYS cursor [parameter value [parameter value ...]]",
    "session no_multi",
    "Count the keys that these settings would declare as cache, in the part of this node's data at a cursor",
)
def config_cachekeys(host: NodeHost, session: Session, args: Command) -> LongCommand:
    """The reply has the next cursor or 0, the number of keys, the number and the memory of those that are covered,
    examples of covered queues with their databases, and patterns for the covered locks and logins."""
    check_size(args)
    part = parse_int64(args[2])
    if not 0 <= part < PARTITIONS:
        raise CommandError("ERR invalid cursor")
    return _count(host, part, CacheRules(config_in(host.node.settings.values) | parse_pairs(args[3:], "cachekeys")))


def _count(host: NodeHost, part: int, rules: CacheRules) -> LongCommand:
    keyspace = host.node.keyspace
    queues = [] if part else sorted({name for name in host.waiters.awaited_keys() if rules.covers(*name, False)})
    locks: set[bytes] = set()
    total = covered = memory = work = 0
    for number, db in sorted(keyspace.databases.items()):
        keys = list(db.dicts[part]) if part < len(db.dicts) else []
        total += len(keys)
        for key in keys if rules.is_declared else ():
            if (work := work + KEY_COST_BYTES + len(key)) > SLICE_BYTES:
                work = 0
                yield
            has_ttl = rules.is_volatile and db.expiries.time_of(key) > 0
            if not rules.covers(number, key, has_ttl) or (value := db.get(key)) is None:
                continue
            covered, memory = covered + 1, memory + key_memory(db, key)
            of_jobs = JOB_STRINGS if type(value) is bytes else JOB_COLLECTIONS
            if type_name(value) in ("list", "stream") or of_jobs.search(key):
                queues.append((number, key))
            elif word := LOCKS_AND_LOGINS.search(key):
                locks.add(b"*%b*" % word[1])  # The whole name of a login is a secret.
    has_more = any(part + 1 < len(db.dicts) for db in keyspace.databases.values())
    return [part + 1 if has_more else 0, total, covered, memory, _examples(queues), [*sorted(locks)]]


def _examples(names: list[tuple[int, bytes]]) -> Reply:
    return [[number, key[:EXAMPLE_BYTES_MAX]] for number, key in islice(names, EXAMPLES_MAX)]
