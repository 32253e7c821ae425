"""The key space: what the log says once its entries are applied.

Each effect has a function that says what it does to its key, here or with its type (types/). A leader goes through the
same ones when it evaluates a command (evaluation.py), so its key space cannot come out differently from that of those
who replay the log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvnode import versions
from kvnode.invariant import InvariantError
from kvnode.store.contents import Contents
from kvnode.store.effects import Entry
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from kvnode.store.script_sources import LoadedScripts
from kvnode.store.types.interface import Effect, existing
from kvnode.store.types.table import TYPES


class KeySpace(Contents):
    """The replicated state, which only effects change.

    `level` is the cluster version. `scripts` holds the scripts of SCRIPT LOAD. FLUSHALL changes neither."""

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        super().__init__(limits)
        self.level = 0
        self.scripts = LoadedScripts()
        self.on_script_flush: Callable[[], None] = lambda: None

    def raise_level(self, level: int) -> None:
        """Safety: the cluster version never decreases."""
        if level > self.level:
            self.level = level

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply the effects of `entries` in order.

        Raises InvariantError for an effect that cannot have happened (UPD, DEL or APPEND of a key that is not there) or
        that is unknown: this node and the one that logged it do not hold the same state, or not the same version.
        """
        try:
            touched_before = len(self._touched)
            self.apply_all(entries)
            self.limit_touched(len(self._touched) - touched_before)
        except (LookupError, TypeError, ValueError) as error:
            raise InvariantError(f"malformed entry in {entries!r:.200}") from error

    def apply_all(self, entries: Sequence[Entry]) -> None:
        """What `apply` does, without the care that it takes."""
        for entry in entries:
            verb: str = entry[0]
            if len(entry) == 3 and not self._watching:
                # Nearly all are SET, UPD or EXPIREAT. Named types make these lines a third of the instructions of a
                # pattern.
                key: bytes = entry[1]
                dict_ = self.values.of(key)
                if verb == "SET":
                    value: bytes = entry[2]
                    count = len(dict_)
                    dict_[key] = value
                    if len(dict_) != count:  # rather than asking first: with many keys each look costs as much
                        self._touched.append(key)
                    elif self.deadlines.count:
                        self.deadlines.put(key, 0)
                    continue
                if verb == "UPD" and key in dict_:
                    value = entry[2]
                    dict_[key] = value
                    continue
                if verb == "EXPIREAT" and key in dict_:
                    deadline_ms: int = entry[2]
                    self.raise_level(versions.HASHES_AND_EXPIRY)
                    self.deadlines.put(key, deadline_ms)
                    continue
            self.take(entry)

    def take(self, entry: Entry) -> None:
        """Apply one; of those that `apply` raises, only InvariantError."""
        effect = EFFECTS.get(entry[0])
        if effect is None:
            raise InvariantError(f"cannot apply entry: {entry!r:.200}")
        self.raise_level(effect.level)
        effect.apply(self, entry)


def _del(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key = entry
    keyspace.put(key, None)


def _expireat(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key, deadline_ms = entry
    keyspace.put_deadline(key, deadline_ms)


def _persist(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key = entry
    keyspace.put_deadline(key, 0)


def _rename(keyspace: KeySpace, entry: Entry) -> None:
    value = existing(keyspace, entry)
    _, source, target = entry
    deadline_ms = keyspace.deadline(source)
    keyspace.put(source, None)
    keyspace.put(target, value, deadline_ms)


def _tx(keyspace: KeySpace, entry: Entry) -> None:
    _, effects = entry
    for effect in effects:
        if effect[0] == "TX":
            raise InvariantError(f"unexpected nested entry: {entry!r:.200}")
    keyspace.apply_all(effects)


def _flushall(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry
    keyspace.throw_away(keyspace.put_aside())


def _nothing(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry


def _level(keyspace: KeySpace, entry: Entry) -> None:
    _, level = entry
    if level > versions.SUPPORTED:
        raise InvariantError(f"the data needs cluster version {level}, which only a newer kvnode release supports")
    keyspace.raise_level(level)


def _script_load(keyspace: KeySpace, entry: Entry) -> None:
    _, source = entry
    keyspace.scripts.add(source)


def _script_flush(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry
    keyspace.scripts = LoadedScripts()
    keyspace.on_script_flush()


KEY_EFFECTS: Final[dict[str, Effect]] = {
    **{verb: effect for type_ in TYPES.values() for verb, effect in type_.effects.items()},
    "EXPIREAT": Effect(_expireat, "bn", level=1),
    "PERSIST": Effect(_persist, "b", level=1),
    "DEL": Effect(_del, "b"),
}
"""Each changes one key, and needs nothing but what that key held before."""
MARKERS: Final[dict[str, Effect]] = {
    "NOOP": Effect(_nothing, ""),
    "CHECKPOINT": Effect(_nothing, "", level=1),
    "LEVEL": Effect(_level, "n", level=1),
    "VERSION": Effect(_level, "n"),
}
"""They change no key, and are in no TX."""
SCRIPT_EFFECTS: Final[dict[str, Effect]] = {
    "SCRIPTLOAD": Effect(_script_load, "b", level=versions.SHARED_SCRIPTS),
    "SCRIPTFLUSH": Effect(_script_flush, "", level=versions.SHARED_SCRIPTS),
}
EFFECTS: Final[dict[str, Effect]] = {
    **KEY_EFFECTS,
    **SCRIPT_EFFECTS,
    "RENAME": Effect(_rename, "bb", level=versions.RENAME_EFFECT),
    "FLUSHALL": Effect(_flushall, ""),
    **MARKERS,
    "TX": Effect(_tx, ""),
}
