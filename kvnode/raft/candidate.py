"""The candidate role: a pre-vote, followed by the real election if the pre-vote succeeds.

A pre-vote does not increase the term, so a partitioned node can rejoin without deposing the leader (dissertation 9.6).
"""

from __future__ import annotations

from kvnode.raft import messages as m
from kvnode.raft.state import Campaign, Follow, Lead, State


class Candidate:
    def __init__(self, raft: State, role: Campaign) -> None:
        self.raft = raft
        self.leader: str | None = None
        self.acknowledged_seq = 0
        self._transfer = role.transfer
        self._granted: set[str] = set()
        self._pre_vote = not role.real
        self._deadline_ms = raft.election_deadline_ms()
        self._campaigned_ms = raft.now_ms
        if role.real or raft.quorum == 1:
            self._campaign()
        else:
            self._granted.add(raft.id)
            self._ask(m.PreVoteRequest(raft.term + 1, raft.index.last_seq, raft.index.last_term))

    def _ask(self, request: m.PreVoteRequest | m.VoteRequest) -> None:
        for peer in self.raft.peers:
            if self.raft.counts(peer):
                self.raft.emit(peer, request)

    def _campaign(self) -> None:
        self.raft.elections_started += 1
        self._pre_vote = False
        self._granted.clear()
        self._deadline_ms = self.raft.election_deadline_ms()
        self._campaigned_ms = self.raft.now_ms
        # The candidate's own vote counts only once it is durable (see `on_hard_state_saved`).
        self.raft.set_hard_state(self.raft.term + 1, self.raft.id)
        index = self.raft.index
        self._ask(m.VoteRequest(self.raft.term, index.last_seq, index.last_term, self._transfer))

    def _maybe_win(self) -> Lead | None:
        if sum(self.raft.counts(member) for member in self._granted) >= self.raft.quorum:
            if self._pre_vote:
                self._campaign()
            elif self.raft.id in self._granted:
                return Lead()
        return None

    def on_message(self, sender: str, message: m.Message) -> Follow | Lead | None:
        raft = self.raft
        if isinstance(message, m.PreVoteReply):
            if self._pre_vote and message.granted and message.term == raft.term + 1:
                self._granted.add(sender)
                return self._maybe_win()
        elif isinstance(message, m.VoteReply):
            if not self._pre_vote and message.granted and message.term == raft.term:
                self._granted.add(sender)
                return self._maybe_win()
        elif isinstance(message, (m.Heartbeat, m.Append, m.ConflictHint)):
            return Follow(sender)
        return None

    def on_hard_state_saved(self) -> Lead | None:
        if self._pre_vote:
            return None
        # The held vote requests are sent only now. Each voter must also save its hard state, possibly on an equally
        # slow disk, so extend the deadline by the time that this write took.
        took_ms = self.raft.now_ms - self._campaigned_ms
        self._deadline_ms = self.raft.election_deadline_ms() + took_ms
        self._granted.add(self.raft.id)
        return self._maybe_win()

    def on_vote_granted(self) -> None:
        # Only a pre-candidate gets here. A real candidate has already voted for itself in this term, and a request from
        # a newer term makes it a follower before it votes.
        self._deadline_ms = self.raft.election_deadline_ms()

    def has_live_leader(self) -> bool:
        return False

    def deadline_ms(self) -> float:
        return self._deadline_ms

    def tick(self) -> Campaign | None:
        if self.raft.now_ms < self._deadline_ms:
            return None
        if self.raft.hard_state_is_durable:
            return Campaign()
        self._deadline_ms = self.raft.election_deadline_ms()
        return None

    def read(self) -> int | None:
        return None

    def on_durable(self) -> None:
        """Do nothing. A candidate has no leader to send an acknowledgment to."""

    def on_link(self, peer: str, *, up: bool) -> None:
        """Do nothing. Lost requests are retried at the next election timeout."""

    def flush(self) -> None:
        """Do nothing. Vote requests are not batched."""
