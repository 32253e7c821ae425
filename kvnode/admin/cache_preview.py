"""Finds what a declaration of cache keys would cover, before `kvnode config` logs it."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any

from kvclient import KVError, PermissionDenied
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.cache_groups import Group, merged
from kvnode.admin.cluster.connection import Connection
from kvnode.admin.cluster.connector import OutOfReach, is_unsupported
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LeaderState, LiveCluster
from kvnode.admin.cluster.retrying import PATIENCE_S
from kvnode.admin.cluster_config import read
from kvnode.admin.errors import NotYet, Refusal
from kvnode.config.cache_settings import NO_CACHE_POLICY_YET, NO_EVICTION_YET
from kvnode.config.parsing import clean
from kvnode.config.settings import SETTINGS
from kvnode.node.cache.rules import CacheRules

PART_TIMEOUT_S = 30.0
"""A busy node with ten million keys needs seconds for each part."""


@dataclass(slots=True)
class Coverage:
    """The number of all keys, and of those that would be cache keys.

    `groups` describes the latter, unless the node is too old for that. Among them, `queues` has examples of queues, and
    `locks` has patterns for locks and logins. `kept_queues` stay only because they have no TTL."""

    has_limit: bool
    total: int = 0
    keys: int = 0
    memory: int = 0
    queues: set[tuple[int, bytes]] = field(default_factory=set)
    kept_queues: set[tuple[int, bytes]] = field(default_factory=set)
    locks: set[str] = field(default_factory=set)
    groups: list[Group] = field(default_factory=list)
    rules: CacheRules = field(default_factory=lambda: CacheRules({}))
    """The declaration after the change."""
    dropped: dict[str, list[str]] = field(default_factory=dict)
    """The databases or patterns that each changed setting would lose."""

    @property
    def is_risky(self) -> bool:
        """Whether jobs, locks or logins may be lost. An exemption also protects locks that nobody holds right now."""
        drops_exemption = self.rules.is_declared and "cache_exempt_keys" in self.dropped
        return bool(self.queues or self.kept_queues or self.locks or drops_exemption)


def may_widen(changes: Mapping[str, str]) -> bool:
    """Return whether new values of the cache settings can make more keys evictable."""
    narrowing = "cache_exempt_keys", "cache_policy"
    return any(name in narrowing or value.lower() != SETTINGS[name].default for name, value in changes.items())


def coverage_of(cluster: LiveCluster, changes: Mapping[str, str], show: Callable[[str], None]) -> Coverage:
    """Count the keys that would be cache keys after `changes` to the settings.

    Raises Refusal if a value is invalid, and Failure if the cluster is not available."""
    found = cluster.retrier.repeat(lambda: _count(cluster, changes, show), PATIENCE_S)
    leader = cluster.state().leader.node
    old = CacheRules(
        {name: each[leader].value for name, each in read(cluster).settings.items() if leader in each}
    ).values
    found.rules = new = CacheRules(old | {name: clean(value) for name, value in changes.items()})
    found.groups = merged(found.groups)
    if not found.keys:
        found.kept_queues.clear()
    for name in sorted(changes.keys() - {"cache_policy", "maxmemory_policy"}):
        if dropped := [word for word in old.get(name, "").split() if word not in new.values.get(name, "").split()]:
            found.dropped[name] = dropped
    return found


def _count(cluster: LiveCluster, changes: Mapping[str, str], show: Callable[[str], None]) -> Coverage:
    """Make one attempt to count the cache keys.

    A cursor is valid only at its node, so each attempt holds one connection and starts over."""
    state = cluster.state()
    if state.view.cluster_version < versions.EVICTION:
        raise Refusal(NO_EVICTION_YET)
    if state.view.cluster_version < versions.CACHE_POLICIES and "cache_policy" in changes:
        raise Refusal(f"cache_policy: {NO_CACHE_POLICY_YET}")

    words = [os.fsencode(word) for pair in changes.items() for word in pair]
    found = Coverage(has_limit=state.leader.maxmemory_bytes > 0)
    try:
        with closing(_connect(cluster, state)) as connection:
            _add_parts(found, connection, words, show)
    except PermissionDenied as error:
        raise Refusal(f"{error.text}; pass another --user, or change this one's rules") from None
    except KVError as error:
        if error.code == "ERR" and not is_unsupported(error):
            raise Refusal(error.text.removeprefix("ERR ")) from None
        raise NotYet(f"cannot count the cache keys ({error.reason}); nothing was changed") from None
    # An empty queue is no key, so only the node of a waiting worker knows it.
    for id in sorted(state.addresses.keys() - {connection.info.node}):
        with suppress(KVError), closing(cluster.connector.connect(state.addresses[id], REQUEST_TIMEOUT_S)) as other:
            queues, _, kept_queues, _ = _ask(other, 0, words)[4:]
            found.queues.update(map(tuple, queues))
            found.kept_queues.update(map(tuple, kept_queues))
    return found


def _connect(cluster: LiveCluster, state: LeaderState) -> Connection:
    """Connect to the member that will count the keys.

    Prefer the leader, whose data is current. A tunnel may lead only to one of its followers."""
    leader = state.leader.node
    followers = [id for id, info in state.infos.items() if id != leader and info.leader == leader]
    *preferred, last = (state.addresses[id] for id in (leader, *followers))
    for address in preferred:
        with suppress(OutOfReach):
            return cluster.connector.connect(address, REQUEST_TIMEOUT_S)
    return cluster.connector.connect(last, REQUEST_TIMEOUT_S)


def _add_parts(found: Coverage, connection: Connection, words: list[bytes], show: Callable[[str], None]) -> None:
    cursor = 0
    while True:
        cursor, total, keys, memory, queues, locks, kept_queues, groups = _ask(connection, cursor, words)
        found.total, found.keys, found.memory = found.total + total, found.keys + keys, found.memory + memory
        found.queues.update(map(tuple, queues))
        found.kept_queues.update(map(tuple, kept_queues))
        found.groups += (Group(db, pattern, type.decode(), *rest) for db, pattern, type, *rest in groups)
        found.locks.update(pattern.decode() for pattern in locks)
        show(f"checking which keys the cache would cover: {found.total:,} so far")
        if not cursor:
            return


def _ask(connection: Connection, cursor: int, words: list[bytes]) -> Any:
    if connection.info.cluster_version_supported < versions.CACHE_POLICIES:  # Release 0.6.0 cannot describe the keys.
        return [*connection.execute(command("CONFIG", "CACHEKEYS", cursor, *words), PART_TIMEOUT_S), [], []]
    return connection.execute(command("CONFIG", "CACHEKEYS", cursor, "DESCRIBE", *words), PART_TIMEOUT_S)
