"""Fetching a checkpoint from other members, where their logs begin after this node's ends.

    what has begun to come -> ask for the rest, piece by piece -> whole, and verified -> the next start installs it

Meanwhile the node goes on with the log that it has, as one that is slow: it hears its leader, and votes. Any member
will do, also in the middle, for the bytes are the same at all. When nobody has that checkpoint any more the newest is
begun.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.node.disk_ops import ENDS, FindPart, ReadCheckpoint, SavePiece
from kvnode.node.links import Links
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX, PAUSE_MS, Answer, RecordFetcher
from kvnode.node.turn import Turn
from kvnode.node.wire import CheckpointPiece, FetchCheckpoint

PIECE_PAUSE_MS: Final = 10.0
"""After each piece: a member that serves gives 100 MB/s at most."""


class CheckpointReceiver:
    """`is_active`: from the first question on until it is whole. `seq`, `size`, `offset`: of the checkpoint that comes,
    and how much of it is here."""

    def __init__(self, turn: Turn, links: Links, peers: tuple[str, ...], first_token: int) -> None:
        self.fetcher = RecordFetcher(self, turn, links, peers, first_token)
        self.is_active = False
        self.seq = self.size = self.offset = 0
        self._turn = turn
        self._least_seq = 0
        self._ask_due_ms = inf

    def begin(self, least_seq: int, reason: str) -> None:
        """One at that seq, or at a later one. If one is on its way already, it goes on."""
        self._least_seq = least_seq
        if not self.is_active:
            self.is_active = True
            self._turn.log_event("warning", f"fetching a checkpoint: {reason}", {"seq": least_seq})
            self._turn.outputs.disk.append(FindPart())

    def stop(self) -> None:
        self.is_active = False
        self._ask_due_ms = inf
        self.fetcher.stop()

    def deadline_ms(self) -> float:
        return min(self.fetcher.deadline_ms(), self._ask_due_ms)

    def tick(self) -> None:
        self.fetcher.tick()
        if self._turn.now_ms >= self._ask_due_ms:
            self._ask_due_ms = inf
            self._ask()

    def _ask(self) -> None:
        seq, offset = self.seq, self.offset
        self.fetcher.ask(lambda token: FetchCheckpoint(token, seq, offset, FETCH_BYTES_MAX))

    def _begin_with_the_newest(self, pause_ms: float = PIECE_PAUSE_MS) -> None:
        self.seq = self.size = self.offset = 0
        self._ask_due_ms = self._turn.now_ms + pause_ms

    # What comes

    def on_records(self, peer: str, answer: Answer) -> str | None:
        assert isinstance(answer, CheckpointPiece)
        if self.seq == 0 and answer.seq >= self._least_seq:
            self.seq, self.size = answer.seq, answer.size
        if answer.seq != self.seq or (self.size and answer.size != self.size):
            return ENDS
        self.size = answer.size
        self.fetcher.stop()
        self._turn.outputs.disk.append(SavePiece(self.seq, self.offset, answer.records, self.size))
        return None

    def on_refused(self, peer: str, why: str, leads: bool) -> None:
        """The next member is asked."""

    def on_round_over(self, answers: dict[str, str]) -> None:
        if answers and self.seq:
            self.fetcher.stop()
            self._begin_with_the_newest()

    # Events: the disk

    def on_part_found(self, seq: int, size: int) -> None:
        if seq >= self._least_seq:
            self.seq, self.offset = seq, size
        self._ask()

    def on_piece_saved(self, seq: int, offset: int, bad: str) -> None:
        if bad:
            fields: dict[str, object] = {"member": self.fetcher.pass_over(), "reason": bad}
            self._turn.log_event("error", "a checkpoint that came is damaged: fetching it again", fields)
            self._begin_with_the_newest(PAUSE_MS)
            return
        self.offset = offset
        self._ask_due_ms = self._turn.now_ms + PIECE_PAUSE_MS


# The member that is asked


def reading_of(link_id: int, asked: FetchCheckpoint) -> ReadCheckpoint:
    return ReadCheckpoint(link_id, asked.token, asked.seq, asked.offset, min(asked.bytes_max, FETCH_BYTES_MAX))


def piece_of(token: int, seq: int, size: int, data: bytes) -> CheckpointPiece:
    return CheckpointPiece(token, data, "" if data else ENDS, leads=False, seq=seq, size=size)
