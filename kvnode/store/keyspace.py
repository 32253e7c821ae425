"""The keyspace: the state that results from applying the log.

The leader applies the same effects when it executes a command, so its state cannot differ from a replay of its log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from kvnode import versions
from kvnode.invariant import InvariantError
from kvnode.membership import Membership
from kvnode.store.contents import Contents
from kvnode.store.database import DATABASES
from kvnode.store.effects import Effect, Entry, existing
from kvnode.store.libraries import Library
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from kvnode.store.script_sources import sha_of
from kvnode.store.setting_names import is_deletion
from kvnode.store.types.registry import TYPES
from kvnode.store.use_counts import UseCounts


class KeySpace(Contents):
    """The state that results from applying the log.

    `version` is the cluster version. `identity` is the cluster identity, or "" if none has been logged."""

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        super().__init__(limits)
        self.version = 0
        self.identity = ""
        self.membership: Membership | None = None
        self.on_script_flush: Callable[[], None] = lambda: None
        self.uses: UseCounts | None = None
        """This exists only while a cache is declared."""

    def raise_version(self, version: int) -> None:
        """Safety: the cluster version never decreases."""
        if version > self.version:
            self.version = version

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply entries in order.

        Raises InvariantError for an entry that is unknown or impossible, such as the DEL of a missing key. This node's
        state or release then differs from that of the node that logged it."""
        try:
            self.apply_unchecked(entries)
        except (LookupError, TypeError, ValueError) as error:
            raise InvariantError(f"malformed entry in {entries!r:.200}") from error
        self.limit_unmerged()

    def apply_unchecked(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            verb: str = entry[0]
            if verb == "SET" and len(entry) == 3:  # the hot path
                self.put(entry[1], entry[2], 0)
            else:
                self.apply_entry(entry)

    def apply_entry(self, entry: Entry) -> Any:
        """Apply one entry and return its effect's result."""
        effect = EFFECTS.get(entry[0])
        if effect is None:
            raise InvariantError(f"cannot apply entry: {entry!r:.200}")
        self.raise_version(effect.version)
        return effect.apply(self, entry)


def _del(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key = entry
    keyspace.put(key, None)


def _empty(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key, _count = entry
    keyspace.put(key, None)


def _expireat(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key, expires_ms = entry
    keyspace.put_expiry(key, expires_ms)


def _persist(keyspace: KeySpace, entry: Entry) -> None:
    existing(keyspace, entry)
    _, key = entry
    keyspace.put_expiry(key, 0)


def _rename(keyspace: KeySpace, entry: Entry) -> None:
    _, source, target = entry
    value, expires_ms = existing(keyspace, entry), keyspace.expires_ms(source)
    keyspace.put(source, None)
    keyspace.put(target, value, expires_ms)
    keyspace.index_fields(target)


def _tx(keyspace: KeySpace, entry: Entry) -> None:
    _, effects = entry
    for effect in effects:
        if effect[0] == "TX":
            raise InvariantError(f"unexpected nested entry: {entry!r:.200}")
    keyspace.apply_unchecked(effects)


def _in(keyspace: KeySpace, entry: Entry) -> None:
    _, number, effect = entry
    if type(number) is not int or not 0 < number < DATABASES or effect[0] not in DATABASE_EFFECTS:
        raise InvariantError(f"cannot apply entry: {entry!r:.200}")
    keyspace.select(number)
    try:
        keyspace.apply_entry(effect)
    finally:
        keyspace.select(0)


def _flushdb(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry
    keyspace.flush_selected()


def _flushall(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry
    keyspace.flush()


def _nothing(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry


def _message(keyspace: KeySpace, entry: Entry) -> None:
    _, _channel, _payload = entry


def _version(keyspace: KeySpace, entry: Entry) -> None:
    _, version = entry
    if version > versions.SUPPORTED:
        raise InvariantError(f"the data needs cluster version {version}, which only a newer kvnode release supports")
    keyspace.raise_version(version)


def _identity(keyspace: KeySpace, entry: Entry) -> None:
    """Safety: the first identity stays. A leader may log another one before it has applied the first."""
    _, identity, *version = entry
    if version:
        _version(keyspace, ("VERSION", *version))
    keyspace.identity = keyspace.identity or str(identity, "ascii", "replace")


def _members(keyspace: KeySpace, entry: Entry) -> None:
    keyspace.membership = Membership.parse(entry)


def _setting(keyspace: KeySpace, entry: Entry) -> None:
    _, name, value = entry
    settings = {**keyspace.settings, name: value}
    if is_deletion(name, value):
        del settings[name]
    keyspace.replace_settings(settings)


def _script_load(keyspace: KeySpace, entry: Entry) -> None:
    _, source = entry
    keyspace.put_script(sha_of(source), source)


def _script_flush(keyspace: KeySpace, entry: Entry) -> None:
    (_,) = entry
    keyspace.flush_scripts()
    keyspace.on_script_flush()


def _function_load(keyspace: KeySpace, entry: Entry) -> None:
    keyspace.put_library(entry[1], Library(entry))


def _function_delete(keyspace: KeySpace, entry: Entry) -> None:
    _, name = entry
    keyspace.put_library(name, None)


KEY_EFFECTS: Final[dict[str, Effect]] = {
    **{verb: effect for type_ in TYPES.values() for verb, effect in type_.effects.items()},
    "EXPIREAT": Effect(_expireat, "key deadline_ms:int", version=versions.HASHES_AND_EXPIRY),
    "PERSIST": Effect(_persist, "key", version=versions.HASHES_AND_EXPIRY),
    "DEL": Effect(_del, "key", deletes=True),
    "EVICT": Effect(_del, "key", version=versions.EVICTION, deletes=True),
    "EMPTY": Effect(_empty, "key count:int", version=versions.DELETION_CAUSES, deletes=True, removes_count=True),
    "RENAMED": Effect(_del, "key", version=versions.DELETION_CAUSES, deletes=True),
}
"""Safety: each of these changes one key and depends only on that key, so checkpoints can fold keys separately."""
DATABASE_EFFECTS: Final[dict[str, Effect]] = {
    **KEY_EFFECTS,
    "RENAME": Effect(_rename, "key target", version=versions.RENAME_EFFECT),
    "FLUSHDB": Effect(_flushdb, version=versions.DATABASES),
}
"""These act on database 0, unless they are wrapped as ("IN", number, effect). No other entry is ever wrapped."""
MARKERS: Final[dict[str, Effect]] = {
    "NOOP": Effect(_nothing),
    "CHECKPOINT": Effect(_nothing, version=versions.CHECKPOINTS),
    "LEVEL": Effect(_version, "level:int", version=1),
    "VERSION": Effect(_version, "version:int"),
    "IDENTITY": Effect(_identity, "identity version:int", optional=1, version=versions.IDENTITIES),
    "MEMBERS": Effect(
        _members, "members_seq:int voters learner removed leaving", optional=1, version=versions.MEMBERSHIP
    ),
}
"""These change no key and are never part of a TX."""
SCRIPT_EFFECTS: Final[dict[str, Effect]] = {
    "SCRIPTLOAD": Effect(_script_load, "source", version=versions.SHARED_SCRIPTS),
    "SCRIPTFLUSH": Effect(_script_flush, version=versions.SHARED_SCRIPTS),
}
LIBRARY_EFFECTS: Final[dict[str, Effect]] = {
    "FUNCTIONLOAD": Effect(_function_load, "library source functions", repeated=3, version=versions.FUNCTIONS),
    "FUNCTIONDELETE": Effect(_function_delete, "library", version=versions.FUNCTIONS),
}
MESSAGE_EFFECTS: Final[dict[str, Effect]] = {
    "PUBLISH": Effect(_message, "channel message", version=versions.MESSAGES),
    "SPUBLISH": Effect(_message, "channel message", version=versions.MESSAGES),
}
"""These change nothing. Each node delivers them to its subscribers once their record is applied."""
EFFECTS: Final[dict[str, Effect]] = {
    **DATABASE_EFFECTS,
    **MESSAGE_EFFECTS,
    **SCRIPT_EFFECTS,
    **LIBRARY_EFFECTS,
    "SETTING": Effect(_setting, "name value", version=versions.SETTINGS),
    "FLUSHALL": Effect(_flushall),
    **MARKERS,
    "TX": Effect(_tx),
    "IN": Effect(_in, version=versions.DATABASES),
}
