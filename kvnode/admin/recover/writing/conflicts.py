"""Finds what the log cannot settle, before a recovery writes anything.

A conflict is a counter that has restarted, a queue whose elements name keys that will not be written, or an undone
entry that looks like the application's own.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from kvclient.migration.pieces import HASH, LIST, SET, STRING, ZSET
from kvclient.migration.servers.server import Server
from kvclient.wire import pack
from kvnode.admin.recover.finding.point import RecoveryPoint
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.lost.counters import Restart
from kvnode.admin.recover.lost.named_keys import Named, NamedKeys
from kvnode.admin.recover.values import Rows
from kvnode.admin.recover.writing.choice import RESTART
from kvnode.admin.recover.writing.for_branch import ForBranch
from kvnode.node.cache.rules import CacheRules


class WithoutData(NamedTuple):
    """A queue, the number of the keys or fields that it names in vain, and the first of those keys."""

    queue: Name
    missing: int
    example: bytes
    is_cache: bool
    seqs: set[int]
    """The other entries that have removed those."""


@dataclass(slots=True)
class Conflicts:
    restarts: list[Restart] = field(default_factory=list)
    without_data: list[WithoutData] = field(default_factory=list)
    lookalikes: dict[Name, list[int]] = field(default_factory=dict)
    """By a queue or a deleted key, the undone entries that may be the application's."""
    is_complete: bool = True
    """All elements of the queues were looked up."""

    def __bool__(self) -> bool:
        return bool(self.restarts or self.without_data or self.lookalikes)

    def names(self) -> list[tuple[Name, str]]:
        """Return the key and the kind of each conflict."""
        return [
            *((each.name, RESTART) for each in self.restarts),
            *((each.queue, "without data") for each in self.without_data),
            *((name, "lookalike") for name in self.lookalikes),
        ]


class DataCheck:
    """Checks that each queue ends up beside the keys that it names, in the cluster or in the branch.

    `spared` returns the queues that the mistake has left in the cluster."""

    def __init__(self, server: Server, lost: Rows, spared: Rows, for_branch: ForBranch, skipped: CacheRules) -> None:
        self._server, self._lost, self._spared = server, lost, spared
        self._for_branch, self._skipped = for_branch, skipped
        # If keys are sent to a branch, sets count too, because their ids would name new records.
        self._types = LIST, ZSET, *[SET] * bool(for_branch)

    def add_to(self, conflicts: Conflicts, point: RecoveryPoint) -> None:
        named = NamedKeys(point, chain(self._lost(*self._types), self._spared(*self._types)))
        conflicts.is_complete, now_ms = named.is_complete, self._server.now_ms()
        needs = {row[:2]: keys for row in self._lost(*self._types) if (keys := named.of(row, now_ms))}
        live = {row[:2]: keys for row in self._spared(*self._types) if (keys := named.of(row, now_ms))}
        needed = {(queue[0], each.key) for queue, keys in chain(needs.items(), live.items()) for each in keys}
        cached = {name for name in needed if self._skipped.covers(*name, name in named.expires_ms)}
        lost = needed.intersection(row[:2] for row in self._lost(STRING, HASH)) if needed else needed
        in_branch = {name for name in lost | cached if self._for_branch.has(*name)}
        found: dict[Name, list[Named]] = {}
        for (db, queue), keys in needs.items():
            if self._for_branch.has(db, queue):  # A branch gets the cache keys too.
                found[db, queue] = [each for each in keys if (db, each.key) not in in_branch]
            else:
                found[db, queue] = self._not_in_cluster(db, keys, lost)
        for (db, queue), keys in live.items():
            keys = [each for each in keys if (db, each.key) in lost or (db, each.key) in cached]
            found[db, queue] = found.get((db, queue)) or self._not_in_cluster(db, keys, lost)
        for name, missing in found.items():
            if missing:
                is_cache = (name[0], missing[0].key) in cached and not self._for_branch.has(name[0], missing[0].key)
                others = {(name[0], each.key) for each in missing} - lost
                seqs = {seq for each in others for seq in named.removals.get(each, ())}
                conflicts.without_data.append(WithoutData(name, len(missing), missing[0].key, is_cache, seqs))

    def _not_in_cluster(self, db: int, keys: list[Named], lost: set[Name]) -> list[Named]:
        """Return those that go to a branch, or are neither written nor live."""
        away = [each for each in keys if self._for_branch.has(db, each.key)]
        unknown = [each for each in keys if not self._for_branch.has(db, each.key) and (db, each.key) not in lost]
        asks = [pack((b"HEXISTS", each.key, each.field) if each.field else (b"EXISTS", each.key)) for each in unknown]
        return away + [each for each, reply in zip(unknown, self._server.each(db, asks), strict=True) if reply != 1]
