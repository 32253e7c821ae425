"""Fetches a checkpoint from peers, for example when they have compacted the entries that this node needs.

    find any partial download -> request the rest in chunks -> verify the file -> install it at the next start

During the transfer, the node keeps its current log and acts as a slow follower: it follows the leader and can vote. A
checkpoint is identical on all members, so any peer can serve any chunk. If no peer has the checkpoint anymore, the
transfer starts over with the newest one.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import log_events
from kvnode.node.disk_ops import ENDS, FindPart, ReadCheckpoint, SavePiece
from kvnode.node.peers.links import REPLIES_PENDING_MAX, Links
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX, PAUSE_MS, Answer, RecordFetcher
from kvnode.node.turn import Turn

PIECE_INTERVAL_MS: Final = 20.0
"""The time between two requests. It limits a transfer to 50 MiB/s, which leaves CPU time for the clients."""
PIECES_MAX: Final = REPLIES_PENDING_MAX - 1
"""Limit on the chunks that are requested and not yet saved. The scrubber may have a request on the same link."""


class CheckpointReceiver:
    """Downloads one checkpoint. `is_active` is set from the start of the transfer until it is complete.

    `seq` and `size` describe the checkpoint, and `offset` is the number of bytes received so far."""

    def __init__(self, turn: Turn, links: Links, first_token: int) -> None:
        self.fetcher = RecordFetcher(self, turn, links, first_token)
        self.is_active = False
        self.seq = self.size = self.offset = 0
        self._turn = turn
        self._least_seq = self._unsaved = 0
        self._senders: set[str] = set()
        self._ask_due_ms = inf

    def begin(self, least_seq: int, reason: str, leader: str = "") -> None:
        """Start fetching a checkpoint at `least_seq` or later. A transfer that is already running continues.

        The `leader` is asked first. Commits may be waiting for this node just because another follower has stalled."""
        self._least_seq = least_seq
        if not self.is_active:
            self.is_active = True
            self.fetcher.prefer(leader)
            self._turn.log_event("warning", f"{log_events.FETCHING_CHECKPOINT}: {reason}", seq=least_seq)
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
            self._ask()

    def _ask(self) -> None:
        """Request the next chunk, if there is one and the limit allows it."""
        self._ask_due_ms = self._turn.now_ms + PIECE_INTERVAL_MS
        unanswered = self.fetcher.unanswered
        seq, offset = self.seq, self.offset + unanswered * FETCH_BYTES_MAX
        has_more = offset < self.size if self.size else not unanswered  # The first answer has the size.
        if has_more and unanswered + self._unsaved < PIECES_MAX:
            ask = self.fetcher.ask_ahead if unanswered else self.fetcher.ask
            ask(lambda token: FetchCheckpoint(token, seq, offset, FETCH_BYTES_MAX))

    def _begin_with_the_newest(self, pause_ms: float = PIECE_INTERVAL_MS) -> None:
        self.seq = self.size = self.offset = 0
        self._senders.clear()
        self._ask_due_ms = self._turn.now_ms + pause_ms

    # Replies from peers

    def on_records(self, peer: str, answer: Answer) -> str | None:
        assert isinstance(answer, CheckpointPiece)
        if self.seq == 0 and answer.seq >= self._least_seq:
            self.seq, self.size = answer.seq, answer.size
        if answer.seq != self.seq or (self.size and answer.size != self.size):
            return ENDS
        self.size = answer.size
        self._senders.add(peer)
        self._turn.outputs.disk.append(SavePiece(self.seq, self.offset, answer.records, self.size))
        self.offset += len(answer.records)
        self._unsaved += 1
        if len(answer.records) == FETCH_BYTES_MAX:
            self.fetcher.advance()
        else:
            self.fetcher.stop()  # Any later requests have the wrong offsets.
        return None

    def on_refused(self, peer: str, why: str, leads: bool) -> None:
        """Do nothing, because the fetcher tries the next peer."""

    def on_round_over(self, answers: dict[str, str]) -> None:
        if answers and self.seq:
            self.fetcher.stop()
            self._begin_with_the_newest()

    # Disk events

    def on_part_found(self, seq: int, size: int) -> None:
        if seq >= self._least_seq:
            self.seq, self.offset = seq, size
        self._ask()

    def log_completion(self, seq: int) -> None:
        fields: dict[str, object] = {"seq": seq, "bytes": self.size, "from_members": ",".join(sorted(self._senders))}
        self._turn.log_event("info", log_events.CHECKPOINT_FETCHED, **fields)

    def on_piece_saved(self, bad: str) -> None:
        self._unsaved -= 1
        if bad:
            fields: dict[str, object] = {"member": self.fetcher.skip_member(), "reason": bad}
            self._turn.log_event("error", log_events.FETCHED_CHECKPOINT_CORRUPT, **fields)
            self._begin_with_the_newest(PAUSE_MS)


# The sending side


def read_op_for(link_id: int, asked: FetchCheckpoint) -> ReadCheckpoint:
    return ReadCheckpoint(link_id, asked.token, asked.seq, asked.offset, min(asked.bytes_max, FETCH_BYTES_MAX))


def piece_of(token: int, seq: int, size: int, data: bytes) -> CheckpointPiece:
    return CheckpointPiece(token, data, "" if data else ENDS, leads=False, seq=seq, size=size)
