"""Keeps the checkpoints and the log that peers, backups, archivers and readers of the feed are fetching."""

from __future__ import annotations

from typing import Final

from kvnode.node.turn import Turn
from kvnode.raft.index import LogIndex

PIN_IDLE_MS: Final = 60_000.0
"""How long a position stays pinned after the last request for it."""
PIN_MS_MAX: Final = 3_600_000.0
"""How long requests renew the pin of one position once a newer checkpoint exists."""
RECORDS_MAX: Final = 10_000_000
"""The most records that a pin keeps, because each takes memory in Raft's index."""
SLOTS: Final = 60
"""PIN_IDLE_MS has this many slots. Each keeps only its oldest position in the log and in each checkpoint."""
IN_LOG: Final = -1

Position = tuple[int, int, int]
"""A seq, and the frame and the entry in its checkpoint."""


class Pins:
    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._oldest: dict[tuple[float, int], Position] = {}  # by the slot's start, and a checkpoint's seq or IN_LOG
        self._outdated_ms: dict[Position, float] = {}

    def use(self, seq: int, frame: int = 0, entry: int = 0) -> None:
        """Pin a checkpoint and the log after it."""
        self._pin(seq, (seq, frame, entry))

    def use_log(self, after_seq: int) -> None:
        self._pin(IN_LOG, (after_seq, IN_LOG, 0))

    def _pin(self, place: int, position: Position) -> None:
        now_ms = self._turn.now_ms
        if now_ms - self._outdated_ms.get(position, now_ms) >= PIN_MS_MAX:
            return
        slot = now_ms - now_ms % (PIN_IDLE_MS / SLOTS), place
        if slot not in self._oldest:
            self._expire()
        self._oldest[slot] = min(position, self._oldest.get(slot, position))

    def _expire(self) -> None:
        since_ms = self._turn.now_ms - PIN_IDLE_MS - PIN_IDLE_MS / SLOTS
        self._oldest = {slot: position for slot, position in self._oldest.items() if slot[0] > since_ms}

    def seqs(self, newest_seq: int, index: LogIndex) -> list[int]:
        """Return the pinned seqs before the newest checkpoint."""
        self._expire()
        outdated = [position for position in self._oldest.values() if position[0] < newest_seq]
        self._outdated_ms = {position: self._outdated_ms.get(position, self._turn.now_ms) for position in outdated}
        return sorted({seq for seq, _, _ in outdated if index.count_after(seq) <= RECORDS_MAX})

    def forget_before(self, seq: int) -> None:
        """Forget the positions that were deleted, so that the log after them is not kept."""
        self._oldest = {slot: position for slot, position in self._oldest.items() if position[0] >= seq}
