"""Raft invariants that are checked after every event. Each failure names the violated invariant.

The checks have a global view: every entry ever committed, every vote ever sent and every disk.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from kvnode.raft import messages as m

if TYPE_CHECKING:
    from tests.raft.cluster import Member


class InvariantViolation(AssertionError):
    """A safety violation. The message names the invariant and the member."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise InvariantViolation(message)


class Invariants:
    def __init__(self) -> None:
        self.leaders: dict[int, str] = {}  # term -> leader
        self.votes: dict[tuple[str, int], str] = {}  # (voter, term) -> candidate
        self.checksums: dict[tuple[int, int], int] = {}  # (end of record, term) -> checksum
        self.committed: dict[int, tuple[int, int]] = {}  # end of record -> (term, checksum)
        self._committed_in: dict[int, int] = {}  # end of record -> the term whose leader committed it
        self.commit_seq = 0
        """The highest commit index that any member has reached."""
        self._pending_reads: dict[str, list[tuple[int, int]]] = {}  # member -> (ticket, minimum seq of the read)

    # Outgoing messages

    def on_message(self, member: Member, to: str, message: m.Message) -> None:
        """Check that the state on which an outgoing message depends is durable."""
        term, vote = member.disk.hard_state
        is_pre_vote = isinstance(message, m.PreVoteRequest) or (isinstance(message, m.PreVoteReply) and message.granted)
        require(
            message.term <= term or is_pre_vote,
            f"{member.id} sends {message} although its durable term is {term}",
        )
        if isinstance(message, m.VoteReply) and message.granted:
            require(vote == to, f"{member.id} grants {to} a vote that is not on its disk ({vote})")
            self._vote(member.id, term, to)
        elif isinstance(message, m.AppendReply) and message.match_seq:
            require(
                member.disk.keeps(message.match_seq),
                f"{member.id} acknowledges seq {message.match_seq}, which its disk may lose: {member.disk}",
            )

    def _vote(self, voter: str, term: int, candidate: str) -> None:
        earlier = self.votes.setdefault((voter, term), candidate)
        require(earlier == candidate, f"{voter} votes for {candidate} in term {term}, as before for {earlier}")

    # Member state

    def check(self, member: Member, members: Iterable[Member]) -> None:
        raft = member.raft
        require(
            raft.durable_seq == 0 or member.disk.keeps(raft.durable_seq),
            f"{raft!r} overstates what is durable on {member.disk}",
        )
        for record in member.new_records:
            known = self.checksums.setdefault((record.last_seq, record.term), record.checksum)
            require(known == record.checksum, f"{member.id} has another {record} than others: logs do not match")
        member.new_records.clear()
        if raft.leading:
            self._check_leader(member)
        self._check_commit(member, list(members))

    def _check_leader(self, member: Member) -> None:
        raft = member.raft
        earlier = self.leaders.get(raft.term)
        require(earlier in (None, member.id), f"{member.id} leads term {raft.term}, which {earlier} leads")
        if earlier:
            return
        self.leaders[raft.term] = member.id
        self._vote(member.id, raft.term, member.id)
        require(
            member.disk.hard_state == (raft.term, member.id),
            f"{member.id} leads, its disk says {member.disk.hard_state}",
        )
        for seq, (term, _) in self.committed.items():
            is_missing = self._committed_in[seq] < raft.term and not member.has(seq, term)
            require(not is_missing, f"{member.id} leads term {raft.term} without the committed {seq}@{term}")

    def _check_commit(self, member: Member, members: list[Member]) -> None:
        raft = member.raft
        require(raft.commit_seq >= member.commit_before, f"{member.id} lowers its commit index to {raft.commit_seq}")
        for record in member.records:
            if not member.commit_before < record.last_seq <= raft.commit_seq:
                continue
            fact = (record.term, record.checksum)
            known = self.committed.setdefault(record.last_seq, fact)
            self._committed_in.setdefault(record.last_seq, raft.term)
            require(known == fact, f"{member.id} commits {record}, others {record.last_seq}@{known[0]}")
        if raft.leading and raft.commit_seq > self.commit_seq:
            holders = [one.id for one in members if one.disk.may_vote and one.disk.has(raft.commit_seq)]
            if not any(one.is_scripted for one in members):
                require(
                    len(holders) >= raft.quorum,
                    f"{member.id} commits {raft.commit_seq}, which is durable only on {holders}",
                )
        member.commit_before = raft.commit_seq
        self.commit_seq = max(self.commit_seq, raft.commit_seq)

    # Reads

    def on_read(self, member: str, ticket: int) -> None:
        self._pending_reads.setdefault(member, []).append((ticket, self.commit_seq))

    def on_reads_ready(self, member: str, ticket: int, seq: int) -> None:
        pending = self._pending_reads.get(member, [])
        for number, must_see in pending:
            if number <= ticket:
                require(seq >= must_see, f"{member} reads at seq {seq}, though {must_see} was committed when it asked")
        self._pending_reads[member] = [(number, must_see) for number, must_see in pending if number > ticket]

    def on_reads_canceled(self, member: str) -> bool:
        """Discard the member's pending reads, and return whether there were any."""
        return bool(self._pending_reads.pop(member, None))
