"""Finds the flushes in a log, and tells those of a cache from those that removed other keys."""

from __future__ import annotations

from collections.abc import Iterator

from kvnode.admin.history.history import History
from kvnode.admin.recover.finding.removals import Effects, removed_by
from kvnode.admin.recover.finding.selection import Scope
from kvnode.node.cache.rules import CacheRules
from kvnode.store.database import DATABASES
from kvnode.store.effects import unwrap
from kvnode.store.setting_names import config_in
from kvnode.store.verbs import added_by, effects_in, flushed_by, key_of


class CacheUse:
    """Follows the declaration of cache keys through a log, and notes which databases have held other keys too."""

    def __init__(self) -> None:
        self.rules = CacheRules({})
        self._settings: dict[bytes, bytes] = {}
        self._mixed: set[int] = set()

    def apply(self, effects: Effects) -> None:
        """Add the effects of the next entry, or of a checkpoint's block."""
        timed = None
        for db, effect in effects:
            verb = effect[0]
            if verb == "SETTING":
                self._settings = {name: each for name, each in (self._settings | dict([effect[1:]])).items() if each}
                self.rules = CacheRules(config_in(self._settings))
            elif verb in ("FLUSHALL", "FLUSHDB"):
                self._mixed.difference_update(flushed_by(db, effect))
            elif db not in self._mixed and (verb == "SET" or added_by(effect)):
                if timed is None:
                    timed = {(number, key_of(each)) for number, each in effects if each[0] == "EXPIREAT"}
                if not self.rules.covers(db, key_of(effect), (db, key_of(effect)) in timed):
                    self._mixed.add(db)

    def is_cache(self, flushed: set[int]) -> bool:
        """Return whether a FLUSHDB of these databases removes nothing but cache keys."""
        if len(flushed) == DATABASES or not self.rules.is_declared:
            return False
        return all(db not in self._mixed or self.rules.covers_all(db) for db in flushed)


def flush_name(flushed: set[int], scope: Scope) -> str:
    """Describe a flush of these databases, or return "" if `scope` has none of them."""
    if not flushed or scope.db not in (None, *flushed):
        return ""
    return "FLUSHALL" if len(flushed) == DATABASES else f"FLUSHDB of database {', '.join(map(str, sorted(flushed)))}"


def flush_seqs(source: History, scope: Scope) -> list[int]:
    """Return the flushes that may be the mistake. Those of a cache count only if there is no other, or on request."""
    names = {
        seq: name
        for record in source.records()
        if b"FLUSH" in record.raw
        for seq, entry in enumerate(record.entries, record.first_seq)
        if (name := flush_name(removed_by(effects_in(entry)).flushed, scope))
    }
    if len(names) < 2 or scope.includes_cache or {*names.values()} == {"FLUSHALL"}:
        return [*names]
    return sorted(names.keys() - _cache_flushes(source)) or [*names]


def _cache_flushes(source: History) -> Iterator[int]:
    cache = CacheUse()
    for block in source.state.blocks() if source.state else ():
        cache.apply([*map(unwrap, block)])
    for record in source.records():
        may_flush = b"FLUSH" in record.raw
        for seq, effects in enumerate(map(effects_in, record.entries), record.first_seq):
            if may_flush and (flushed := removed_by(effects).flushed) and cache.is_cache(flushed):
                yield seq
            cache.apply(effects)
