"""Scans applied records for the keys that they changed, and remembers the recent ones."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from typing import Final

from kvnode.log.record import Record
from kvnode.store.effects import Entry, unwrap
from kvnode.store.keyspace import KEY_EFFECTS

RECENT_BYTES_MAX = 4 * 1024 * 1024
"""The size of each of the two generations of recent changes. A change counts with CHANGE_BYTES and its key."""
CHANGE_BYTES: Final = 192
UNCHANGED: Final = 1 << 60
FORGOTTEN: Final = 0


class RecentChanges:
    """The keys that recently applied records have changed.

    All entries up to `seq` are scanned. `backlog` holds the later records, each with the time when it was applied.

    `on_change(seq, database, key)` returns the work that it has done. The key None stands for all keys."""

    def __init__(self, on_change: Callable[[int, int, bytes | None], int]) -> None:
        self.seq = self.backlog_bytes = 0
        self.backlog: deque[tuple[Record, float]] = deque()
        self._on_change = on_change
        self._effects_done = 0  # of the entry after `seq`
        self._newer: dict[bytes | None, list[int]] = {}
        self._older: dict[bytes | None, list[int]] = {}
        self._newer_bytes = 0
        self._older_seq = self._forgotten_seq = 0  # the last seq in `_older`, and the last one before it

    def skip_to(self, seq: int) -> None:
        """Forget everything. The next record must follow `seq`."""
        self.seq = self._older_seq = self._forgotten_seq = seq
        self.backlog.clear()
        self.backlog_bytes = self._effects_done = self._newer_bytes = 0
        self._newer, self._older = {}, {}

    def add(self, record: Record, now_ms: float) -> None:
        self.backlog.append((record, now_ms))
        self.backlog_bytes += record.size

    def scan(self, work: int) -> int:
        """Scan until `work` is spent, and return what is left of it."""
        while self.backlog and work > 0:
            record = self.backlog[0][0]
            entry: Entry = record.entries[self.seq + 1 - record.first_seq]
            if entry[0] != "TX":
                work -= self._scan_effect(entry)
            elif self._effects_done < len(entry[1]):
                work -= self._scan_effect(entry[1][self._effects_done])
                self._effects_done += 1
                continue
            self.seq += 1
            self._effects_done = 0
            if self.seq == record.last_seq:
                self.backlog.popleft()
                self.backlog_bytes -= record.size
        return work

    def _scan_effect(self, entry: Entry) -> int:
        database, effect = unwrap(entry)
        verb: str = effect[0]
        if verb in KEY_EFFECTS:
            return self._note(database, effect[1])
        if verb == "RENAME":
            return self._note(database, effect[1]) + self._note(database, effect[2])
        if verb == "FLUSHDB" or verb == "FLUSHALL":
            return self._note(database, None)
        return 1

    def _note(self, database: int, key: bytes | None) -> int:
        seq = self.seq + 1
        seqs = self._newer.get(key)
        if seqs is None:
            self._newer[key] = [seq]
        else:
            seqs.append(seq)
        self._newer_bytes += CHANGE_BYTES + len(key or b"")
        if self._newer_bytes > RECENT_BYTES_MAX:
            self._forgotten_seq, self._older_seq = self._older_seq, seq
            self._older, self._newer, self._newer_bytes = self._newer, {}, 0
        return self._on_change(seq, database, key)

    def first_after(self, seq: int, key: bytes | None) -> int:
        """Return the seq of the key's first scanned change after `seq`, or UNCHANGED.

        Safety: The answer is FORGOTTEN if the recent changes do not reach back that far."""
        if seq < self._forgotten_seq:
            return FORGOTTEN
        seqs = self._older.get(key)
        if seqs is None or seqs[-1] <= seq:
            seqs = self._newer.get(key)
        return UNCHANGED if seqs is None or seqs[-1] <= seq else seqs[bisect_right(seqs, seq)]
