"""One node's consensus: what it is told, passed to its role.

    step(sender, message)   a message of another member       durable(seq, term)        the log is on disk up to seq
    tick()                  time has passed                   on_hard_state_saved(term, vote)  the hard state is on disk
    propose(record)         the leader's next record          link_up / link_down       a member can (not) be reached
    read()                  a ticket for linearizable reads   cut_done()                the oldest cut is on disk
    take_output()           what is to be done now, in order  flush()                   end of a turn: send what is due

What it knows whatever its role is in state.py.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from kvnode.invariant import invariant
from kvnode.raft import messages as m
from kvnode.raft.candidate import Candidate
from kvnode.raft.follower import Follower
from kvnode.raft.leader import Leader
from kvnode.raft.state import Campaign, Follow, NextRole, Output, State
from kvnode.record_head import RecordHead

ANYBODY: Final = Follow()
"""Whoever leads the term."""


class Role(StrEnum):
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft(State):
    """One node's consensus. Its role is an object, and says itself when another one takes its place."""

    _role: Follower | Candidate | Leader
    leading: Leader | None
    """The role, where this node leads."""

    def begin(self) -> None:
        self.leading = None
        self._role = Follower(self, ANYBODY)

    def __repr__(self) -> str:
        return f"{self.id}@{self.term} {self.role} {self.index!r} durable={self.durable_seq} commit={self.commit_seq}"

    # What others may ask

    @property
    def role(self) -> Role:
        if self.leading:
            return Role.LEADER
        return Role.CANDIDATE if isinstance(self._role, Candidate) else Role.FOLLOWER

    @property
    def leader(self) -> str | None:
        """The leader of this term, as far as this node knows."""
        return self._role.leader

    def deadline_ms(self) -> float:
        """When `tick` must be called, at the latest."""
        return self._role.deadline_ms()

    # Inputs

    def tick(self, now_ms: float) -> None:
        self.now_ms = now_ms
        role = self._role.tick()
        if role is not None:
            self.become(role)

    def step(self, sender: str, message: m.Message, now_ms: float) -> None:
        """Take a message of `sender`, another member."""
        self.now_ms = now_ms
        if isinstance(message, m.PreVoteRequest):
            self._on_pre_vote_request(sender, message)
        elif isinstance(message, m.VoteRequest):
            self._on_vote_request(sender, message)
        elif isinstance(message, m.PreVoteReply) and message.granted:
            self.become(self._role.on_message(sender, message))  # names the term that would be, not one that is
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
                if isinstance(role, Follow):  # a candidate that has heard the leader: it says the same to the follower
                    self._role.on_message(sender, message)

    def propose(self, record: RecordHead) -> None:
        """Append the leader's next record. The first of a term must be its no-op."""
        invariant(self.leading, "only a leader proposes")
        invariant(record.term == self.term, "a record of another term proposed")
        self.append(record)

    def durable(self, seq: int, term: int) -> None:
        """All that was written before the record (seq, term), and that record, is on disk.

        Safety: It may have been cut since, and a later record may have its seq (pitfall 12), or even the same record
        may be on its way to the disk anew. So while a cut is on its way, only what is below it counts."""
        if self._pending_cuts:
            seq = min(seq, *self._pending_cuts)
        else:
            invariant(
                self.index.has(seq, term), "the disk has written a record that is not in the log, yet was not cut"
            )
        if seq > self.durable_seq:
            self.durable_seq = seq
            self._role.on_durable()

    def cut_done(self) -> None:
        """The oldest cut that was asked for is durable."""
        self._pending_cuts.popleft()

    def hard_state_saved(self, term: int, vote: str | None) -> None:
        if (term, vote) != (self.term, self.vote):
            return  # a newer hard state is on its way to the disk
        self.hard_state_is_durable = True
        self.output.messages += self._held
        self._held.clear()
        self.become(self._role.on_hard_state_saved())

    def link_up(self, peer: str, now_ms: float) -> None:
        self.now_ms = now_ms
        self.links.add(peer)
        self._role.on_link(peer, up=True)

    def link_down(self, peer: str, now_ms: float) -> None:
        self.now_ms = now_ms
        self.links.discard(peer)
        self._role.on_link(peer, up=False)

    def lost_append(self, peer: str) -> None:
        """An Append to the member could not be sent: ask where it is."""
        if self.leading:
            self.leading.progress[peer].streaming = False

    def read(self) -> int | None:
        """A ticket: reads that have arrived by now may be answered when `reads_ready` names it or a higher one.
        None: there is nobody to ask yet."""
        return self._role.read()

    def compact(self, to_seq: int) -> None:
        """What is in the log up to there is on this disk no more: a checkpoint stands for it."""
        self.index.truncate_prefix(to_seq)
        if self.leading:
            self.leading.compact(to_seq)

    def set_disk_space(self, *, has_disk_space: bool) -> None:
        """The disk is full, or is not any more."""
        self.has_disk_space = has_disk_space
        if isinstance(self._role, Follower):
            self._role.on_room()

    def transfer(self, *, for_room: bool = False, for_speed: bool = False) -> str | None:
        """Hand leadership to the member that is furthest, one with room if there is one; its id, or None where there is
        none to take it. `for_room`: only to one that says it has room. `for_speed`: only when the others have committed
        what this node's disk has not, so that they can do without it, for hard states too."""
        return self.leading.transfer(for_room=for_room, for_speed=for_speed) if self.leading else None

    def step_down(self) -> None:
        """Lead no more, without a successor."""
        invariant(self.leading, "only a leader steps down")
        self.become_follower(self.term)

    @property
    def acknowledged_seq(self) -> int:
        """How far this log is durable and known to be the present leader's; 0 where there is none."""
        return self._role.acknowledged_seq

    def refuse_votes_through(self, term: int) -> None:
        """Vote for nobody in any term up to `term`: before this node lost its memory it may have voted in them."""
        if term > self.term:
            self.become_follower(term)
        if term > 0 and self.vote is None:
            self.set_hard_state(self.term, self.id)

    def grant_right_to_vote(self) -> None:
        """This node has all that its id ever acknowledged, and has refused its vote for the terms that it may have
        voted in."""
        invariant(not self.may_vote, "the right to vote was granted twice")
        self.may_vote = True
        if len(self.members) == 1:
            self.become_follower(self.term)  # and so a candidate at once: see Follower

    def set_aside(self) -> None:
        """This log is not the cluster's: what was not sent yet is not said, no read is ready, and the right to vote is
        gone. What is to be written stays."""
        self.may_vote = False
        self._held.clear()
        self.output.messages.clear()
        self.output.reads_ready.clear()
        self.become_follower(self.term)

    def flush(self) -> None:
        """The end of a turn: send what is due."""
        self._role.flush()

    def take_output(self) -> Output:
        output, self.output = self.output, Output()
        return output

    # Roles

    def become(self, role: NextRole | None) -> None:
        """None: what it is."""
        if isinstance(role, Follow):
            self.become_follower(self.term, role)
        elif isinstance(role, Campaign):
            self.output.reads_void = True
            self._role, self.leading = Candidate(self, role), None
        elif role is not None:
            self.divergence = None
            self.log_event("info", "leadership won", term=self.term, last_seq=self.index.last_seq)
            self._role = self.leading = Leader(self)

    def become_follower(self, term: int, role: Follow = ANYBODY) -> None:
        """In this term, or in a newer one."""
        if self.leading:
            because = "a newer term" if term > self.term else "step down"
            self.log_event("info", "leadership lost", term=self.term, because=because)
        if term > self.term:
            self.set_hard_state(term, None)
        self.output.reads_void = True
        self._role, self.leading = Follower(self, role), None

    # Votes (dissertation 3.4, 3.6.1, 9.6)

    def _is_up_to_date(self, last_seq: int, last_term: int) -> bool:
        """Compares with what was last *appended* here, durable or not: that is the safe side."""
        return (last_term, last_seq) >= (self.index.last_term, self.index.last_seq)

    def _on_pre_vote_request(self, sender: str, request: m.PreVoteRequest) -> None:
        would_vote = self.may_vote and request.term > self.term and not self._role.has_live_leader()
        granted = would_vote and self._is_up_to_date(request.last_seq, request.last_term)
        if granted:
            if not self.is_plausible_term(sender, request.term):
                return
            self.let_campaign(sender, request.term)
        self.emit(sender, m.PreVoteReply(request.term if granted else self.term, granted))

    def _on_vote_request(self, sender: str, request: m.VoteRequest) -> None:
        if not self.may_vote or (self._role.has_live_leader() and not request.transfer and request.term > self.term):
            return  # who hears a leader does not let anybody disturb it (pitfall 26)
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
