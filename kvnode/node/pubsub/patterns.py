"""Finds the subscribed patterns that match a channel, without trying all of them.

A channel can match a pattern only if it contains the pattern's literal text. Each pattern is therefore filed under one
fragment of that text, and a channel is compared only with the patterns that are filed under its own fragments. A new
pattern takes the fragment with the fewest patterns so far. That is the part which tells it from the others, whether it
is at the start, in the middle or at the end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from operator import attrgetter
from typing import Final

from kvnode.store.glob import Subject, literals_of

FRAGMENT_LENGTHS: Final = (16, 8, 4, 2, 1)
"""A channel is cut into fragments of each length that is in use, so there are few lengths."""
CACHED_MAX: Final = 8_192
"""The limit on the cache, in which each channel and each of its matches counts once."""
PATTERNS_PER_PULSE: Final = 64


class Filed:
    """A pattern in the index. `number` grows with each pattern that is added."""

    __slots__ = ("fragment", "is_prefix", "literals", "number", "pattern")

    def __init__(self, pattern: bytes, number: int) -> None:
        self.pattern = pattern
        self.number = number
        self.literals = literals_of(pattern)
        self.is_prefix = pattern == self.literals[0] + b"*"
        self.fragment = b""  # It stays empty for a pattern without literal text, which every channel is compared with.

    def matches(self, subject: Subject) -> bool:
        channel = subject.text
        if not channel.startswith(self.literals[0]):
            return False
        return self.is_prefix or (all(map(channel.__contains__, self.literals)) and subject.matches(self.pattern))


class Patterns:
    """A set of patterns. `pulse` keeps heartbeats going while many of them are added or matched."""

    def __init__(self, pulse: Callable[[], None]) -> None:
        self._pulse = pulse
        self._all: dict[bytes, Filed] = {}
        self._by_length: dict[int, dict[bytes, dict[Filed, None]]] = {}  # by the fragment's length and the fragment
        self._added = 0  # the number of patterns ever added
        self._cache: dict[bytes, list[bytes]] = {}
        self._cached = 0  # the number of channels and matches in the cache

    def add(self, pattern: bytes) -> None:
        self._added += 1
        filed = self._all[pattern] = Filed(pattern, self._added)
        fragment = filed.fragment = self._rarest_fragment(filed.literals)
        self._by_length.setdefault(len(fragment), {}).setdefault(fragment, {})[filed] = None
        self._clear_cache()
        if not self._added % PATTERNS_PER_PULSE:
            self._pulse()

    def _rarest_fragment(self, literals: list[bytes]) -> bytes:
        rarest, least = b"", len(self._all)
        for literal in sorted(literals, key=len, reverse=True):
            length = next((each for each in FRAGMENT_LENGTHS if each <= len(literal)), 0)
            if not length:
                break
            by_fragment = self._by_length.get(length, {})
            for start in range(len(literal) - length, -1, -1):  # Most patterns differ near the end of their text.
                fragment = literal[start : start + length]
                if fragment not in by_fragment:
                    return fragment
                if len(by_fragment[fragment]) < least:
                    rarest, least = fragment, len(by_fragment[fragment])
        return rarest

    def remove(self, pattern: bytes) -> None:
        filed = self._all.pop(pattern)
        fragment = filed.fragment
        by_fragment = self._by_length[len(fragment)]
        del by_fragment[fragment][filed]
        if not by_fragment[fragment]:
            del by_fragment[fragment]
        if not by_fragment:
            del self._by_length[len(fragment)]
        self._clear_cache()

    def matching(self, channel: bytes) -> list[bytes]:
        """Return the patterns that match, oldest first. The caller must not change the list."""
        found = self._cache.get(channel)
        if found is not None:
            return found
        found, subject = [], Subject(channel)
        for number, filed in enumerate(self._candidates(channel), 1):
            if filed.matches(subject):
                found.append(filed.pattern)
            if not number % PATTERNS_PER_PULSE:
                self._pulse()
        if self._cached >= CACHED_MAX:
            self._clear_cache()
        self._cache[channel] = found
        self._cached += 1 + len(found)
        return found

    def _candidates(self, channel: bytes) -> Iterable[Filed]:
        """Return the patterns that may match, oldest first. A few patterns are faster to try than to look up."""
        if len(self._all) <= len(channel):
            return self._all.values()
        groups: list[dict[Filed, None]] = []
        for length, by_fragment in self._by_length.items():
            fragments = {channel[start : start + length] for start in range(len(channel) - length + 1)}
            groups += filter(None, map(by_fragment.get, fragments))
        return sorted(chain.from_iterable(groups), key=attrgetter("number"))

    def _clear_cache(self) -> None:
        self._cache.clear()
        self._cached = 0
