"""Turns the changes of a page into the steps of one transaction.

A step is a list of rows `[db, verb, key, argument, …]` for effects.lua, or a command that no script can run. Lua's
numbers are doubles, so those that may be large travel as text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from kvclient.feed import Change
from kvclient.migration.pieces import STANDBY_MARKER, MigrationError
from kvclient.migration.standby.parking import parked

LUA_ARGUMENTS_MAX = 7_000
"""Lua cannot pass 8,000 arguments. effects.lua divides longer commands, but a stream's entry cannot be divided."""
_UNCHANGED = {
    *("SET", "UPD", "APPEND", "SETRANGE", "DEL", "PERSIST", "RENAME", "FLUSHDB", "FLUSHALL", "READY", "HSET", "HDEL"),
    *("LPUSH", "RPUSH", "LPOP", "RPOP", "LSPLICE", "LREM", "SADD", "SREM", "ZADD", "ZREM", "ZREMRANGE"),
    *("XTRIM", "XDEL", "XGROUP", "XDELGROUP", "XCONSUMER", "XDELCONSUMER", "XACK", "XACKFIRST"),
}


class Native(NamedTuple):
    """A command that is sent outside the script. `is_loading` says that it continues the loading of a stream."""

    db: int
    command: tuple[Any, ...]
    is_loading: bool = False


Rows = list[tuple[Any, ...]]


class Steps:
    """What a standby must run for some changes. Raises MigrationError for a change that it cannot apply.

    `rows` has one more item than `natives`, and they alternate. `field_ttls` holds the hashes in which a field gets a
    TTL, which is left out unless `takes_field_ttls` is set. `delivered_ms` is the latest time of a pending entry."""

    def __init__(self, changes: Sequence[Change] = (), *, takes_field_ttls: bool = False) -> None:
        self.rows: list[Rows] = [[]]
        self.natives: list[Native] = []
        self.field_ttls: dict[tuple[int, bytes], None] = {}
        self.delivered_ms = 0
        self.db_max = max((change.db for change in changes), default=0)
        self._takes_field_ttls = takes_field_ttls
        for change in changes:
            if change.key == STANDBY_MARKER:
                continue
            if change.verb in _UNCHANGED:
                self.rows[-1].append((change.db, change.verb, change.key or b"", *change.args))
            else:
                self._add(change.db, change.verb, change.key or b"", change.args)

    def add_native(self, native: Native) -> None:
        self.natives.append(native)
        self.rows.append([])

    def _add(self, db: int, verb: str, key: bytes, args: tuple[Any, ...]) -> None:
        if verb == "EXPIREAT":
            args = (b"%d" % parked(args[0]),)
        elif verb in ("HEXPIREAT", "HPERSIST"):
            if verb == "HEXPIREAT":
                self.field_ttls[db, key] = None
                args = tuple(b"%d" % parked(int(each)) if at % 2 else each for at, each in enumerate(args))
            if not self._takes_field_ttls:
                return
        elif verb == "XSETID":
            args = args[0], b"%d" % args[1], args[2]
        elif verb == "XCLAIM":
            self.delivered_ms = max(self.delivered_ms, args[2])
            args = *args[:2], b"%d" % args[2], *args[3:]
        elif verb not in ("XADD", "XLOAD"):
            raise MigrationError(f"the change feed has the verb {verb}, which cannot be applied; upgrade kvclient")
        elif len(args) > LUA_ARGUMENTS_MAX:
            self.add_native(Native(db, (b"XADD", key, *args), verb == "XLOAD"))
            return
        self.rows[-1].append((db, verb, key, *args))
