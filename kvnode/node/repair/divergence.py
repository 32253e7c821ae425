"""Where two logs part: members compare checksums, and the one that differs from the majority sets itself aside.

Each record's checksum covers that of the record before it, so logs with the same checksum at one place are the same up
to there. Each heartbeat names the leader's at the commit seq, each LogPosition the member's at its end. Where a record
of the same term ends in both logs with different checksums, one of the logs is corrupt: consensus (raft/leader.py)
stops sending records there, and tells of it here. The same where a member does not back up to what the leader has, for
what it has there is committed: then a majority has forgotten some of it, as directories do that were set back to older
copies, and the member strays (raft/follower.py). The leader then

    CompareQuestion   asks all members for their checksums where the difference was seen, and at ends of records before
                      that, ever further apart: so the logs part between two of these
    StandAside        tells the member, if a majority has what the leader has. If a majority has what the member has,
                      the leader does the same to itself, and hands over nothing: its log is the wrong one

and says so in one line. With no majority on either side nobody is cut: the line says who is missing.

Setting aside: the right to vote is given up durably, then all after the last common record is cut (a copy stays in
discarded/), then the node begins anew and rejoins by the leader as an empty directory does (voter_admission.py).

Safety: A node may do this to itself at any time. It forgets entries that it has acknowledged, and that commits may rest
on; it is then a member whose disk was lost, which neither counts nor votes before a leader that a majority without it
confirms has brought it up to what was committed. From the moment of the order it sends nothing: not what is in its
outboxes, not what a completion of the disk would release. What has left before was true when it left. Its hard state
stays, so it votes in no term twice.

Safety: Too many at once would end the cluster. So only members with the right to vote count for a majority, which is of
all members: while one has no right, another one of three is not set aside. And a leader tells others only when it has
committed in its own term, beyond the place: then a majority holds its records there durably.

Safety: Matching is decided by (seq, term) alone, as ever: nothing here makes logs match, and nothing is cut while the
node takes part. An order is for the log that was asked about, from the leader of the present term: it names the
checksum that this log must have where the common part ends, and one that it must not have further on. Records are
indivisible, so this log may have no end at that second place: then it obeys only where it knows itself that it strays.

Where the logs part before one of them begins, the common place is the beginning: the member then drops all that it has,
and takes a checkpoint.

Limits: a majority is believed, not proven right. A member that lacks the record in question has no evidence: it takes
the leader's, and from then on it has the same.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from kvnode.node.peers import Peers
from kvnode.node.turn import Turn
from kvnode.node.wire import (
    COMPARED_SEQS_MAX,
    REASON_CHARS_MAX,
    CompareAnswer,
    CompareQuestion,
    ComparingMessage,
    StandAside,
)

ASK_AGAIN_HEARTBEATS = 10
"""After so long without a decision the questions, which may be lost, are asked again."""
FORGET_HEARTBEATS = 30
"""A difference that nobody has told of for so long is forgotten: the member is away, or heals."""
REPEAT_MS = 60_000.0
"""How often the same is said again."""


@dataclass(slots=True, eq=False)
class Difference:
    """Between this leader and `member`: it was seen at `seq`, where one of the member's records ends. `answers`: which
    checksums members have at `seqs`. By the member's the logs are equal up to `equal_seq` and part before the end of
    the record at `parted_seq`, both ends of records here; 0 until it has answered."""

    member: str
    seq: int
    seen_ms: float
    asked_ms: float = 0.0
    nonce: int = 0
    seqs: list[int] = field(default_factory=list)
    answers: dict[str, CompareAnswer] = field(default_factory=dict)
    end_seq: int = 0
    """Is asked about, too: who has the same there has the same before it, also where its log begins later."""
    equal_seq: int = 0
    parted_seq: int = 0
    is_told: bool = False

    def answer_at(self, peer: str, seq: int) -> int | None:
        return self.answers[peer].checksums[self.seqs.index(seq)]

    def holds_by_its_end(self, peer: str, seq: int, end_checksum: int | None) -> bool:
        """Safety: Whether the member has the leader's record at `seq`, though it has forgotten it: its log is the same
        further on, and each checksum covers that of the record before. Who merely lacks the record has no evidence."""
        return 0 < seq <= self.end_seq and self.answers[peer].checksums[-1] == end_checksum


class DivergenceDetector:
    def __init__(self, turn: Turn, peers: Peers, set_aside: Callable[[int, str], None], nonce: int) -> None:
        """`set_aside`: (after_seq, reason), what this node does to itself."""
        self.raft = peers.raft
        self._turn = turn
        self._peers = peers
        self._set_aside = set_aside
        self._nonce = nonce
        self._differences: dict[str, Difference] = {}
        self._noted: dict[str, tuple[str, float]] = {}  # member -> what was last said of it, and when

    def told(self) -> str:
        """For INFO: the members that differ from this leader, and from where on."""
        found = [each for each in self._differences.values() if each.parted_seq]
        return ",".join(f"{each.member}@{each.equal_seq + 1}" for each in found)

    def on_message(self, peer: str, message: ComparingMessage) -> None:
        if isinstance(message, CompareAnswer):
            self._on_answer(peer, message)
        elif peer != self.raft.leader or message.term != self.raft.term:
            return  # late, or from somebody who does not lead
        elif isinstance(message, CompareQuestion):
            self._on_question(peer, message)
        else:
            self._on_order(message)

    # The member

    def _on_question(self, peer: str, question: CompareQuestion) -> None:
        checksums = [self._checksum_at(seq) for seq in question.seqs]
        self._peers.send(peer, CompareAnswer(question.nonce, checksums, self.raft.may_vote))

    def _checksum_at(self, seq: int) -> int | None:
        """Before the first entry all logs are the same, also those that begin later."""
        index = self.raft.index
        if seq == 0:
            return 0
        return index.checksum_at(seq) if index.ends_at(seq) else None

    def _on_order(self, order: StandAside) -> None:
        """Safety: Only while this log is the one that was asked about; `after_seq` may well be committed and
        applied."""
        is_common = self._checksum_at(order.after_seq) == order.after_checksum
        if is_common and order.after_seq < order.seq and self._checksum_at(order.seq) not in (None, order.checksum):
            self._set_aside(order.after_seq, order.reason)
            return
        is_astray = self.raft.divergence is not None and order.after_seq < self.raft.commit_seq
        if is_common and is_astray and self._checksum_at(order.seq) is None:
            self._set_aside(order.after_seq, order.reason)

    # The leader: finding the place

    def on_difference(self, member: str, seq: int) -> None:
        """The member has told, once more, that its log is another one at `seq`."""
        if self.raft.leading is None:
            return
        known = self._differences.get(member)
        if known is None:
            self._differences[member] = difference = Difference(member, seq, self._turn.now_ms)
            self._ask(difference)
        else:
            known.seen_ms = self._turn.now_ms

    def _ask(self, difference: Difference) -> None:
        difference.asked_ms = self._turn.now_ms
        difference.answers = {}
        difference.is_told = False
        difference.seqs = [difference.seq, *self.raft.index.ends_back_from(difference.seq, COMPARED_SEQS_MAX - 2)]
        difference.end_seq = self.raft.commit_seq
        self._nonce += 1
        difference.nonce = self._nonce
        for peer in self.raft.peers:
            if self._peers.is_up(peer):
                self._peers.send(
                    peer, CompareQuestion(self._nonce, self.raft.term, [*difference.seqs, difference.end_seq])
                )

    def _on_answer(self, peer: str, answer: CompareAnswer) -> None:
        difference = next((each for each in self._differences.values() if each.nonce == answer.nonce), None)
        if difference is None or len(answer.checksums) != len(difference.seqs) + 1:
            return  # late
        difference.answers[peer] = answer
        if peer == difference.member and not self._find_parting(difference, answer):
            del self._differences[peer]  # it has healed, or another log by now
        else:
            self._conclude(difference)

    def _find_parting(self, difference: Difference, answer: CompareAnswer) -> bool:
        """False: the member does not differ."""
        leader = self.raft.leading
        if leader is None or leader.progress[difference.member].streaming:
            return False  # it has backed up after all, and is sent what it lacks
        if answer.checksums[0] in (None, self._checksum_at(difference.seq)):
            return False
        difference.equal_seq = difference.parted_seq = 0
        for seq, checksum in zip(difference.seqs[1:], answer.checksums[1:-1], strict=True):  # the last one first
            if checksum == self._checksum_at(seq):
                difference.equal_seq = seq
                break
            difference.parted_seq = seq
        return difference.parted_seq > 0

    # The leader: who is right

    def _conclude(self, difference: Difference, *, is_late: bool = False) -> None:
        """As soon as the answers allow; `is_late`: with those that have come."""
        raft, leader, member = self.raft, self.raft.leading, difference.member
        if leader is None or difference.is_told or member not in difference.answers:
            return
        right, holders = self._majority(difference)
        names = ", ".join(holders)
        reason = f"the log differs from that of {names} from seq {difference.equal_seq + 1} on"[:REASON_CHARS_MAX]
        if right is None:
            if is_late or len(difference.answers) == len(raft.peers):
                told = [peer for peer, answer in difference.answers.items() if answer.voting]
                silent = ", ".join(peer for peer in raft.peers if peer not in told) or "nobody"
                self._note(difference, f"no majority can be named, nothing is cut; no word that counts from: {silent}")
        elif raft.id in holders:
            if leader.has_committed and difference.parted_seq <= raft.commit_seq:
                self._note(difference, f"{member} differs from the majority ({names}) and is set aside")
                difference.is_told = True
                self._order(difference, reason)
            elif is_late:
                self._note(difference, f"{member} differs from the majority ({names})")
        elif member in holders:
            self._note(difference, f"{raft.id}, which leads, differs from the majority ({names}) and sets itself aside")
            self._set_aside(difference.equal_seq, reason)
        else:
            self._note(difference, f"{member} and {raft.id}, which leads, both differ from the majority ({names})")

    def _majority(self, difference: Difference) -> tuple[int | None, list[str]]:
        """The checksum that a majority of all members has, all with the right to vote, and who they are."""
        for seq in (difference.parted_seq, difference.seq):
            holders: dict[int, list[str]] = {}
            mine = self._checksum_at(seq)
            if mine is not None and self.raft.may_vote:
                holders[mine] = [self.raft.id]
            for peer, answer in difference.answers.items():
                checksum = difference.answer_at(peer, seq)
                if checksum is None and difference.holds_by_its_end(peer, seq, self._checksum_at(difference.end_seq)):
                    checksum = mine
                if checksum is not None and answer.voting:
                    holders.setdefault(checksum, []).append(peer)
            for checksum, members in holders.items():
                if len(members) >= self.raft.quorum:
                    return checksum, sorted(members)
        return None, []

    def _order(self, difference: Difference, reason: str) -> None:
        index, after_seq, seq = self.raft.index, difference.equal_seq, difference.seq
        if not index.ends_at(seq):
            seq = difference.parted_seq
        places = (after_seq, self._checksum_at(after_seq) or 0, seq, index.checksum_at(seq))
        self._peers.send(difference.member, StandAside(self.raft.term, *places, reason))

    def _note(self, difference: Difference, verdict: str) -> None:
        """One line, and again only when it says something new, or after a long time."""
        known = {self.raft.id: self._checksum_at(difference.parted_seq)}
        known |= {peer: difference.answer_at(peer, difference.parted_seq) for peer in difference.answers}
        checksums = " ".join(
            f"{member}={'none' if known[member] is None else f'{known[member]:08x}'}" for member in sorted(known)
        )
        text = f"{difference.equal_seq} {checksums} {verdict}"
        last_text, last_ms = self._noted.get(difference.member, ("", 0.0))
        if text == last_text and self._turn.now_ms - last_ms < REPEAT_MS:
            return
        self._noted[difference.member] = (text, self._turn.now_ms)
        fields: dict[str, object] = {
            "member": difference.member,
            "seq": difference.equal_seq + 1,
            "record_ends_at": difference.parted_seq,
            "checksums": checksums,
            "verdict": verdict,
        }
        self._turn.log_event("error", "histories differ", fields)

    # Time and change

    def sweep(self) -> None:
        heartbeat_ms, now_ms = self.raft.options.heartbeat_ms, self._turn.now_ms
        if self.raft.leading is not None:
            for progress in self.raft.leading.progress.values():
                if progress.stray_seq:
                    self.on_difference(progress.peer, progress.stray_seq)
        for difference in list(self._differences.values()):
            if now_ms - difference.seen_ms >= FORGET_HEARTBEATS * heartbeat_ms:
                del self._differences[difference.member]
                continue
            is_late = now_ms - difference.asked_ms >= ASK_AGAIN_HEARTBEATS * heartbeat_ms
            self._conclude(difference, is_late=is_late)
            if is_late and difference.is_told:
                del self._differences[difference.member]  # the order was lost, or that log is another one: look anew
            elif is_late:
                self._ask(difference)

    def void(self) -> None:
        """Another term or leader: what was asked is asked anew by whoever leads now."""
        self._differences.clear()
