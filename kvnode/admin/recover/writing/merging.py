"""The commands that add elements to a live hash, set, sorted set or list. Live values, scores and TTLs win."""

from __future__ import annotations

from collections.abc import Iterator

from kvclient.migration.pieces import HASH, LIST, PIECE_ELEMENTS
from kvclient.migration.writing.building import Command
from kvnode.admin.recover.lost.loss import elements_of
from kvnode.admin.recover.values import StoredKey
from kvnode.store.effects import Entry, split


def steps_of(row: StoredKey) -> Iterator[StoredKey]:
    """Divide a value into steps of a plan. Each has one effect, and for a hash also the expiry times of its fields."""
    key, effects, times = row.name, row.effects, {}
    if row.type == LIST:
        elements = [element for effect in effects for element in effect[2:]]
        head = len(elements) - row.tail
        effects = [*split("LPUSH", key, reversed(elements[:head])), *split("RPUSH", key, elements[head:])]
    elif effects[-1][0] == "HEXPIREAT":
        times = {name: time for name, (_, time) in elements_of(effects).items() if time}
    for effect in effects:
        for at in range(2, len(effect), 2 * PIECE_ELEMENTS) if effect[0] != "HEXPIREAT" else ():
            fields = effect[at : at + 2 * PIECE_ELEMENTS]
            step: list[Entry] = [(*effect[:2], *fields)]
            if timed := sorted(times.keys() & fields[::2], key=lambda name: int(times[name])):
                step.append(("HEXPIREAT", key, *(each for name in timed for each in (name, times[name]))))
            yield StoredKey(row.db, key, row.expires_ms, step, merges=True)


def merge_commands(step: StoredKey, now_ms: int) -> list[Command]:
    verb, key, *fields = step.effects[0]
    if step.type != HASH:
        return [(b"ZADD", key, b"NX", *fields) if verb == "ZADD" else (verb.encode(), key, *fields)]
    return [
        (b"HSETEX", key, b"FNX", b"PXAT", time, b"FIELDS", 1, name, value) if time else (b"HSETNX", key, name, value)
        for name, (value, time) in elements_of(step.effects).items()
        if not time or int(time) > now_ms
    ]
