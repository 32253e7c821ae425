"""Raft state that all roles share, and the output that the node must act on.

Safety: A node never sends a promise that a crash could undo. AppendReply is built from `durable_seq`, which advances
only when the disk completes a write. While the hard state (term and vote) is not durable, outgoing messages wait in a
second outbox, `_held` (dissertation 3.8).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from kvnode.invariant import invariant
from kvnode.membership import Membership
from kvnode.raft import messages as m
from kvnode.raft.index import LogIndex
from kvnode.raft.promise import Promise
from kvnode.record_head import RecordHead

TERMS_AHEAD_MAX: Final = 2**33
"""How far a peer's term may be ahead of this node's. It allows two elections per second for a century. A larger jump is
rejected as a bug, because no election would be possible once the term reached its maximum value."""


@dataclass(frozen=True, slots=True)
class Options:
    """Raft's timeouts and its limits on replication."""

    heartbeat_ms: float = 100
    election_timeout_ms: float = 500
    election_timeout_max_ms: float = 1000
    window_bytes: int = 4 * 1024 * 1024
    """Maximum bytes of unacknowledged records in flight to one follower."""
    chunk_bytes: int = 256 * 1024
    """Maximum bytes of records in one Append. A single record may exceed it."""
    commit_notice_ms: float = 5
    """How long a new commit index waits for an Append to carry it before the leader sends a heartbeat instead."""


@dataclass(frozen=True, slots=True)
class SaveHardState:
    """Tells the node to make the hard state durable and then call `hard_state_saved`."""

    term: int
    vote: str | None
    promise_ms: int = 0


@dataclass(frozen=True, slots=True)
class TruncateSuffix:
    """Tells the node to durably truncate the log after `after_seq` before it starts any later disk operation."""

    after_seq: int


class Output:
    """Work for the node to perform. `disk` operations must run in order. `messages` may be sent immediately."""

    def __init__(self) -> None:
        self.disk: list[SaveHardState | TruncateSuffix | RecordHead] = []
        self.messages: list[tuple[str, m.Message]] = []
        self.reads_ready: list[tuple[int, int]] = []
        """(ticket, seq): reads with this ticket or a lower one may be served once seq has been applied."""
        self.reads_canceled = False
        """Whether all outstanding tickets are canceled. Their reads must request new ones."""
        self.drop_links: list[tuple[str, str]] = []
        """(member, reason): links to close because the member sent something invalid."""
        self.suspect_after: list[int] = []
        """Seqs after which a follower received corrupt records from this node. The node must scrub them on disk."""
        self.differences: list[tuple[str, int]] = []
        """(member, seq): both logs have a record with this seq and the same term, but the checksums differ."""
        self.behind: list[str] = []
        """Followers that need entries that the leader has already compacted."""
        self.disk_space_changed = False
        """Whether a follower reported its disk space status for the first time, or reported a change."""
        self.members_changed = False
        """Whether a change of members was appended, truncated or committed."""
        self.log_events: list[tuple[str, str, dict[str, object]]] = []
        """(level, event, fields): lines for the server log."""

    @property
    def is_empty(self) -> bool:
        rare = self.drop_links or self.suspect_after or self.differences or self.log_events or self.disk_space_changed
        if self.behind or self.members_changed:
            return False
        return not (self.disk or self.messages or self.reads_ready or self.reads_canceled or rare)


@dataclass(frozen=True, slots=True)
class Divergence:
    """Evidence that the logs have diverged. This log is committed through `commit_seq`, but `leader` lacks the entries
    after `leader_seq`, and possibly earlier ones."""

    leader: str
    leader_seq: int
    commit_seq: int

    def __str__(self) -> str:
        return (
            f"this node has committed entries up to seq {self.commit_seq}, but leader {self.leader} has different "
            f"or no entries after seq {self.leader_seq}"
        )


@dataclass(frozen=True, slots=True)
class Follow:
    """Transition to follower. `held_back` counts consecutive election timeouts skipped because of a stalled disk."""

    leader: str | None = None
    held_back: int = 0


@dataclass(frozen=True, slots=True)
class Campaign:
    """Transition to candidate. `real` skips the pre-vote. `transfer` means that the leader requested the election."""

    transfer: bool = False
    real: bool = False


@dataclass(frozen=True, slots=True)
class Lead:
    """Transition to leader, after a quorum has voted for this node."""


NextRole = Follow | Campaign | Lead
"""A role returns one of these to request a role change. The request carries no term; it starts from the current one."""


class State:
    """The Raft state that survives role changes.

    `index` describes the recovered log, all of which must be durable. `changes` has its last committed change of
    members and all later ones. Times are in monotonic milliseconds."""

    def __init__(
        self,
        node_id: str,
        founders: tuple[str, ...],
        index: LogIndex,
        *,
        term: int,
        vote: str | None,
        commit_seq: int,
        may_vote: bool,
        options: Options,
        random: Random,
        now_ms: float,
        changes: Sequence[Membership] = (),
        promise_ms: int = 0,
    ) -> None:
        invariant(term >= index.last_term, f"saved term {term} is older than the log's last term {index.last_term}")
        invariant(commit_seq <= index.last_seq, f"commit index {commit_seq} is beyond the last seq {index.last_seq}")
        self.id = node_id
        self.memberships = [Membership(founders), *changes]
        """The last committed membership, and those after it."""
        self.membership = self.memberships[-1]
        """Safety: A membership is in effect from when it is appended until it is truncated (dissertation 4.1)."""
        self.members: tuple[str, ...] = ()
        """The voters and the learner. A node that is still catching up may not be among them."""
        self.peers: tuple[str, ...] = ()
        self.quorum = 0
        self.index = index
        self.term = term
        self.vote = vote
        self.promise = Promise(promise_ms, now_ms)
        self.commit_seq = commit_seq
        self.durable_seq = index.last_seq
        self.may_vote = may_vote
        self.options = options
        self.random = random
        self.now_ms = now_ms
        self.lease_clock_ms = inf
        """Set by the node in each turn, to a clock that counts suspended time. It is infinity while leases are off."""
        self.lease_confirmations = 0
        """How often a lease has replaced a read round."""
        self.elections_started = 0
        """The terms in which this node has been a candidate. Pre-votes do not count."""
        self.read_rounds_overlapped = 0
        """The read rounds that this node has started while another was in flight."""
        self.links: set[str] = set()
        self.has_disk_space = True
        """Whether the disk has space for records (see `set_disk_space`). The hard state can be saved even if not."""
        self.is_shutting_down = False
        """Whether the node is shutting down. If so, only a TimeoutNow makes it campaign."""
        self.peers_shutting_down: set[str] = set()
        """The peers that have announced a shutdown since their link last opened. The node adds them."""
        self.has_unrepairable_record = False
        """Set by the node if its log has a corrupt record that no peer can supply. Such a node does not campaign."""
        self.may_be_outdated = False
        """Set by the node while the cluster may have voters that this log lacks. Such a node does not campaign."""
        self.is_disk_stalled = False
        """Set by the node while a log write has been in progress for longer than an election timeout."""
        self.may_overlap_reads = True
        """Cleared by the node while it has no CPU time to spare, or follows an older release (see rounds.py)."""
        self.divergence: Divergence | None = None
        """Set if the leader lacks entries that are committed here. Either log may be the wrong one, so the node must
        not serve its applied state. Cleared once a leader is known to have all of this node's committed entries."""
        self._let_campaign: dict[str, int] = {}
        """Member -> the latest term in which this node allowed it to campaign, by pre-vote or leadership transfer."""
        self.hard_state_is_durable = True
        """While False, outgoing messages are held and the election timeout starts no election. Otherwise a node with a
        slow disk could keep starting new terms, each needing another write, and never send a vote request."""
        self._held: list[tuple[str, m.Message]] = []
        self._pending_truncations: deque[int] = deque()
        # Tickets start at a random number so that a reply meant for an earlier run cannot confirm a read in this one.
        self.last_ticket = random.getrandbits(48)
        self.output = Output()
        self._update_members()
        self.begin()

    def begin(self) -> None:
        """Enter the initial role. Called at the end of `__init__`."""

    @property
    def may_campaign(self) -> bool:
        is_unfit = self.is_shutting_down or self.has_unrepairable_record or self.may_be_outdated
        return self.counts(self.id, self.may_vote) and not is_unfit

    def counts(self, member: str, may_vote: bool = True) -> bool:
        """Whether `member` counts toward a quorum. `may_vote` is what it says about its own right to vote.

        Safety: Elections, commits, reads, clocks and comparisons of logs all ask here, so their quorums intersect."""
        return may_vote and member in self.membership.voters

    @property
    def is_changing_members(self) -> bool:
        """Whether the log has a change of members that is not known to be committed."""
        return len(self.memberships) > 1

    def learn_founders(self, founders: tuple[str, ...]) -> None:
        """Tell a node that has joined without knowing the founders who they are."""
        if not self.memberships[0].voters:
            self.memberships[0] = Membership(founders)
            self._update_members()

    def _update_members(self) -> None:
        while self.is_changing_members and self.memberships[1].seq <= self.commit_seq:
            del self.memberships[0]
        self.membership = self.memberships[-1]
        self.members = self.membership.ids
        self.peers = tuple([member for member in self.members if member != self.id])
        self.quorum = self.membership.quorum
        self.output.members_changed = True

    def term_for(self, member: str) -> int:
        """Return the current term, or the latest term in which this node allowed `member` to campaign, if higher.

        The member may have voted for itself in that term even if none of its vote requests arrived. Every campaign is
        allowed by some peer, so a member that lost its disk can bound its old terms by asking all peers."""
        return max(self.term, self._let_campaign.get(member, 0))

    def log_event(self, level: str, event: str, **fields: object) -> None:
        self.output.log_events.append((level, event, fields))

    def emit(self, to: str, message: m.Message) -> None:
        """Queue a message for sending.

        Safety: The message is held until the hard state is durable. Otherwise the node could crash, forget its term or
        vote, and vote twice in one term."""
        if self.hard_state_is_durable:
            self.output.messages.append((to, message))
        else:
            self._held.append((to, message))

    def let_campaign(self, member: str, term: int) -> None:
        """Record that this node allowed `member` to campaign in `term`."""
        self._let_campaign[member] = max(term, self._let_campaign.get(member, 0))

    def next_ticket(self) -> int:
        self.last_ticket += 1
        return self.last_ticket

    def election_deadline_ms(self) -> float:
        """Return a new election deadline, randomized to avoid repeated split votes (dissertation 3.4)."""
        least_ms, most_ms = self.options.election_timeout_ms, self.options.election_timeout_max_ms
        return self.now_ms + least_ms + (most_ms - least_ms) * self.random.random()

    def set_hard_state(self, term: int, vote: str | None) -> None:
        invariant(
            term > self.term or (term == self.term and self.vote in (None, vote)),
            f"a second vote in term {term}: {vote} after {self.vote}",
        )
        if (term, vote) == (self.term, self.vote):
            return
        if term > self.term:
            self._held.clear()
            self.promise.on_new_term(self.now_ms)
        self.term, self.vote = term, vote
        self.hard_state_is_durable = False
        self.output.disk.append(SaveHardState(term, vote, self.promise.length_ms))

    @property
    def has_promised(self) -> bool:
        """Whether a leader's lease may rest on this node, which must then neither vote nor campaign."""
        return self.now_ms < self.promise.until_ms

    def save_promise_length(self, length_ms: int) -> None:
        """Messages are not held meanwhile, because the node makes no such promise until the length is durable."""
        if length_ms > self.promise.length_ms:
            self.promise.length_ms = length_ms
            self.output.disk.append(SaveHardState(self.term, self.vote, length_ms))

    def append(self, record: RecordHead) -> None:
        self.index.append(record)
        self.output.disk.append(record)
        membership = record.membership()
        if membership is not None:
            self.memberships.append(membership)
            self._update_members()

    def truncate(self, after_seq: int) -> None:
        """Truncate the log after `after_seq`.

        Safety: Committed entries are never truncated, because clients may already have seen their effects."""
        invariant(
            after_seq >= self.commit_seq,
            f"cannot truncate after seq {after_seq} because seq {self.commit_seq} is committed: the logs have diverged",
        )
        self.index.truncate_suffix(after_seq)
        self.durable_seq = min(self.durable_seq, after_seq)
        self._pending_truncations.append(after_seq)
        self.output.disk.append(TruncateSuffix(after_seq))
        if self.membership.seq > after_seq:
            self.memberships = [membership for membership in self.memberships if membership.seq <= after_seq]
            self._update_members()

    def advance_commit(self, seq: int) -> None:
        if seq > self.commit_seq:
            invariant(self.index.ends_at(seq), "the commit index is not the end of a record")
            self.commit_seq = seq
            if self.membership is not self.memberships[0] and self.memberships[1].seq <= seq:
                self._update_members()

    def is_plausible_term(self, sender: str, term: int) -> bool:
        """Whether `term` is at most `TERMS_AHEAD_MAX` ahead of this node's. If not, drop the link to `sender`."""
        if term - self.term <= TERMS_AHEAD_MAX:
            return True
        reason = f"sent implausibly high term {term}; this node is in term {self.term}"
        self.output.drop_links.append((sender, reason))
        return False
