"""The script sources that a connection has used, indexed by SHA1."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from typing import Final

RECENT_BYTES_MAX = 8 * 1024 * 1024
OVERHEAD_BYTES: Final = 200
"""The memory that a script takes in addition to its source."""
LARGE_BYTES: Final = 1024


def sha_of(source: bytes) -> bytes:
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


class RecentScripts:
    """The scripts that one connection has used. Past RECENT_BYTES_MAX, the least recently used one is evicted.

    `large` maps the `id` of each large source to its length, so that one that connections share can be counted once."""

    def __init__(self, *, is_bounded: bool = True) -> None:
        self.sources: OrderedDict[bytes, bytes] = OrderedDict()
        self.has_evicted = self.was_cleared = False
        self.large: dict[int, int] = {}
        self._is_bounded = is_bounded
        self.size = 0

    def get(self, sha: bytes) -> bytes | None:
        source = self.sources.get(sha)
        if source is not None:
            self.sources.move_to_end(sha)
        return source

    def add(self, sha: bytes, source: bytes) -> None:
        if self.get(sha) is not None or len(source) > RECENT_BYTES_MAX:
            return
        self.sources[sha] = source
        self.size += len(source) + OVERHEAD_BYTES
        if len(source) > LARGE_BYTES:
            self.large[id(source)] = len(source)
        while self._is_bounded and self.size > RECENT_BYTES_MAX:
            evicted = self.sources.popitem(last=False)[1]
            self.size -= len(evicted) + OVERHEAD_BYTES
            self.large.pop(id(evicted), 0)
            self.has_evicted = True

    def clear(self) -> None:
        self.sources.clear()
        self.large.clear()
        self.has_evicted, self.was_cleared = False, True
        self.size = 0
