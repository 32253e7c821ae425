"""What a node knows whatever its role: the hard state, the positions of its log, what is durable, what is committed;
and what is to be done.

"No acknowledgement before fsync" is a matter of where messages come from. AppendReply is made from `durable_seq`, which
only a completion of the disk moves. A message of a term whose hard state is not on disk yet waits in `_held`, the
second outbox, until that is (dissertation 3.8).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from random import Random
from typing import Final

from kvnode.invariant import invariant
from kvnode.raft import messages as m
from kvnode.raft.index import LogIndex
from kvnode.record_head import RecordHead

TERMS_AHEAD_MAX: Final = 2**33
"""How far a member's term may be ahead of one's own: an election each half second for a century. Who claims more is
wrong, and not believed: the last term that there is would be the end of all elections."""


@dataclass(frozen=True, slots=True)
class Options:
    heartbeat_ms: float = 100
    election_timeout_ms: float = 500
    election_timeout_max_ms: float = 1000
    window_bytes: int = 4 * 1024 * 1024
    """Most bytes of records on their way to one member, not yet acknowledged."""
    chunk_bytes: int = 256 * 1024
    """Most bytes of records in one Append, unless one record alone is larger."""
    commit_notice_ms: float = 5
    """How long a commit may wait for an Append to tell of it, before a heartbeat does."""


@dataclass(frozen=True, slots=True)
class SaveHardState:
    """Make term and vote durable, then call `hard_state_saved`."""

    term: int
    vote: str | None


@dataclass(frozen=True, slots=True)
class TruncateSuffix:
    """Cut every record after `after_seq`, durably, before anything that follows in the list."""

    after_seq: int


class Output:
    """What is to be done. `disk` in its order; `messages` may leave at once."""

    def __init__(self) -> None:
        self.disk: list[SaveHardState | TruncateSuffix | RecordHead] = []
        self.messages: list[tuple[str, m.Message]] = []
        self.reads_ready: list[tuple[int, int]] = []
        """(ticket, seq): reads with this ticket or a lower one may be answered by who has applied seq."""
        self.reads_void = False
        """The tickets given out so far will not be answered: ask again."""
        self.drop_links: list[tuple[str, str]] = []
        """(member, reason): what came from there cannot be trusted."""
        self.suspect_after: list[int] = []
        """Seqs after which a member found our records damaged: verify them on the disk."""
        self.differences: list[tuple[str, int]] = []
        """(member, seq): there this leader's log and the member's have a record of the same term, with other checksums.
        """
        self.behind: list[str] = []
        """Members whose logs end before this leader's begins."""
        self.has_heard_of_room = False
        """A member says for the first time, or other than before, whether its disk has room."""
        self.log_events: list[tuple[str, str, dict[str, object]]] = []
        """For the operator's log: (level, event, fields)."""

    @property
    def is_empty(self) -> bool:
        rare = self.drop_links or self.suspect_after or self.differences or self.log_events or self.has_heard_of_room
        if self.behind:
            return False
        return not (self.disk or self.messages or self.reads_ready or self.reads_void or rare)


@dataclass(frozen=True, slots=True)
class Divergence:
    """Up to `commit_seq` this log is committed, and `leader` does not have what follows `leader_seq`, or less."""

    leader: str
    leader_seq: int
    commit_seq: int

    def __str__(self) -> str:
        return (
            f"entries up to seq {self.commit_seq} are committed here, and {self.leader}, which leads, has other ones "
            f"or none after seq {self.leader_seq}"
        )


@dataclass(frozen=True, slots=True)
class Follow:
    """`held_back`: election timeouts in a row that have passed without a campaign."""

    leader: str | None = None
    held_back: int = 0


@dataclass(frozen=True, slots=True)
class Campaign:
    """`real`: without asking first whether it could be won. `transfer`: the leader itself wants to be replaced."""

    transfer: bool = False
    real: bool = False


@dataclass(frozen=True, slots=True)
class Lead:
    """A majority has voted for this node."""


NextRole = Follow | Campaign | Lead
"""What a role returns when its time is over. The term is the present one."""


class State:
    """`index`: the recovered log, all of it durable. Times are monotonic milliseconds."""

    def __init__(
        self,
        node_id: str,
        members: tuple[str, ...],
        index: LogIndex,
        *,
        term: int,
        vote: str | None,
        commit_seq: int,
        may_vote: bool,
        options: Options,
        random: Random,
        now_ms: float,
    ) -> None:
        invariant(node_id in members, f"{node_id} is not one of the members {', '.join(members)}")
        invariant(term >= index.last_term, f"the ballot's term {term} is older than the log's {index.last_term}")
        invariant(commit_seq <= index.last_seq, f"commit seq {commit_seq} is beyond the log's end {index.last_seq}")
        self.id = node_id
        self.members = members
        self.peers = tuple(member for member in members if member != node_id)
        self.quorum = len(members) // 2 + 1
        self.index = index
        self.term = term
        self.vote = vote
        self.commit_seq = commit_seq
        self.durable_seq = index.last_seq
        self.may_vote = may_vote
        self.options = options
        self.random = random
        self.now_ms = now_ms
        self.links: set[str] = set()
        self.has_disk_space = True
        """Whether the disk has room for records; see `set_disk_space`. For hard states it always has."""
        self.is_leaving = False
        """The process is about to end: it does not campaign, unless it is told to."""
        self.is_unfit = False
        """Set by the node: this log holds what cannot be read, and nobody else has. It does not campaign either."""
        self.is_disk_stalled = False
        """Set by the node: whether an append has been on its way to the disk for longer than an election timeout."""
        self.divergence: Divergence | None = None
        """What is committed here is not the leader's: this log is another one, or the leader's is. Then nothing that is
        applied here is to be told to anybody. Stays until a leader is known to have all that is committed here."""
        self._let_campaign: dict[str, int] = {}
        """Member -> the latest term in which it may have campaigned by this node's leave."""
        self.hard_state_is_durable = True
        """Until it is nothing that this node says leaves, so it would ask for votes in vain: with slow disks, for ever
        in vain, since each new term needs another hard state."""
        self._held: list[tuple[str, m.Message]] = []
        self._pending_cuts: deque[int] = deque()
        # A ticket of an earlier incarnation of this process must never answer a read of this one (pitfall 19).
        self._last_ticket = random.getrandbits(48)
        self.output = Output()
        self.begin()

    def begin(self) -> None:
        """Take the first role, when all of this is set."""

    @property
    def may_campaign(self) -> bool:
        return self.may_vote and not (self.is_leaving or self.is_unfit)

    def term_for(self, member: str) -> int:
        """No term that this node knows is later, nor one in which the member may have voted for itself unheard: who
        campaigns has been let to, by this node or by another."""
        return max(self.term, self._let_campaign.get(member, 0))

    def log_event(self, level: str, event: str, **fields: object) -> None:
        self.output.log_events.append((level, event, fields))

    def emit(self, to: str, message: m.Message) -> None:
        """Safety: A message of a term leaves only when the hard state of that term is durable (pitfall 4)."""
        if self.hard_state_is_durable:
            self.output.messages.append((to, message))
        else:
            self._held.append((to, message))

    def let_campaign(self, member: str, term: int) -> None:
        """The member is told that it may campaign in that term."""
        self._let_campaign[member] = max(term, self._let_campaign.get(member, 0))

    def next_ticket(self) -> int:
        self._last_ticket += 1
        return self._last_ticket

    def election_deadline_ms(self) -> float:
        """A new random one each time, so that candidates part (dissertation 3.4)."""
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
        self.term, self.vote = term, vote
        self.hard_state_is_durable = False
        self.output.disk.append(SaveHardState(term, vote))

    def append(self, record: RecordHead) -> None:
        self.index.append(record)
        self.output.disk.append(record)

    def cut(self, after_seq: int) -> None:
        """Safety: Never below the commit seq (pitfall 13)."""
        invariant(
            after_seq >= self.commit_seq,
            f"asked to cut after seq {after_seq}, but {self.commit_seq} is committed: the logs of the members differ",
        )
        self.index.truncate_suffix(after_seq)
        self.durable_seq = min(self.durable_seq, after_seq)
        self._pending_cuts.append(after_seq)
        self.output.disk.append(TruncateSuffix(after_seq))

    def advance_commit(self, seq: int) -> None:
        if seq > self.commit_seq:
            invariant(self.index.ends_at(seq), "a commit seq that is not the end of a record")
            self.commit_seq = seq

    def is_plausible_term(self, sender: str, term: int) -> bool:
        """Whether a member can have come to that term; else its link is dropped."""
        if term - self.term <= TERMS_AHEAD_MAX:
            return True
        reason = f"speaks of term {term}, which no cluster reaches; this node is in term {self.term}"
        self.output.drop_links.append((sender, reason))
        return False
