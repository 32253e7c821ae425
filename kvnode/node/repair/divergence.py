"""Detects diverged logs, and makes the node that disagrees with the quorum truncate its log and resync.

A record's checksum covers the previous record's checksum, so two logs with the same checksum at a seq are identical up
to that seq. Each heartbeat carries the leader's checksum at the commit index, and each LogPosition carries the
follower's checksum at the end of its log. raft/leader.py stops replicating to a follower and reports it here if:

  * both logs have a record with the same term and last seq but different checksums, so one of them is corrupt; or
  * the follower has committed entries that the leader lacks (raft/follower.py). A quorum has then lost committed
    entries, for example because data directories were rolled back to old copies.

The leader then sends two kinds of message, and reports its verdict in the server log:

    CompareQuestion   asks all members for their checksums at the mismatch and at earlier record ends, spaced
                      increasingly far apart. The logs diverge between two of these seqs.
    Resync        orders the follower to resync if a quorum agrees with the leader.

If a quorum agrees with the follower, the leader resyncs instead. It does not transfer leadership, because its log is
the wrong one. If neither has a quorum, nothing is truncated and the verdict names the members that are missing.

To resync, a node durably becomes a non-voter, truncates its log after the last common record (keeping a copy in
discarded/), reopens the log, and rejoins like a node with an empty data directory (node/cluster/voter_admission.py). If
the logs diverge before the start of either one, the node drops its whole log and fetches a checkpoint.

Safety: A node may resync at any time, although it drops acknowledged entries that commits may depend on. Like a member
that lost its disk, it neither votes nor counts toward a quorum until it has caught up to the commit index of a leader
that is confirmed by a quorum without it. From the moment of the order it sends nothing, including queued messages and
messages waiting for a disk write. Messages sent earlier were true when they were sent. The node keeps its hard state,
so it never votes twice in a term.

Safety: If too many nodes resynced at once, the cluster would lose quorum permanently. So only voters count as evidence,
while the quorum size is based on all of them: with three members, no node resyncs while another is a non-voter. In
addition, a leader orders a resync only after it has committed in its own term and past the divergence, which proves
that a quorum has stored its records there durably.

Safety: Log matching still depends only on (seq, term). This module never makes logs match, and never truncates a log
while the node is taking part in Raft. An order is valid only from the leader of the current term and only for the log
that was compared. It names a checksum that the log must have at the end of the common prefix, and one that it must not
have at a later seq. If no record of this log ends at that later seq, the node obeys only if it has detected the
divergence itself.

Limits: The quorum is assumed to be right, which cannot be proven. A member that lacks the record in question provides
no evidence. It replicates the leader's record and agrees with the leader from then on.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from kvnode import log_events
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.wire import COMPARED_SEQS_MAX, REASON_CHARS_MAX
from kvnode.node.protocol.repair import CompareAnswer, CompareQuestion, ComparingMessage, Resync
from kvnode.node.turn import Turn

ASK_AGAIN_HEARTBEATS = 10
"""Requests can be lost, so they are resent after this many heartbeat intervals without a verdict."""
FORGET_HEARTBEATS = 30
"""A mismatch is dropped if it is not reported again within this time. The member is then down or being repaired."""
REPEAT_MS = 60_000.0
"""Minimum interval between identical server log lines."""


@dataclass(slots=True, eq=False)
class Difference:
    """A mismatch between the logs of this leader and `member`, and the state of its investigation.

    The mismatch was seen at `seq`, the end of one of the member's records. `answers` holds each member's checksums at
    `seqs`. The two logs are equal up to `equal_seq` and diverge at or before `diverged_seq`. Both are record ends in
    the leader's log, and are 0 until `member` has answered.
    """

    member: str
    seq: int
    base_seq: int
    """The base of the leader's log when the investigation began."""
    seen_ms: float
    asked_ms: float = 0.0
    nonce: int = 0
    seqs: list[int] = field(default_factory=list)
    answers: dict[str, CompareAnswer] = field(default_factory=dict)
    end_seq: int = 0
    """The leader's commit index when it asked. A member that matches here also matches in its compacted prefix."""
    equal_seq: int = 0
    diverged_seq: int = 0
    is_ordered: bool = False

    def answer_at(self, peer: str, seq: int) -> int | None:
        return self.answers[peer].checksums[self.seqs.index(seq)]

    def matches_at_later_seq(self, peer: str, seq: int, end_checksum: int | None) -> bool:
        """Whether `peer` had the leader's record at `seq` before it compacted that part of its log.

        Safety: Only a matching checksum at a later seq proves this, because checksums are chained. A member that merely
        lacks the record must not count toward the quorum.
        """
        return 0 < seq <= self.end_seq and self.answers[peer].checksums[-1] == end_checksum


class DivergenceDetector:
    def __init__(self, turn: Turn, peers: Peers, resync: Callable[[int, str], None], nonce: int) -> None:
        """`resync(after_seq, reason)` makes this node truncate its log after `after_seq` and resync."""
        self.raft = peers.raft
        self._turn = turn
        self._peers = peers
        self._resync = resync
        self._nonce = nonce
        self._differences: dict[str, Difference] = {}
        self._noted: dict[str, tuple[str, float]] = {}  # member -> (last verdict logged, time)

    def told(self) -> str:
        """Return the INFO value that lists each diverged member as `member@seq`, with the first seq that may differ."""
        found = [each for each in self._differences.values() if each.diverged_seq]
        return ",".join(f"{each.member}@{each.equal_seq + 1}" for each in found)

    def on_message(self, peer: str, message: ComparingMessage) -> None:
        if isinstance(message, CompareAnswer):
            self._on_answer(peer, message)
        elif peer != self.raft.leader or message.term != self.raft.term:
            return  # The message is stale or is not from the leader.
        elif isinstance(message, CompareQuestion):
            self._on_question(peer, message)
        else:
            self._on_order(message)

    # Follower side
    def _on_question(self, peer: str, question: CompareQuestion) -> None:
        checksums = [self._checksum_at(seq) for seq in question.seqs]
        self._peers.send(peer, CompareAnswer(question.nonce, checksums, self.raft.may_vote))

    def _checksum_at(self, seq: int) -> int | None:
        """Return the checksum of the record that ends at `seq`, or None. All logs match at seq 0, even if compacted."""
        index = self.raft.index
        if seq == 0:
            return 0
        return index.checksum_at(seq) if index.ends_at(seq) else None

    def _on_order(self, order: Resync) -> None:
        """Resync if the leader's order applies to this log.

        Safety: The log must still be the one that was compared, because the truncation can remove entries that are
        committed and applied.
        """
        is_common = self._checksum_at(order.after_seq) == order.after_checksum
        if is_common and order.after_seq < order.seq and self._checksum_at(order.seq) not in (None, order.checksum):
            self._resync(order.after_seq, order.reason)
            return
        is_astray = self.raft.divergence is not None and order.after_seq < self.raft.commit_seq
        if is_common and is_astray and self._checksum_at(order.seq) is None:
            self._resync(order.after_seq, order.reason)

    # Leader side: locating the divergence

    def on_difference(self, member: str, seq: int) -> None:
        """Handle a new or repeated report that the log of `member` differs from the leader's at `seq`."""
        base_seq = self.raft.index.base_seq
        if self.raft.leading is None or member not in self.raft.peers or seq < base_seq:
            return
        known = self._differences.get(member)
        if known is None:
            self._differences[member] = difference = Difference(member, seq, base_seq, self._turn.now_ms)
            self._ask(difference)
        else:
            known.seen_ms = self._turn.now_ms

    def _ask(self, difference: Difference) -> None:
        difference.asked_ms = self._turn.now_ms
        difference.answers = {}
        difference.is_ordered = False
        difference.seqs = [difference.seq, *self.raft.index.ends_back_from(difference.seq, COMPARED_SEQS_MAX - 2)]
        difference.end_seq = self.raft.commit_seq
        self._nonce += 1
        difference.nonce = self._nonce
        for peer in self.raft.peers:
            if self._peers.is_up(peer):
                self._peers.send(
                    peer, CompareQuestion(self._nonce, self.raft.term, [*difference.seqs, difference.end_seq])
                )

    def _drop_after_compaction(self) -> None:
        """Drop the investigations during which this leader has compacted its log.

        Safety: The leader now lacks checksums that it has asked about, so equal records would seem to differ. If the
        mismatch is still in the log, it is reported again. Otherwise the member is behind, and fetches a checkpoint.
        """
        for difference in list(self._differences.values()):
            if difference.base_seq != self.raft.index.base_seq:
                del self._differences[difference.member]

    def _on_answer(self, peer: str, answer: CompareAnswer) -> None:
        self._drop_after_compaction()
        difference = next((each for each in self._differences.values() if each.nonce == answer.nonce), None)
        if difference is None or len(answer.checksums) != len(difference.seqs) + 1:
            return  # stale answer
        difference.answers[peer] = answer
        if peer == difference.member and not self._locate_divergence(difference, answer):
            del self._differences[peer]  # The member's log has been repaired or replaced.
        else:
            self._conclude(difference)

    def _locate_divergence(self, difference: Difference, answer: CompareAnswer) -> bool:
        """Set `equal_seq` and `diverged_seq` from the member's answer. Return False if its log has not diverged."""
        leader = self.raft.leading
        if leader is None or leader.progress[difference.member].streaming:
            return False  # Normal replication to the member has resumed.
        if answer.checksums[0] in (None, self._checksum_at(difference.seq)):
            return False
        difference.equal_seq = difference.diverged_seq = 0
        for seq, checksum in zip(difference.seqs[1:], answer.checksums[1:-1], strict=True):  # newest first
            if checksum == self._checksum_at(seq):
                difference.equal_seq = seq
                break
            difference.diverged_seq = seq
        return difference.diverged_seq > 0

    # Leader side: deciding which log is correct

    def _conclude(self, difference: Difference, *, is_late: bool = False) -> None:
        """Reach a verdict if the answers so far allow one. `is_late` means that the wait for answers has timed out."""
        raft, leader, member = self.raft, self.raft.leading, difference.member
        if leader is None or difference.is_ordered or member not in difference.answers:
            return
        holders = self._majority(difference)
        names = ", ".join(holders)
        reason = f"the log has diverged from the quorum ({names}) at seq {difference.equal_seq + 1}"[:REASON_CHARS_MAX]
        if not holders:
            if is_late or len(difference.answers) == len(raft.peers):
                told = [peer for peer, answer in difference.answers.items() if raft.counts(peer, answer.voting)]
                silent = ", ".join(peer for peer in raft.peers if peer not in told) or "none"
                self._note(
                    difference,
                    f"no quorum agrees on one log, so nothing is truncated; unreachable or non-voting members: {silent}"
                    " (see docs/guide/TROUBLESHOOTING.md)",
                )
        elif raft.id in holders:
            if leader.has_committed and difference.diverged_seq <= raft.commit_seq:
                self._note(difference, f"{member} has diverged from the quorum ({names}) and will resync automatically")
                difference.is_ordered = True
                self._order(difference, reason)
            elif is_late:
                self._note(difference, f"{member} has diverged from the quorum ({names}); waiting for a commit")
        elif member in holders:
            self._note(
                difference, f"leader {raft.id} has diverged from the quorum ({names}) and will resync automatically"
            )
            self._resync(difference.equal_seq, reason)
        else:
            self._note(difference, f"{member} and leader {raft.id} have both diverged from the quorum ({names})")

    def _majority(self, difference: Difference) -> list[str]:
        """Return the ids of a quorum of voters that agree on one log, or an empty list.

        A quorum that has the member's record at the mismatch comes first. The member may have compacted its earlier
        records, and the logs then seem to diverge at a seq where they are still equal."""
        at_mismatch = self._majority_at(difference, difference.seq)
        if difference.member in at_mismatch:
            return at_mismatch
        return self._majority_at(difference, difference.diverged_seq) or at_mismatch

    def _majority_at(self, difference: Difference, seq: int) -> list[str]:
        holders: dict[int, list[str]] = {}
        mine = self._checksum_at(seq)
        if mine is not None and self.raft.counts(self.raft.id, self.raft.may_vote):
            holders[mine] = [self.raft.id]
        for peer, answer in difference.answers.items():
            checksum = difference.answer_at(peer, seq)
            if checksum is None and difference.matches_at_later_seq(peer, seq, self._checksum_at(difference.end_seq)):
                checksum = mine
            if checksum is not None and self.raft.counts(peer, answer.voting):
                holders.setdefault(checksum, []).append(peer)
        return next((sorted(members) for members in holders.values() if len(members) >= self.raft.quorum), [])

    def _order(self, difference: Difference, reason: str) -> None:
        index, after_seq, seq = self.raft.index, difference.equal_seq, difference.seq
        if not index.ends_at(seq):
            seq = difference.diverged_seq
        places = (after_seq, self._checksum_at(after_seq) or 0, seq, index.checksum_at(seq))
        self._peers.send(difference.member, Resync(self.raft.term, *places, reason))

    def _note(self, difference: Difference, verdict: str) -> None:
        """Write the verdict to the server log. An unchanged line is repeated at most every `REPEAT_MS`."""
        known = {self.raft.id: self._checksum_at(difference.diverged_seq)}
        known |= {peer: difference.answer_at(peer, difference.diverged_seq) for peer in difference.answers}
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
            "record_ends_at": difference.diverged_seq,
            "checksums": checksums,
            "verdict": verdict,
        }
        self._turn.log_event("error", log_events.LOGS_DIVERGE, **fields)

    # Timers and leader changes

    def sweep(self) -> None:
        heartbeat_ms, now_ms = self.raft.options.heartbeat_ms, self._turn.now_ms
        self._drop_after_compaction()
        if self.raft.leading is not None:
            for progress in self.raft.leading.progress.values():
                if progress.diverged_seq:
                    self.on_difference(progress.peer, progress.diverged_seq)
        for difference in list(self._differences.values()):
            if now_ms - difference.seen_ms >= FORGET_HEARTBEATS * heartbeat_ms:
                del self._differences[difference.member]
                continue
            is_late = now_ms - difference.asked_ms >= ASK_AGAIN_HEARTBEATS * heartbeat_ms
            self._conclude(difference, is_late=is_late)
            if is_late and difference.is_ordered:
                del self._differences[difference.member]  # The order was lost or the log changed. Start over.
            elif is_late:
                self._ask(difference)

    def cancel(self) -> None:
        """Drop all investigations after a change of term, leader or members. A mismatch is reported again."""
        self._differences.clear()
