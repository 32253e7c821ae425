"""The entry points of Raft. `Raft` handles terms and votes and passes other inputs to the current role.

    step(sender, message)          deliver a message from a peer
    tick()                         advance time
    propose(record)                append a record (leader only)
    read()                         get a ticket for linearizable reads
    durable(seq, term)             report that the log is durable through seq
    hard_state_saved(term, …)      report that the hard state is durable
    truncation_done()              report that the oldest pending truncation is durable
    link_up(), link_down()         report that a peer has connected or disconnected
    flush()                        end the turn and queue the messages that are due
    take_output()                  collect the work to perform

The state that all roles share is in state.py.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from kvnode import log_events
from kvnode.invariant import invariant
from kvnode.raft import messages as m
from kvnode.raft.candidate import Candidate
from kvnode.raft.follower import Follower
from kvnode.raft.leader import Leader
from kvnode.raft.state import Campaign, Follow, NextRole, Output, State
from kvnode.record_head import RecordHead

UNKNOWN_LEADER: Final = Follow()
"""Transition to a follower that does not know the leader yet."""


class Role(StrEnum):
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft(State):
    """One node's Raft state machine. The current role is an object whose handlers return the next role, if any."""

    _role: Follower | Candidate | Leader
    leading: Leader | None
    """The current role if this node is the leader, otherwise None."""

    def begin(self) -> None:
        self.leading = None
        self._role = Follower(self, UNKNOWN_LEADER)

    def __repr__(self) -> str:
        return f"{self.id}@{self.term} {self.role} {self.index!r} durable={self.durable_seq} commit={self.commit_seq}"

    # Queries

    @property
    def role(self) -> Role:
        if self.leading:
            return Role.LEADER
        return Role.CANDIDATE if isinstance(self._role, Candidate) else Role.FOLLOWER

    @property
    def leader(self) -> str | None:
        """The leader of the current term, or None if it is unknown."""
        return self._role.leader

    def deadline_ms(self) -> float:
        """Return the time by which `tick` must be called."""
        return self._role.deadline_ms()

    # Inputs

    def tick(self, now_ms: float) -> None:
        self.now_ms = now_ms
        role = self._role.tick()
        if role is not None:
            self.become(role)

    def step(self, sender: str, message: m.Message, now_ms: float) -> None:
        """Handle a message from the peer `sender`."""
        self.now_ms = now_ms
        if isinstance(message, m.PreVoteRequest):
            self._on_pre_vote_request(sender, message)
        elif isinstance(message, m.VoteRequest):
            self._on_vote_request(sender, message)
        elif isinstance(message, m.PreVoteReply) and message.granted:
            self.become(self._role.on_message(sender, message))  # carries a proposed term, which must not be adopted
        elif message.term < self.term:
            if isinstance(message, (m.Heartbeat, m.Append, m.ConflictHint, m.ReadIndexRequest, m.TimeoutNow)):
                self.emit(sender, m.HigherTerm(self.term))
        else:
            if message.term > self.term:
                if not self.is_plausible_term(sender, message.term):
                    return
                self.become_follower(message.term)
            role = self._role.on_message(sender, message)
            if role is not None:
                self.become(role)
                if isinstance(role, Follow):  # a candidate found the leader, so redeliver to the new role
                    self._role.on_message(sender, message)

    def propose(self, record: RecordHead) -> None:
        """Append the leader's next record. The first record of a term must be its no-op."""
        invariant(self.leading, "only a leader can propose")
        invariant(record.term == self.term, "the proposed record is not from the current term")
        before = self.membership
        self.append(record)
        if self.membership is not before and self.leading is not None:
            self.leading.on_members_changed(before)

    def durable(self, seq: int, term: int) -> None:
        """Record that the log is durable through the record (seq, term).

        Safety: That record may have been truncated since it was written. Another record may now have its seq, or the
        same record may be queued for writing again. While a truncation is pending, only seqs up to the truncation point
        count. Otherwise the node could acknowledge a record that is not on disk."""
        if self._pending_truncations:
            seq = min(seq, *self._pending_truncations)
        else:
            invariant(self.index.has(seq, term), "a written record is not in the log, but no truncation is pending")
        if seq > self.durable_seq:
            self.durable_seq = seq
            self._role.on_durable()

    def truncation_done(self) -> None:
        """Record that the oldest pending truncation is durable."""
        self._pending_truncations.popleft()

    def hard_state_saved(self, term: int, vote: str | None, promise_ms: int = 0) -> None:
        if (term, vote) != (self.term, self.vote):
            return  # a newer hard state is still being written
        self.promise.on_saved(promise_ms)
        self.hard_state_is_durable = True
        self.output.messages += self._held
        self._held.clear()
        self.become(self._role.on_hard_state_saved())

    def link_up(self, peer: str, now_ms: float) -> None:
        self.now_ms = now_ms
        self.links.add(peer)
        self.peers_shutting_down.discard(peer)
        self._role.on_link(peer, up=True)

    def link_down(self, peer: str, now_ms: float) -> None:
        self.now_ms = now_ms
        self.links.discard(peer)
        self._role.on_link(peer, up=False)

    def lost_append(self, peer: str) -> None:
        """Record that an Append to `peer` could not be sent, so that the leader probes for its position."""
        if self.leading and peer in self.peers:
            self.leading.progress[peer].streaming = False

    def read(self) -> int | None:
        """Return a ticket for the reads that have arrived so far, or None if no leader can confirm them yet.

        The reads may be served once `Output.reads_ready` lists this ticket or a higher one."""
        return self._role.read()

    def compact(self, to_seq: int) -> None:
        """Record that the log through `to_seq` has been deleted from disk because a checkpoint covers it."""
        self.index.truncate_prefix(to_seq)
        if self.leading:
            self.leading.compact(to_seq)

    def set_disk_space(self, *, has_disk_space: bool) -> None:
        """Record whether the disk has free space. A follower also notifies its leader."""
        self.has_disk_space = has_disk_space
        if isinstance(self._role, Follower):
            self._role.on_room()

    def transfer(self, *, for_room: bool = False, for_speed: bool = False) -> str | None:
        """Start a leadership transfer. Return the successor's id, or None if no follower qualifies.

        The successor is the most up-to-date voter, preferring those that are not shutting down and whose disks are not
        full. With `for_room`, it must have reported free disk space. With `for_speed`, the transfer starts only if the
        commit index is ahead of this node's durable seq. That shows that the other nodes form a quorum, and so can hold
        an election, without this node's slow disk. An operator's transfer uses `Leader.request_transfer` instead."""
        return self.leading.transfer(for_room=for_room, for_speed=for_speed) if self.leading else None

    def step_down(self) -> None:
        """Give up leadership without choosing a successor."""
        invariant(self.leading, "only a leader can step down")
        self.become_follower(self.term)

    @property
    def acknowledged_seq(self) -> int:
        """The seq through which this follower's log is durable and matches the leader's. 0 in other roles."""
        return self._role.acknowledged_seq

    def refuse_votes_through(self, term: int) -> None:
        """Refuse to vote in terms up to `term`, because this node may have voted in them before it lost its state."""
        if term > self.term:
            self.become_follower(term)
        if term > 0 and self.vote is None:
            self.set_hard_state(self.term, self.id)

    def grant_right_to_vote(self) -> None:
        """Make this node a voter.

        Safety: The node must have caught up on everything that was committed with its earlier acknowledgments, and must
        have called `refuse_votes_through`. Otherwise it could elect a leader that lacks committed entries, or vote
        twice in one term."""
        invariant(not self.may_vote, "this node is already a voter")
        self.may_vote = True
        if self.membership.voters == (self.id,):
            self.become_follower(self.term)  # the only voter campaigns immediately (see `Follower`)

    def set_aside(self) -> None:
        """Become a non-voting follower because this log is about to be repaired or replaced.

        Unsent messages and confirmed reads are dropped. Queued disk operations are kept."""
        self.may_vote = False
        self._held.clear()
        self.output.messages.clear()
        self.output.reads_ready.clear()
        self.become_follower(self.term)

    def flush(self) -> None:
        """Queue the messages that are due. Called at the end of each turn."""
        self._role.flush()

    def take_output(self) -> Output:
        output, self.output = self.output, Output()
        return output

    # Roles

    def become(self, role: NextRole | None) -> None:
        """Switch to `role`. None keeps the current role."""
        if isinstance(role, Follow):
            self.become_follower(self.term, role)
        elif isinstance(role, Campaign):
            self.output.reads_canceled = True
            self._role, self.leading = Candidate(self, role), None
        elif role is not None:
            self.divergence = None
            self.log_event("info", log_events.LEADERSHIP_WON, term=self.term, last_seq=self.index.last_seq)
            self._role = self.leading = Leader(self)

    def become_follower(self, term: int, role: Follow = UNKNOWN_LEADER) -> None:
        """Become a follower in `term`, which is the current term or a newer one."""
        if self.leading:
            because = "a newer term" if term > self.term else "step down"
            self.log_event("info", log_events.LEADERSHIP_LOST, term=self.term, because=because)
        if term > self.term:
            self.set_hard_state(term, None)
        self.output.reads_canceled = True
        self._role, self.leading = Follower(self, role), None

    # Votes (dissertation 3.4, 3.6.1, 9.6)
    #
    # Safety: These ignore the membership. This node may have missed its own promotion or the candidate's, and the
    # candidate may be unable to win without it (dissertation 4.1).

    def _is_up_to_date(self, last_seq: int, last_term: int) -> bool:
        """Whether a candidate's log is at least as up to date as this one.

        Safety: The comparison uses the last appended record, even if it is not durable yet. This errs on the safe
        side."""
        return (last_term, last_seq) >= (self.index.last_term, self.index.last_seq)

    def _on_pre_vote_request(self, sender: str, request: m.PreVoteRequest) -> None:
        is_bound = self._role.has_live_leader() or self.has_promised
        would_vote = self.may_vote and request.term > self.term and not is_bound
        granted = would_vote and self._is_up_to_date(request.last_seq, request.last_term)
        if granted:
            if not self.is_plausible_term(sender, request.term):
                return
            self.let_campaign(sender, request.term)
        self.emit(sender, m.PreVoteReply(request.term if granted else self.term, granted))

    def _on_vote_request(self, sender: str, request: m.VoteRequest) -> None:
        is_bound = (self._role.has_live_leader() and request.term > self.term) or self.has_promised
        if not self.may_vote or (is_bound and not request.transfer):
            # A non-voter ignores vote requests. While the leader is alive, a voter ignores higher-term requests unless
            # they come from a leadership transfer, so that one node cannot disrupt a healthy cluster.
            return
        if not self.is_plausible_term(sender, request.term):
            return
        if request.term > self.term:
            self.become_follower(request.term)
        granted = (
            request.term == self.term
            and self.vote in (None, sender)
            and self._is_up_to_date(request.last_seq, request.last_term)
        )
        if granted:
            self.set_hard_state(self.term, sender)
            self._role.on_vote_granted()
        self.emit(sender, m.VoteReply(self.term, granted))
