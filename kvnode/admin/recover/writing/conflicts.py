"""Finds what the log cannot settle, before a recovery writes anything.

A conflict is a counter that has restarted, or a queue whose elements name keys that will not be written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from kvclient.migration.pieces import HASH, LIST, SET, STRING, ZSET
from kvclient.migration.servers.server import Server
from kvclient.wire import pack
from kvnode.admin.recover.finding.point import RecoveryPoint
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.counters import Restart
from kvnode.admin.recover.lost.named_keys import Named, NamedKeys
from kvnode.admin.recover.values import Rows, StoredKey
from kvnode.admin.recover.writing.for_branch import ForBranch
from kvnode.node.cache.rules import CacheRules


class OnConflict(Enum):
    """The values of --on-conflict."""

    ASK = "ask"
    WRITE = "write"
    BRANCH = "branch"
    WARN = "warn"
    """This stands for --yes without that option. It writes all but the queues whose data is skipped as cache."""


class WithoutData(NamedTuple):
    """A queue, the number of the keys or fields that it names in vain, and the first of those keys."""

    queue: Name
    missing: int
    example: bytes
    is_cache: bool


@dataclass(slots=True)
class Conflicts:
    restarts: list[Restart] = field(default_factory=list)
    without_data: list[WithoutData] = field(default_factory=list)
    is_complete: bool = True
    """All elements of the queues were looked up."""

    def __bool__(self) -> bool:
        return bool(self.restarts or self.without_data)


class DataCheck:
    """Checks that each lost queue ends up beside the keys that it names, in the cluster or in the branch."""

    def __init__(self, server: Server, lost: Rows, for_branch: ForBranch, skipped: CacheRules) -> None:
        self._server, self._lost, self._for_branch, self._skipped = server, lost, for_branch, skipped

    def add_to(self, conflicts: Conflicts, point: RecoveryPoint) -> None:
        self._named = named = NamedKeys(point, self._queues())
        now_ms = self._server.now_ms()
        conflicts.is_complete = named.is_complete
        needs = {row[:2]: keys for row in self._queues() if (keys := named.of(row, now_ms))}
        needed = {(queue[0], each.key) for queue, keys in needs.items() for each in keys}
        written = needed.intersection(row[:2] for row in self._lost(STRING, HASH)) if needed else needed
        for queue, keys in needs.items():
            if missing := [*self._missing(queue, keys, written)]:
                is_cache = self._is_cache(queue[0], missing[0].key) and not self._for_branch.has(*queue)
                conflicts.without_data.append(WithoutData(queue, len(missing), missing[0].key, is_cache))

    def _is_cache(self, db: int, key: bytes) -> bool:
        return self._skipped.covers(db, key, (db, key) in self._named.expires_ms)

    def _queues(self) -> Iterable[StoredKey]:
        """Yield the lost queues. If keys go to a branch, sets count too, because their ids would name new records."""
        return self._lost(LIST, ZSET, *[SET] * bool(self._for_branch))

    def _missing(self, queue: Name, keys: list[Named], written: set[Name]) -> Iterator[Named]:
        db, for_branch = queue[0], self._for_branch
        is_for_branch = for_branch.has(*queue)
        unknown = []
        for each in keys:
            if for_branch.has(db, each.key) != is_for_branch:
                yield each
            elif (db, each.key) not in written:
                if not is_for_branch:
                    unknown.append(each)
                elif not self._is_cache(db, each.key):  # A branch gets the cache keys too.
                    yield each
        asks = [pack((b"HEXISTS", *each) if each.field else (b"EXISTS", each.key)) for each in unknown]
        yield from (each for each, reply in zip(unknown, self._server.each(db, asks), strict=True) if reply != 1)
