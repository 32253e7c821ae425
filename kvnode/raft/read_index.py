"""ReadIndex: the leader confirms its leadership before it serves a read (dissertation 6.4).

A confirmation is a numbered round. Every Append and heartbeat carries the latest round number, and a voter's reply to
either counts. One round is in flight at a time, and reads that arrive meanwhile share the next one.

The followers that a round did not need are *spare*. They get a heartbeat for a later round only if it is late. After
each regular heartbeat, one round goes to all followers, so the fastest ones are chosen again.

Safety: A read waits until a quorum, including this node, has answered a round that was sent after the read arrived.
Otherwise a deposed leader could serve stale data.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.raft import messages as m
from kvnode.raft.progress import Progress
from kvnode.raft.state import State

LATE_MS: Final = 2.0
"""A round that takes longer is late. This is the most that asking fewer followers can add to a read."""


class ReadIndex:
    """Tracks the leader's read rounds and the followers' ReadIndex requests.

    `number` is the latest round. `is_unsent` means that this round will be sent at the end of the current turn.
    `confirmed` is the latest round that a quorum has answered. The spare followers are asked at `late_ms`."""

    def __init__(self, raft: State, progress: dict[str, Progress], noop_seq: int) -> None:
        """`noop_seq` is the seq of the first entry in this leader's term."""
        self.raft = raft
        self._progress = progress
        self._noop_seq = noop_seq
        self.number = self.raft.next_ticket()
        self.confirmed = 0
        self.is_unsent = False
        self.late_ms = inf
        self._in_flight = self._is_wanted = self._asks_all = False
        self._requests: dict[str, tuple[int, int, int]] = {}  # member -> (request, commit index on arrival, round)
        self._early_requests: dict[str, int] = {}

    def read(self) -> int | None:
        """Return the round that will confirm a read that arrives now.

        Safety: Return None until an entry of this term is committed. Before that, the leader's commit index may be
        behind writes that an earlier leader acknowledged."""
        if self.raft.commit_seq < self._noop_seq:
            return None
        if not self._in_flight:
            self._start()
        elif not self.is_unsent:
            self._is_wanted = True
            return self.number + 1
        return self.number

    def _start(self) -> None:
        self.number = self.raft.next_ticket()
        self._in_flight = self.is_unsent = True

    # ReadIndex requests from followers

    def on_request(self, peer: str, read_id: int) -> None:
        if self.raft.commit_seq >= self._noop_seq:
            self._handle_request(peer, read_id)
        else:
            self._early_requests[peer] = read_id

    def handle_early_requests(self) -> None:
        """Handle the requests that arrived before the first entry of this term was committed."""
        if self._early_requests:
            early, self._early_requests = self._early_requests, {}
            for peer, read_id in early.items():
                self._handle_request(peer, read_id)

    def _handle_request(self, peer: str, read_id: int) -> None:
        raft = self.raft
        if raft.quorum <= 2 and self._progress[peer].voting:
            # Safety: The follower knew of no newer term when it sent the request, and the two nodes form a quorum. No
            # other leader can have committed anything before the request, so no round is needed. This does not hold for
            # a non-voter, which may have forgotten a newer term.
            raft.emit(peer, m.ReadIndexReply(raft.term, read_id, raft.commit_seq))
            return
        asked = self._requests.get(peer)
        if asked is not None and asked[0] == read_id:
            return  # a retry of a request that is already waiting for its round
        round_number = self.read()
        if round_number is not None:
            self._requests[peer] = (read_id, raft.commit_seq, round_number)

    # Rounds

    def ask_all_next(self) -> None:
        """Send the next round to every follower."""
        self._asks_all = self._in_flight
        if not self._in_flight:
            for progress in self._progress.values():
                progress.is_spare = False

    def sent(self) -> None:
        """Record that the latest round has been sent, at first or to the spare followers."""
        if self.is_unsent:
            self.is_unsent = False
            self.late_ms = self.raft.now_ms + LATE_MS
            self.maybe_confirm()  # a single-node cluster needs no replies
        elif self.raft.now_ms >= self.late_ms:
            self.late_ms = inf

    def maybe_confirm(self) -> None:
        """Complete the round in flight if a quorum has answered it."""
        if not self._in_flight or self.is_unsent:
            return
        raft, number = self.raft, self.number
        confirmed = 1
        for progress in self._progress.values():
            if progress.voting and progress.round >= number:
                confirmed += 1
        if confirmed < raft.quorum:
            return
        self._in_flight = False
        self.late_ms = inf
        self.confirmed = number
        for progress in self._progress.values():
            progress.is_spare = progress.round < number and not self._asks_all
        self._asks_all = False
        raft.output.reads_ready.append((number, raft.commit_seq))
        for peer, (read_id, seq, round_number) in list(self._requests.items()):
            if round_number <= number:
                del self._requests[peer]
                raft.emit(peer, m.ReadIndexReply(raft.term, read_id, seq))
        if self._is_wanted:
            self._is_wanted = False
            self._start()
