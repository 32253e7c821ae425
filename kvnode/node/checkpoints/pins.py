"""Keeps the checkpoints that peers, backups and readers of the feed are fetching, and the log after them."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from kvnode.node.turn import Turn

PIN_IDLE_MS: Final = 60_000.0
"""How long a checkpoint stays pinned after the last request for it, because the log after it is needed next."""
PIN_MS_MAX: Final = 3_600_000.0
"""How long a checkpoint can stay pinned once a newer one exists."""


class Pins:
    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._used_ms: dict[int, float] = {}  # by seq
        self._outdated_ms: dict[int, float] = {}

    def use(self, seq: int) -> None:
        self._used_ms[seq] = self._turn.now_ms

    def seqs(self, newest_seq: int) -> list[int]:
        """Return the pinned checkpoints before the newest one."""
        now_ms = self._turn.now_ms
        used = [seq for seq, used_ms in self._used_ms.items() if seq < newest_seq and now_ms - used_ms < PIN_IDLE_MS]
        return [seq for seq in used if now_ms - self._outdated_ms.setdefault(seq, now_ms) < PIN_MS_MAX]

    def keep_only(self, seqs: Container[int]) -> None:
        """Forget the checkpoints that were deleted, so that their log is not kept."""
        self._used_ms = {seq: ms for seq, ms in self._used_ms.items() if seq in seqs}
        self._outdated_ms = {seq: ms for seq, ms in self._outdated_ms.items() if seq in seqs}
