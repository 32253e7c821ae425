"""Matches keys and channels against a user's patterns."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from kvnode.store.glob import matcher

if TYPE_CHECKING:
    from mypy_extensions import i64

STEPS_MAX: Final = 8_000_000
"""Bounds the time of one match: the length of a name times that of a pattern with inner wildcards."""
REQUEST_STEPS_MAX: Final = 100_000_000
"""Bounds all such matches of a request together. Each counts CALL_STEPS more."""
CALL_STEPS: Final = 100
_PREFIXES_SCANNED_MAX: Final = 8
"""Further prefixes are looked up by their length, which is slower for a few but does not grow with their number."""
_WILDCARD: Final = re.compile(rb"[*?\[\\]")


def literal_prefix(pattern: bytes) -> bytes:
    """Return the bytes before a pattern's first wildcard."""
    return _WILDCARD.split(pattern, 1)[0]


class _Glob:
    """A pattern that needs a regular expression, which is compiled when a name first has the literal prefix."""

    def __init__(self, pattern: bytes, prefix: bytes) -> None:
        self._pattern = pattern
        self._prefix = prefix
        self._match: Callable[[bytes], object] | None = None

    def matches(self, name: bytes) -> bool:
        """A name that could take too long to match counts as not matching, so it is denied."""
        if not name.startswith(self._prefix) or len(name) * len(self._pattern) > STEPS_MAX:
            return False
        if self._match is None:
            self._match = matcher(self._pattern)
        return self._match(name) is not None


class PatternSet:
    """Glob patterns, sorted by form. Most are a prefix and a star, and these need no regular expression."""

    def __init__(self, patterns: Iterable[bytes]) -> None:
        self._prefixes: list[bytes] = []
        self._prefixes_by_length: dict[int, set[bytes]] = {}
        self._literals: set[bytes] = set()
        self._globs: list[_Glob] = []
        self._glob_bytes = 0
        self.matches_all = False
        for pattern in patterns:
            wildcard = _WILDCARD.search(pattern)
            if wildcard is None:
                self._literals.add(pattern)
            elif pattern == b"*":
                self.matches_all = True
            elif pattern[wildcard.start() :] != b"*":
                self._globs.append(_Glob(pattern, pattern[: wildcard.start()]))
                self._glob_bytes += len(pattern)
            elif len(self._prefixes) < _PREFIXES_SCANNED_MAX:
                self._prefixes.append(pattern[:-1])
            else:
                self._prefixes_by_length.setdefault(len(pattern) - 1, set()).add(pattern[:-1])

    def matches(self, name: bytes) -> bool:
        return self._matches_plainly(name) or (self.steps(name) <= REQUEST_STEPS_MAX and self._matches_glob(name))

    def _matches_plainly(self, name: bytes) -> bool:
        if self.matches_all:
            return True
        first: i64 = name[0] if len(name) > 0 else -1
        for prefix in self._prefixes:
            expected: i64 = prefix[0]
            if expected == first and name.startswith(prefix):  # The first test saves most of the calls.
                return True
        if self._literals and name in self._literals:
            return True
        return any(name[:length] in prefixes for length, prefixes in self._prefixes_by_length.items())

    def steps(self, name: bytes) -> int:
        return len(name) * self._glob_bytes + CALL_STEPS * len(self._globs)

    def _matches_glob(self, name: bytes) -> bool:
        return any(glob.matches(name) for glob in self._globs)

    def is_too_costly(self, names: list[bytes]) -> bool:
        """Whether `first_mismatch` would give up before it has tried all the names."""
        return sum([self.steps(name) for name in names if not self._matches_plainly(name)]) > REQUEST_STEPS_MAX

    def first_mismatch(self, names: list[bytes]) -> int:
        """Return the index of the first name that no pattern matches or that would take too long, or -1."""
        if self.matches_all:
            return -1
        steps = 0
        for index, name in enumerate(names):
            if not self._matches_plainly(name):
                steps += self.steps(name)
                if steps > REQUEST_STEPS_MAX or not self._matches_glob(name):
                    return index
        return -1
