"""The follower role: append the leader's records, truncate conflicts, acknowledge writes and send ReadIndex requests.

`matched_seq` is the seq through which this log is known to match the leader's in this term. Only an Append whose
previous (seq, term) matches advances it. The follower acknowledges min(matched_seq, durable_seq). It never advances its
commit index beyond `matched_seq`, because later entries may be left over from a deposed leader.

A leader has every committed entry unless a quorum has lost some, because disks were lost or restored from older copies.
In that case the logs have diverged (`Raft.divergence`).

Safety: A follower neither serves nor truncates committed entries that the leader lacks, because either log may be the
wrong one. Reads wait until `matched_seq` reaches the commit index, and a quorum decides which log is correct
(node/repair/divergence.py).
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import log_events
from kvnode.raft import messages as m
from kvnode.raft.rounds import Rounds
from kvnode.raft.state import Campaign, Divergence, Follow, State

HINTS_BELOW_COMMIT_MAX: Final = 10
"""This many consecutive conflict hints below the commit index indicate divergence rather than delayed messages."""
HOLD_BACKS_MAX: Final = 3
"""Election timeouts that a node with a stalled disk skips. The number is limited because every disk may be stalled."""


class Follower:
    def __init__(self, raft: State, role: Follow) -> None:
        self.raft = raft
        self.leader = role.leader
        self.matched_seq = 0
        self._answered_seq = 0  # the seq in the last ReadIndexReply, which is known to be committed
        self._acknowledged_seq = -1
        self._round_seen = -1
        self._hints_below_commit = 0
        self._has_rejected = False
        self._held_back = role.held_back
        self._position_sent_ms = -inf
        self._heard_ms = raft.now_ms
        self._deadline_ms = raft.election_deadline_ms()
        if raft.quorum == 1 and raft.may_campaign:
            self._deadline_ms = raft.now_ms  # the only voter can campaign immediately
        self._rounds = Rounds(raft)
        self._asked_ms = raft.now_ms
        # A reply that arrived before this log was known to match the leader's.
        self._early_answer: m.ReadIndexReply | None = None

    # Messages

    def on_message(self, sender: str, message: m.Message) -> Campaign | None:
        if isinstance(message, (m.Append, m.Heartbeat, m.ConflictHint)):
            if not self._note_leader_contact(sender):
                return None
            if isinstance(message, m.Append):
                self._on_append(sender, message)
            elif isinstance(message, m.Heartbeat):
                self._on_heartbeat(sender, message)
            else:
                self._on_conflict_hint(sender, message)
        elif isinstance(message, m.ReadIndexReply):
            self._on_read_index_reply(message)
        elif isinstance(message, m.PromiseRequest) and sender == self.leader:
            self._on_promise_request(sender, message)
        elif isinstance(message, m.TimeoutNow) and sender == self.leader:
            return Campaign(transfer=True, real=True) if self.raft.counts(self.raft.id, self.raft.may_vote) else None
        return None

    def _note_leader_contact(self, sender: str) -> bool:
        """Record contact with the leader and reset the election timer. Return False if this term has another leader."""
        raft = self.raft
        if self.leader is None:
            self.leader = sender
            raft.log_event("info", log_events.FOLLOWING, leader=sender, term=raft.term)
        elif self.leader != sender:
            reason = f"claims to be the leader of term {raft.term}, but {self.leader} is"
            raft.output.drop_links.append((sender, reason))
            return False
        self._heard_ms = raft.now_ms
        self._held_back = 0
        self._deadline_ms = raft.election_deadline_ms()
        return True

    def _on_append(self, sender: str, append: m.Append) -> None:
        raft, index = self.raft, self.raft.index
        self._confirm_round(sender, append.round)
        # Safety: Check the previous (seq, term) first. If it does not match, this is an ordinary log conflict, and
        # verifying the checksum chain would misreport it as corruption.
        if append.prev_seq > index.last_seq or not index.has(append.prev_seq, append.prev_term):
            if self._has_rejected:
                return  # one rejection covers all pipelined Appends until the next heartbeat
            self._has_rejected = True
            if append.prev_seq > raft.commit_seq:
                self._send_position(sender, append.prev_seq, append.prev_term)
            else:
                self._send_position(sender, raft.commit_seq, append.term)
            return
        damage = append.damage or self._find_damage(append)
        if damage:
            raft.emit(sender, m.Damaged(raft.term, append.prev_seq))
            raft.output.drop_links.append((sender, f"records after seq {append.prev_seq} are corrupt: {damage}"))
            return
        for record in append.records:
            if record.last_seq <= index.last_seq and index.has(record.last_seq, record.term):
                continue  # a duplicate or delayed Append must not truncate later records
            if record.first_seq <= index.last_seq:
                if record.first_seq <= raft.commit_seq:
                    self._note_divergence(sender, record.first_seq - 1)
                    self._has_rejected = True
                    self._send_position(sender, raft.commit_seq, append.term)
                    return
                raft.log_event(
                    "warning", log_events.CONFLICT_TRUNCATED, from_seq=record.first_seq, to_seq=index.last_seq
                )
                raft.truncate(record.first_seq - 1)
            raft.append(record)
        self.matched_seq = max(self.matched_seq, append.last_seq)
        self._has_rejected = False
        self._hints_below_commit = 0
        commit_seq = max(append.commit_seq, self._answered_seq)
        raft.advance_commit(self._end_within(min(commit_seq, self.matched_seq)))
        self._acknowledge(always=True)
        if self._early_answer is not None:
            self._on_read_index_reply(self._early_answer)

    def _note_divergence(self, leader: str, leader_seq: int) -> None:
        """Record a divergence: the leader lacks or contradicts entries that are committed here."""
        raft = self.raft
        if raft.divergence is None:
            raft.log_event(
                "error",
                log_events.LEADER_LACKS_COMMITTED,
                leader=leader,
                its_seq=leader_seq,
                commit_seq=raft.commit_seq,
            )
            raft.divergence = Divergence(leader, leader_seq, raft.commit_seq)

    def _end_within(self, seq: int) -> int:
        """Round `seq` down to the end of a record. It normally is one already, because the logs match up to it."""
        return seq if self.raft.index.ends_at(seq) else self.raft.index.end_at_or_before(seq, self.raft.term)

    def _find_damage(self, append: m.Append) -> str | None:
        """Return a description of the first corruption in `append`, or None.

        The previous (seq, term) has matched, so a record that does not continue the log is corrupt, not conflicting."""
        index = self.raft.index
        last_seq, last_term, checksum = append.prev_seq, append.prev_term, index.checksum_at(append.prev_seq)
        for record in append.records:
            if record.first_seq != last_seq + 1:
                return f"seq {record.first_seq} follows {last_seq}"
            if not last_term <= record.term <= append.term:
                return f"seq {record.first_seq} has invalid term {record.term} after term {last_term}"
            if record.prev_checksum != checksum:
                return f"seq {record.first_seq} does not continue the chain of checksums"
            last_seq, last_term, checksum = record.last_seq, record.term, record.checksum
            is_here = record.last_seq <= index.last_seq and index.has(record.last_seq, record.term)
            if is_here and index.checksum_at(record.last_seq) != checksum:
                return f"the record ending at seq {record.last_seq} in term {record.term} has a different checksum here"
        if last_seq != append.last_seq:
            return f"the records end at seq {last_seq}, not at {append.last_seq}"
        return None

    def _on_heartbeat(self, sender: str, heartbeat: m.Heartbeat) -> None:
        raft = self.raft
        if self._has_other_checksum(heartbeat):
            seq = heartbeat.commit_seq
            self._send_position(sender, seq, raft.index.term_at(seq))
            if seq <= raft.commit_seq:
                self._note_divergence(sender, seq - 1)
        else:
            raft.advance_commit(self._end_within(min(heartbeat.commit_seq, self.matched_seq)))
            if raft.divergence is not None and self._has_checksum_beyond(raft.divergence.commit_seq, heartbeat):
                raft.divergence = None
        self._round_seen = max(self._round_seen, heartbeat.round)
        raft.emit(sender, m.HeartbeatReply(raft.term, heartbeat.round, raft.may_vote, raft.has_disk_space))
        self._has_rejected = False
        # The heartbeat's commit index never exceeds what this node acknowledged. If `matched_seq` is lower, an election
        # timeout has reset it. Reporting the position makes the leader send an Append, which restores it.
        has_forgotten = self.matched_seq < heartbeat.commit_seq
        is_due = raft.now_ms - self._position_sent_ms >= raft.options.election_timeout_max_ms
        if heartbeat.probe or self._hints_below_commit or (has_forgotten and is_due):
            self._position_sent_ms = raft.now_ms
            self._send_position(sender, raft.index.last_seq, raft.index.last_term)
        if self._rounds.answered < self._rounds.sent and raft.now_ms - self._asked_ms > raft.options.heartbeat_ms:
            self._ask(sender)  # resend, because the ReadIndex request or its reply may have been lost

    def on_room(self) -> None:
        """Notify the leader immediately, so that it stops accepting writes that no quorum has the space to store."""
        raft = self.raft
        if self.leader is not None and self._round_seen >= 0:
            raft.emit(self.leader, m.HeartbeatReply(raft.term, self._round_seen, raft.may_vote, raft.has_disk_space))

    def _has_other_checksum(self, heartbeat: m.Heartbeat) -> bool:
        """Whether the logs match by (seq, term) at the heartbeat's commit index, but differ in their checksums."""
        index, seq = self.raft.index, heartbeat.commit_seq
        return seq <= self.matched_seq and index.ends_at(seq) and index.checksum_at(seq) != heartbeat.checksum

    def _has_checksum_beyond(self, seq: int, heartbeat: m.Heartbeat) -> bool:
        """Whether the heartbeat's checksum, which the caller has compared, proves the logs equal through `seq`."""
        return seq <= heartbeat.commit_seq <= self.matched_seq and self.raft.index.ends_at(heartbeat.commit_seq)

    def _confirm_round(self, sender: str, round_number: int) -> None:
        """Confirm a new read round immediately, without waiting for a log write or fsync."""
        if round_number > self._round_seen:
            self._round_seen = round_number
            raft = self.raft
            raft.emit(sender, m.HeartbeatReply(raft.term, round_number, raft.may_vote, raft.has_disk_space))

    def _on_conflict_hint(self, sender: str, back_up: m.ConflictHint) -> None:
        raft = self.raft
        end = raft.index.end_at_or_before(back_up.at_or_before, back_up.term_there)
        # If no record here fits the hint, `end` is the base. That is the commit index if the log is only a checkpoint.
        is_before_base = end > back_up.at_or_before or raft.index.term_at(end) > back_up.term_there
        if end < raft.commit_seq or is_before_base:
            # The hint is probably stale. If it keeps recurring, the leader has lost entries that are committed here.
            self._hints_below_commit += 1
            if self._hints_below_commit >= HINTS_BELOW_COMMIT_MAX:
                self._note_divergence(sender, end)
            return
        self._send_position(sender, back_up.at_or_before, back_up.term_there)

    def _send_position(self, leader: str, at_or_before: int, term_max: int) -> None:
        raft, index = self.raft, self.raft.index
        # The leader must have every committed entry, so never report a position below the commit index.
        end = max(index.end_at_or_before(at_or_before, term_max), raft.commit_seq)
        raft.emit(leader, m.LogPosition(raft.term, end, index.term_at(end), index.checksum_at(end), raft.may_vote))

    # Acknowledgments

    @property
    def acknowledged_seq(self) -> int:
        return min(self.matched_seq, self.raft.durable_seq)

    def on_durable(self) -> None:
        self._acknowledge(always=False)

    def _acknowledge(self, *, always: bool) -> None:
        """Send an AppendReply if one is due.

        Safety: It covers only records that are durable here and known to match the leader's, because the leader counts
        it toward a commit."""
        raft = self.raft
        match_seq = self.acknowledged_seq
        if self.leader is None or match_seq < self._acknowledged_seq:
            return
        # Repeat an acknowledgment in case the first was lost, unless a pending write is about to trigger a new one.
        if match_seq > self._acknowledged_seq or (always and self.matched_seq <= raft.durable_seq):
            self._acknowledged_seq = match_seq
            raft.emit(self.leader, m.AppendReply(raft.term, match_seq, raft.may_vote))

    # Reads (dissertation 6.4)

    def read(self) -> int | None:
        """Return a read ticket, which is the id of the next ReadIndex request."""
        if self.leader is None or self.leader not in self.raft.links:
            return None
        return self._rounds.join()

    def _on_read_index_reply(self, answer: m.ReadIndexReply) -> None:
        """Handle the leader's reply to a ReadIndex request.

        Safety: The reply says how far to apply the log, but does not prove that the entries already applied here are
        the leader's. It is held until the log has matched through the local commit index, which in a new term takes an
        Append. Otherwise a diverged follower could serve data that the cluster does not have."""
        if self.matched_seq < self.raft.commit_seq or self.raft.divergence is not None:
            self._early_answer = answer
            return
        self._early_answer = None
        raft = self.raft
        if not self._rounds.answered < answer.read_id <= self._rounds.sent:
            return
        self._answered_seq = answer.seq  # the records up to this seq may not have arrived yet
        raft.advance_commit(self._end_within(min(answer.seq, self.matched_seq)))
        raft.output.reads_ready.append((answer.read_id, answer.seq))
        self._rounds.finish(answer.read_id)

    def flush(self) -> None:
        if self.raft.now_ms >= self._rounds.due_ms and self.leader is not None:
            self._rounds.start()
            self._ask(self.leader)

    def _ask(self, leader: str) -> None:
        self._asked_ms = self.raft.now_ms
        self.raft.emit(leader, m.ReadIndexRequest(self.raft.term, self._rounds.sent))

    def _on_promise_request(self, leader: str, request: m.PromiseRequest) -> None:
        """The promise lasts as long as this node would wait for the leader anyway, so a failover takes no longer."""
        raft = self.raft
        length_ms = int(raft.options.election_timeout_ms)
        raft.save_promise_length(length_ms)
        if raft.may_vote and raft.promise.give(length_ms, raft.now_ms):
            raft.emit(leader, m.PromiseReply(raft.term, request.asked_ms, length_ms))

    # Time, links, votes

    def has_live_leader(self) -> bool:
        waited_ms = self.raft.now_ms - self._heard_ms
        return self.leader is not None and waited_ms < self.raft.options.election_timeout_ms

    def deadline_ms(self) -> float:
        return min(self._deadline_ms, self._rounds.due_ms)

    def tick(self) -> Follow | Campaign | None:
        raft = self.raft
        if raft.now_ms < self._deadline_ms:
            return None
        if not raft.may_campaign:
            return Follow()
        if not raft.hard_state_is_durable or raft.has_promised:
            self._deadline_ms = raft.election_deadline_ms()
            return None
        if raft.is_disk_stalled and self._held_back < HOLD_BACKS_MAX:
            return Follow(held_back=self._held_back + 1)
        return Campaign()

    def on_vote_granted(self) -> None:
        self._deadline_ms = self.raft.election_deadline_ms()

    def on_hard_state_saved(self) -> None:
        """Do nothing. `Raft` has already released the held replies."""

    def on_link(self, peer: str, *, up: bool) -> None:
        """Repeat the last acknowledgment after reconnecting to the leader, in case it was lost with the old link."""
        if up and peer == self.leader:
            self._acknowledge(always=True)
