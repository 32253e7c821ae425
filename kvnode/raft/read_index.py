"""ReadIndex: the leader confirms its leadership before it serves a read (dissertation 6.4).

A confirmation is a numbered round. Every Append and heartbeat carries the latest round number, and a voter's reply to
either counts. rounds.py decides when a round starts.

The followers that a round did not need are *spare*. They get a heartbeat for a later round only if it is late. After
each regular heartbeat, one round goes to all followers, so the fastest ones are chosen again.

Safety: A read waits until a quorum, including this node, has answered a round that was sent after the read arrived.
Otherwise a deposed leader could serve stale data. Only a lease can replace the round (lease.py).
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.raft import messages as m
from kvnode.raft.lease import Lease
from kvnode.raft.progress import Progress
from kvnode.raft.rounds import Rounds
from kvnode.raft.state import State

LATE_MS: Final = 2.0
"""A round that takes longer is late. This is the most that asking fewer followers can add to a read."""


class ReadIndex:
    """Tracks the leader's read rounds and the followers' ReadIndex requests.

    At `late_ms`, the latest round goes to the followers that have not been asked for it."""

    def __init__(self, raft: State, progress: dict[str, Progress], noop_seq: int, lease: Lease) -> None:
        """`noop_seq` is the seq of the first entry in this leader's term."""
        self.raft = raft
        self._progress = progress
        self._noop_seq = noop_seq
        self._lease = lease
        raft.next_ticket()  # Messages carry this number until the first round.
        self.rounds = Rounds(raft)
        self.late_ms = inf
        self._asks_all = False
        self._requests: dict[tuple[str, int], tuple[int, int]] = {}  # (member, round) -> (request, commit index)
        self._early_requests: dict[str, int] = {}

    def read(self) -> int | None:
        """Return the round that will confirm a read that arrives now.

        Safety: Return None until an entry of this term is committed. Before that, the leader's commit index may be
        behind writes that an earlier leader acknowledged."""
        if self.raft.commit_seq < self._noop_seq:
            return None
        return self.rounds.join()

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
        if (raft.quorum <= 2 and self._progress[peer].voting) or self._lease.confirms_read():
            # Safety: The follower knew of no newer term when it sent the request, and the two nodes form a quorum. No
            # other leader can have committed anything before the request, so no round is needed. This does not hold for
            # a non-voter, which may have forgotten a newer term.
            raft.emit(peer, m.ReadIndexReply(raft.term, read_id, raft.commit_seq))
            return
        if any(key[0] == peer and asked[0] == read_id for key, asked in self._requests.items()):
            return  # a retry of a request that is already waiting for its round
        # A request replaces only one of the same round, which its reply covers. Otherwise a busy follower could starve.
        self._requests[peer, self.rounds.join()] = (read_id, raft.commit_seq)

    # Rounds

    def ask_all_next(self) -> None:
        """Send the next round to every follower."""
        self._asks_all = self.rounds.answered < self.rounds.sent
        if not self._asks_all:
            for progress in self._progress.values():
                progress.is_spare = False

    def sent(self) -> None:
        """Record that the latest round has been sent, because it is new or late."""
        now_ms = self.raft.now_ms
        # A new round must not postpone the time at which an earlier one is late.
        self.late_ms = inf if now_ms >= self.late_ms else min(self.late_ms, now_ms + LATE_MS)
        self.maybe_confirm()  # a single-node cluster needs no replies

    def maybe_confirm(self) -> None:
        """Complete the rounds that a quorum has answered."""
        raft, rounds = self.raft, self.rounds
        number = rounds.answered
        while number < rounds.sent and self._has_quorum(number + 1):
            number += 1
        if number == rounds.answered:
            return
        rounds.finish(number)
        if number == rounds.sent:
            self.late_ms = inf
        for progress in self._progress.values():
            progress.is_spare = progress.round < number and not self._asks_all
        self._asks_all = False
        raft.output.reads_ready.append((number, raft.commit_seq))
        for (peer, round_number), (read_id, seq) in list(self._requests.items()):
            if round_number <= number:
                del self._requests[peer, round_number]
                raft.emit(peer, m.ReadIndexReply(raft.term, read_id, seq))

    def _has_quorum(self, number: int) -> bool:
        confirmed = 1
        for progress in self._progress.values():
            if progress.voting and progress.round >= number:
                confirmed += 1
        return confirmed >= self.raft.quorum
