"""CONFIG CACHEKEYS, with which `kvnode config` shows what a declaration would cover before it is logged."""

from __future__ import annotations

from typing import Final

from kvclient.job_libraries import library_of
from kvclient.lock_names import exemption_for
from kvnode.node.cache.rules import CacheRules
from kvnode.node.cache.sizes import key_memory
from kvnode.node.commands.cluster_config import check_size, parse_pairs
from kvnode.node.commands.host import NodeHost
from kvnode.node.sessions.session import Session
from kvnode.node.usage.prefixes import patterns_of
from kvnode.reply import CommandError, Reply
from kvnode.store.database import Database
from kvnode.store.execution.arguments import keyword, parse_int64
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, command
from kvnode.store.setting_names import config_in
from kvnode.store.table import PARTITIONS
from kvnode.store.types.registry import type_name

SLICE_BYTES: Final = 32 * 1024
KEY_COST_BYTES: Final = 32
EXAMPLES_MAX: Final = 10
EXAMPLE_BYTES_MAX: Final = 200
GROUPS_MAX: Final = 500
"""Further keys are grouped by their shortest prefix, and after as many groups again only by their type."""


@command(
    "CONFIG|CACHEKEYS cursor [DESCRIBE] [parameter value [parameter value ...]]",
    "session no_multi",
    "Count the keys that these settings would declare as cache, in the part of this node's data at a cursor",
)
def config_cachekeys(host: NodeHost, session: Session, args: Command) -> LongCommand:
    """The reply has the next cursor or 0, the number of keys, the number and the memory of those that are covered,
    examples of covered queues with their databases, and patterns for the covered locks and logins.

    DESCRIBE adds examples of the queues that stay only because they have no TTL, and the groups of covered keys. Each
    has a database, a pattern, a type, an example, the number of keys, the number without a TTL, and their memory."""
    check_size(args)
    part = parse_int64(args[2])
    if not 0 <= part < PARTITIONS:
        raise CommandError("ERR invalid cursor")
    describes = len(args) > 3 and keyword(args[3]) == b"DESCRIBE"
    changes = parse_pairs(args[4:] if describes else args[3:], "cachekeys")
    return _count(host, part, CacheRules(config_in(host.node.settings.values) | changes), describes)


def _count(host: NodeHost, part: int, rules: CacheRules, describes: bool) -> LongCommand:
    keyspace, found = host.node.keyspace, _Found(rules)
    for number, key in [] if part else sorted(set(host.waiters.awaited_keys())):
        found.add_queue(number, key, False)
    total = work = 0
    for number, db in sorted(keyspace.databases.items()):
        keys = list(db.dicts[part]) if part < len(db.dicts) else []
        total += len(keys)
        for key in keys if rules.is_declared else ():
            if (work := work + KEY_COST_BYTES + len(key)) > SLICE_BYTES:
                work = 0
                yield
            found.add(number, db, key)
    has_more = any(part + 1 < len(db.dicts) for db in keyspace.databases.values())
    reply: list[Reply] = [part + 1 if has_more else 0, total, found.keys, found.memory]
    reply += [_examples(found.queues), [*sorted(found.locks)]]
    return [*reply, _examples(found.kept_queues), found.groups()] if describes else reply


class _Found:
    def __init__(self, rules: CacheRules) -> None:
        self.keys = self.memory = 0
        self.queues: list[tuple[int, bytes]] = []
        self.kept_queues: list[tuple[int, bytes]] = []
        self.locks: set[bytes] = set()
        self._rules = rules
        self._groups: dict[tuple[int, bytes, str], tuple[bytes, int, int, int]] = {}

    def add(self, number: int, db: Database, key: bytes) -> None:
        if (value := db.get(key)) is None:
            return
        kind, has_ttl = type_name(value), db.expiries.time_of(key) > 0
        is_queue = kind in ("list", "stream") or (kind == "zset" and not has_ttl)
        if is_queue:
            self.add_queue(number, key, has_ttl)
        if not self._rules.covers(number, key, has_ttl):
            return
        if not is_queue and library_of(key):
            self.queues.append((number, key))
        elif exemption := exemption_for(key):
            self.locks.add(exemption)
        patterns, size = patterns_of(key), key_memory(db, key)
        group = number, patterns[-1], kind
        if len(self._groups) >= GROUPS_MAX and group not in self._groups:
            group = number, patterns[0], kind
            if len(self._groups) >= 2 * GROUPS_MAX and group not in self._groups:
                group = number, b"*", kind
        example, keys, lasting, memory = self._groups.get(group) or (key[:EXAMPLE_BYTES_MAX], 0, 0, 0)
        self._groups[group] = example, keys + 1, lasting + (0 if has_ttl else 1), memory + size
        self.keys, self.memory = self.keys + 1, self.memory + size

    def add_queue(self, number: int, key: bytes, has_ttl: bool) -> None:
        if self._rules.covers(number, key, has_ttl):
            self.queues.append((number, key))
        elif self._rules.covers(number, key, True):  # It may hold only the ids of jobs, whose own keys have TTLs.
            self.kept_queues.append((number, key))

    def groups(self) -> Reply:
        return [[*group, *figures] for group, figures in self._groups.items()]


def _examples(names: list[tuple[int, bytes]]) -> Reply:
    return [[number, key[:EXAMPLE_BYTES_MAX]] for number, key in names[:EXAMPLES_MAX]]
