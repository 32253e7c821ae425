"""Finds the blocked readers that a record may concern, at a cost that does not grow with their number."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvnode.log.record import Record
from kvnode.node.feed.page import FLUSHES
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KEY_EFFECTS

PREFIX_BYTES_MAX: Final = 128
"""Longer prefixes are cut, which bounds the lookups for one key."""
SEARCHED_BYTES_MAX: Final = 8 * 1024 * 1024
"""If a record's size times the lookups per key exceeds this, all readers are woken and search it in slices."""


class BlockedReaders:
    """An index of the blocked readers by key prefix.

    `prefixes` maps the session id of each blocked reader to the prefixes that it waits for."""

    def __init__(self) -> None:
        self.prefixes: dict[int, list[bytes]] = {}
        self._ids: dict[bytes, dict[int, None]] = {}
        self._counts: dict[int, int] = {}  # the number of distinct prefixes by length
        self._lengths: list[int] = []

    def add(self, session_id: int, prefixes: list[bytes]) -> None:
        self.prefixes[session_id] = sorted({prefix[:PREFIX_BYTES_MAX] for prefix in prefixes})
        for prefix in self.prefixes[session_id]:
            if prefix not in self._ids:
                self._ids[prefix] = {}
                self._count(len(prefix), 1)
            self._ids[prefix][session_id] = None

    def remove(self, session_id: int) -> None:
        for prefix in self.prefixes.pop(session_id):
            del self._ids[prefix][session_id]
            if not self._ids[prefix]:
                del self._ids[prefix]
                self._count(len(prefix), -1)

    def _count(self, length: int, by: int) -> None:
        self._counts[length] = self._counts.get(length, 0) + by
        self._lengths = [each for each, count in self._counts.items() if count]

    def concerned_by(self, record: Record) -> list[int]:
        """Safety: The other readers skip the record, so this may name too many, but never too few."""
        found: dict[bytes, None] = {}
        if record.size * max(1, len(self._lengths)) > SEARCHED_BYTES_MAX or self._search(record.entries, found):
            return list(self.prefixes)
        return list({id: None for prefix in found for id in self._ids[prefix]})

    def _search(self, entries: Sequence[Entry], found: dict[bytes, None]) -> bool:
        """Add the prefixes of the changed keys to `found`. Return whether a flush concerns all readers."""
        for entry in entries:
            verb: str = entry[0]
            if verb == "SET" or verb in KEY_EFFECTS:
                self._match(entry[1], found)
            elif verb == "RENAME":
                self._match(entry[1], found)
                self._match(entry[2], found)
            elif verb in ("TX", "IN"):
                if self._search(entry[1] if verb == "TX" else entry[2:], found):
                    return True
            elif verb in FLUSHES:
                return True
        return False

    def _match(self, key: bytes, found: dict[bytes, None]) -> None:
        for length in self._lengths:
            prefix = key[:length]
            if prefix in self._ids:
                found[prefix] = None
