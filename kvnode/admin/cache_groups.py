"""Merges the groups of keys that CONFIG CACHEKEYS reports into a list that an operator can read.

A small group stays apart from a large one with the same stem, because a few locks may hide among many pages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace

from kvnode.node.usage.prefixes import patterns_of

SIBLINGS_MAX = 20
"""More prefixes than this after one stem are probably the names of users or objects, so only large ones stay apart."""
SAMPLE_BYTES = 12
"""A sample has this much of a name after its longest prefix, because the whole name of a login is a secret."""


@dataclass(frozen=True, slots=True)
class Group:
    """The covered keys of one database, prefix and type."""

    database: int
    pattern: bytes
    type: str
    example: bytes
    keys: int
    without_ttl: int
    memory: int

    @property
    def is_usual(self) -> bool:
        """Whether these are strings with a TTL, as cached values usually are."""
        return self.type == "string" and not self.without_ttl

    @property
    def sample(self) -> bytes:
        start = self.example[: len(patterns_of(self.example)[-1]) - 1 + SAMPLE_BYTES]
        return start if start == self.example else start + b"..."

    @property
    def stems(self) -> list[bytes]:
        """The wider patterns, from the widest on."""
        return [each for each in (b"*", *patterns_of(self.example)) if len(each) < len(self.pattern)]


def merged(groups: Iterable[Group]) -> list[Group]:
    """Return the unusual groups first, and each kind by its number of keys."""
    levels: dict[int, dict[tuple[int, bytes, str], Group]] = defaultdict(dict)

    def add(group: Group) -> None:
        level, name = levels[len(group.stems)], (group.database, group.pattern, group.type)
        if old := level.get(name):
            keys, without_ttl = old.keys + group.keys, old.without_ttl + group.without_ttl
            group = replace(old, keys=keys, without_ttl=without_ttl, memory=old.memory + group.memory)
        level[name] = group

    for group in groups:
        add(group)
    found = []
    for depth in range(max(levels, default=0), 0, -1):
        families = defaultdict(list)
        for group in levels[depth].values():
            families[group.database, group.stems[-1], group.type].append(group)
        for (_, stem, _), family in families.items():
            keys_min = 2 if len(family) <= SIBLINGS_MAX else max(2, sum(each.keys for each in family) // SIBLINGS_MAX)
            for group in family:
                if group.keys >= keys_min:
                    found.append(group)
                else:
                    add(replace(group, pattern=stem))
    return sorted([*found, *levels[0].values()], key=lambda each: (each.is_usual, -each.keys, each.pattern))
