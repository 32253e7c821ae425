"""Groups a sample of one database's keys by prefix.

A prefix ends after a separator, or before an id such as a number or a UUID. A key belongs to its longest prefix that
several keys share and that has a notable part of the database. That needs no knowledge of the application:
`user:alice:cart` goes to `user:*`, because `user:alice:` is too small.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvnode.store.database import key_overhead
from kvnode.store.execution.slicing import Work

NOTABLE_SHARE: Final = 0.005
"""A prefix needs this share of the database's memory or keys."""
PREFIX_BYTES_MAX: Final = 100
LEVELS_MAX: Final = 8
KEY_WORK: Final = 30

_LEVEL: Final = re.compile(rb"[^-:/.|_#= ]+[-:/.|_#= ]+")
_UUID: Final = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_ID: Final = re.compile(rb"(?<![a-z0-9])(?:[0-9a-f]{8,}|\d+)(?![a-z0-9])|(?<!\d)\d+\Z", re.IGNORECASE)
_VERSION: Final = re.compile(rb"[^:]*:\d:(?=[a-zA-Z])|:\d+:")
"""Django starts each key with an optional prefix and a version, which is not an id."""


class Key(NamedTuple):
    """A key as the census saw it. In a sample, it stands for `weight` keys."""

    value_bytes: int
    database: int
    name: bytes
    type: str
    has_ttl: bool
    is_cache: bool
    weight: int = 1

    @property
    def memory(self) -> int:
        """The reply of MEMORY USAGE."""
        return self.value_bytes + key_overhead(self.name, self.has_ttl)


@dataclass(slots=True)
class Group:
    """The keys with one prefix, or those without a notable one if `pattern` is empty. `example` is one of them."""

    pattern: bytes
    example: Key
    keys: int = 0
    memory: int = 0
    memory_without_ttl: int = 0
    cache_memory: int = 0


def patterns_of(name: bytes) -> list[bytes]:
    """Return the groups to which a key could belong, from the widest to the narrowest."""
    start = name[:PREFIX_BYTES_MAX]
    version = _VERSION.match(start)
    id = _ID.search(start, version.end() if version else 0)
    if id and not id.start():
        return [b"<uuid>*" if _UUID.match(start) else b"<id>*"]
    ends = [level.end() for level in _LEVEL.finditer(start, 0, id.start() if id else len(start))]
    if id and id.start() not in ends:
        ends.append(id.start())
    return [start[:end] + b"*" for end in ends[:LEVELS_MAX] or [len(start)]]


def group_by_prefix(sample: list[Key]) -> Work:
    """Return the list of groups."""
    seen: Counter[bytes] = Counter()
    keys: Counter[bytes] = Counter()
    memory: Counter[bytes] = Counter()
    choices = []
    for key in sample:
        choices.append(patterns_of(key.name))
        size = key.weight * key.memory
        for pattern in (b"", *choices[-1]):
            seen[pattern] += 1
            keys[pattern] += key.weight
            memory[pattern] += size
        yield KEY_WORK
    keys_min, memory_min = NOTABLE_SHARE * keys[b""], NOTABLE_SHARE * memory[b""]
    groups: dict[bytes, Group] = {}
    for key in reversed(sample):
        chosen = b""
        for pattern in choices.pop():
            if (keys[pattern] < keys_min and memory[pattern] < memory_min) or (chosen and seen[pattern] == 1):
                break
            chosen = pattern
        group = groups.get(chosen) or groups.setdefault(chosen, Group(chosen, key))
        group.keys += key.weight
        group.memory += key.weight * key.memory
        group.memory_without_ttl += 0 if key.has_ttl else key.weight * key.memory
        group.cache_memory += key.weight * key.memory if key.is_cache else 0
        yield KEY_WORK // 3
    return list(groups.values())
