"""Matches bytes against Redis's glob patterns (`stringmatchlen` in util.c).

    *        zero or more bytes            [abc]    one of these
    ?        any one byte                  [^abc]   none of these
    \\x       x itself                      [a-z]    a range, with its ends in either order

The empty pattern and `*` match the empty key, but `**` does not. Ranges compare unsigned bytes, as Redis does on ARM.
On x86, Redis treats a range that crosses 0x80 differently.

A *run* is the fixed-length part of a pattern between two stars. It is enough to find the leftmost match of each run, so
one regular expression matches a key in at most len(pattern) * len(key) steps. If that is too many for one slice, the
runs are searched one at a time, with pauses. Compiling takes up to 6 ms per KiB of pattern. `Subject` avoids that
for the opposite case, in which one string is matched against many patterns.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Sequence
from functools import cached_property
from itertools import accumulate
from operator import or_
from typing import Final

from kvnode.store.key_batches import count_within

STEPS_MAX: Final = 1_000_000
"""Byte comparisons in one slice, which take 1 to 4 ms."""
RUNS_AT_ONCE: Final = 32
"""Runs in one slice. Compiling a run takes 20 to 30 µs."""

_SPECIAL: Final = re.compile(rb"[*?\[]|\\.?", re.DOTALL)


def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """Return a predicate that matches without pausing, so it is only for short strings."""
    return _compile(_translate(_parse(pattern))).fullmatch


class Pattern:
    """A pattern that matches keys incrementally, `slice_bytes` bytes of keys at a time."""

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.slice_bytes = STEPS_MAX // (len(text) + 1)
        self._runs = _parse(text)
        self._regex = _compile(_translate(self._runs))

    @cached_property
    def prefix(self) -> bytes:
        """The bytes that every match starts with."""
        return literals_of(self.text)[0]

    def select(self, keys: Sequence[bytes]) -> Generator[None, None, Sequence[bytes]]:
        """Return the matching keys. Yields after each slice, even in the middle of a long key."""
        if self.text == b"*":
            return keys
        found: list[bytes] = []
        while keys:
            count = count_within(keys, self.slice_bytes)
            if count:
                found += filter(self._regex.fullmatch, keys[:count])
            elif (yield from self._matches_long(keys[0])):
                found.append(keys[0])
            keys = keys[count or 1 :]
            if keys:
                yield
        return found

    def _matches_long(self, key: bytes) -> Generator[None, None, bool]:
        if len(self._runs) == 1:  # Without a star, the pattern's length bounds the work.
            return self._regex.fullmatch(key) is not None
        first, *middle, last = self._runs
        begin, end = len(first), len(key) - len(last)
        if begin > end or not _compile(b"".join(first)).match(key) or not _compile(b"".join(last)).match(key, end):
            return False
        for number, run in enumerate(middle, 1):
            regex = _compile(b"".join(run))
            # All runs share the same slice boundaries, so that many short searches do not add up to one long slice.
            next_begin = (begin // self.slice_bytes + 1) * self.slice_bytes
            while (found := regex.search(key, begin, min(end, next_begin + len(run) - 1))) is None:
                begin, next_begin = next_begin, next_begin + self.slice_bytes
                if begin + len(run) > end:
                    return False
                yield
            begin = found.end()
            if number % RUNS_AT_ONCE == 0:
                yield
        return True


class Subject:
    """A string that is matched against many patterns, without compiling them and in time linear in their length.

    Sets of positions in the string are the bits of an integer. Each element of a pattern turns the positions that can
    be reached before it into those that can be reached after it."""

    def __init__(self, text: bytes) -> None:
        self.text = text

    @cached_property
    def _positions(self) -> list[int]:
        """The positions of each byte value."""
        positions = [0] * 256
        for position, byte in enumerate(self.text):
            positions[byte] |= 1 << position
        return positions

    @cached_property
    def _positions_below(self) -> list[int]:
        """For each byte value and for 256, the positions of all lower values."""
        return list(accumulate(self._positions, or_, initial=0))

    def matches(self, pattern: bytes) -> bool:
        if not self.text:
            return pattern in (b"", b"*")
        if b"*" in pattern and not _SPECIAL.search(pattern.replace(b"*", b"")):
            return self._has_runs(pattern.split(b"*"))
        positions, end = self._positions, 1 << len(self.text)
        reached, at, length = 1, 0, len(pattern)
        while reached and at < length:
            byte = pattern[at]
            at += 1
            if byte not in b"*?[\\":
                reached = (reached & positions[byte]) << 1
            elif byte == ord("*"):
                reached = 2 * end - (reached & -reached)  # every position from the lowest one on
            elif byte == ord("?"):
                reached = (reached & (end - 1)) << 1
            elif byte == ord("["):
                is_negated, ranges, at = _ranges(pattern, at)
                below, inside = self._positions_below, 0
                for first, last in ranges:
                    inside |= below[last + 1] ^ below[first]
                reached = (reached & (inside ^ (end - 1) if is_negated else inside)) << 1
            else:
                reached = (reached & positions[pattern[min(at, length - 1)]]) << 1
                at += 1
        return reached >= end

    def _has_runs(self, runs: list[bytes]) -> bool:
        """The fast path for a pattern whose only wildcards are stars."""
        text, begin = self.text, len(runs[0])
        for run in runs[1:-1]:
            begin = text.find(run, begin)
            if begin < 0:
                return False
            begin += len(run)
        return text.startswith(runs[0]) and text.endswith(runs[-1], begin)


def literals_of(pattern: bytes) -> list[bytes]:
    """Return the text between a pattern's wildcards and escapes. A match starts with the first, and contains all."""
    literals: list[bytes] = []
    position = 0
    while special := _SPECIAL.search(pattern, position):
        literals.append(pattern[position : special.start()])
        position = _ranges(pattern, special.end())[2] if special[0] == b"[" else special.end()
    literals.append(pattern[position:])
    return list(dict.fromkeys(literals))


def _compile(expression: bytes) -> re.Pattern[bytes]:
    return re.compile(expression, re.DOTALL)


def _parse(pattern: bytes) -> list[list[bytes]]:
    """Split a pattern into runs. Each run is a list with one regular expression per byte."""
    runs: list[list[bytes]] = [[]]
    position = 0
    while position < len(pattern):
        byte = pattern[position : position + 1]
        position += 1
        if byte == b"*":
            runs.append([])
        elif byte == b"?":
            runs[-1].append(b".")
        elif byte == b"[":
            expression, position = _class(pattern, position)
            runs[-1].append(expression)
        else:
            if byte == b"\\" and position < len(pattern):
                byte = pattern[position : position + 1]
                position += 1
            runs[-1].append(re.escape(byte))
    return runs


def _class(pattern: bytes, position: int) -> tuple[bytes, int]:
    """Translate the class that starts at `position`, and return its end too."""
    is_negated, ranges, end = _ranges(pattern, position)
    if not ranges:
        return b"." if is_negated else b"(?!).", end
    return b"[%b%b]" % (b"^" if is_negated else b"", b"".join([b"\\x%02x-\\x%02x" % each for each in ranges])), end


def _ranges(pattern: bytes, position: int) -> tuple[bool, list[tuple[int, int]], int]:
    """Return whether the class at `position` is negated, its ranges and its end. An unclosed class ends the pattern."""
    is_negated = pattern[position : position + 1] == b"^"
    position += is_negated
    ranges: list[tuple[int, int]] = []
    while position < len(pattern) and pattern[position] != ord("]"):
        first = last = pattern[position]
        if first == ord("\\") and position + 1 < len(pattern):
            first = last = pattern[position + 1]
            position += 2
        elif pattern[position + 1 : position + 2] == b"-" and position + 2 < len(pattern):
            first, last = sorted((first, pattern[position + 2]))
            position += 3
        else:
            position += 1
        ranges.append((first, last))
    return is_negated, ranges, position + 1


def _translate(runs: list[list[bytes]]) -> bytes:
    """Return the regular expression for `fullmatch`. Atomic groups prevent exponential backtracking."""
    first, *others = map(b"".join, runs)
    if not others:
        return first
    *middle, last = others
    if middle and not any((first, *others)):
        return b".+"
    searches = [b"(?>.*?%b)" % run for run in middle if run]
    return b"".join((first, *searches, b".*", last))
