"""The leader role: replicate records, advance the commit index and transfer leadership. Reads are in read_index.py.

A `Leader` holds all leader-only state and is discarded when the node steps down. For each follower it tracks
`match_seq`, the highest seq acknowledged in this term, and `sent_seq`, the highest seq sent. The records in (match_seq,
sent_seq] exceed `window_bytes` by at most one chunk.

The leader probes a follower that is not `streaming`. The follower answers a probe, or rejects an Append, with a
LogPosition, which determines where replication resumes.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode import log_events
from kvnode.invariant import invariant
from kvnode.membership import Membership
from kvnode.raft import messages as m
from kvnode.raft.lease import Lease
from kvnode.raft.progress import Progress
from kvnode.raft.read_index import ReadIndex
from kvnode.raft.state import Follow, State

ROUND_CARRIER_BYTES_MAX: Final = 64 * 1024
"""The largest Append that can replace a heartbeat for a read round. A larger one would delay the confirmation."""
URGENT_NOTICE_ENTRIES_MAX: Final = 16
"""A larger commit comes from busy writers, whose next record soon carries the commit index without another message."""
PROBE_BACKOFF_MAX_MS: Final = 8000.0
CONFLICT_HINTS_MAX: Final = 10
"""A follower that still conflicts after this many consecutive hints must have committed the conflicting entries."""
NON_VOTER: Final = "is a non-voter"


class Leader:
    def __init__(self, raft: State) -> None:
        self.raft = raft
        self.leader: str | None = raft.id
        self.acknowledged_seq = 0
        self.noop_seq = raft.index.last_seq + 1
        """The seq of this term's first entry, a no-op. Safety: No read is confirmed until it is committed."""
        self.progress = {peer: Progress(peer, raft) for peer in raft.peers}
        self._elected_ms = self._heartbeat_due_ms = raft.now_ms
        self._quorum_due_ms = raft.now_ms + raft.options.election_timeout_max_ms
        self._commit_notice_due_ms = inf
        self.lease = Lease(raft)
        self.read_index = ReadIndex(raft, self.progress, self.noop_seq, self.lease)
        self._rounds = self.read_index.rounds
        self._transfer_to: str | None = None
        self._transfer_sent = self._transfer_needs_disk_space = self._transfer_is_requested = False
        self._transfer_deadline_ms = 0.0

    @property
    def has_committed(self) -> bool:
        """Whether an entry of this leader's own term is committed."""
        return self.raft.commit_seq >= self.noop_seq

    @property
    def is_transferring(self) -> bool:
        """Whether a leadership transfer is in progress. New commands must wait."""
        return self._transfer_to is not None

    @property
    def successor(self) -> str | None:
        """The target of the leadership transfer in progress, if any."""
        return self._transfer_to

    @property
    def has_named_successor(self) -> bool:
        """Whether TimeoutNow has been sent. Another record now could make the successor lose the election."""
        return self._transfer_to is not None and self._transfer_sent

    # Messages

    def on_message(self, sender: str, message: m.Message) -> Follow | None:
        if sender not in self.progress:
            # Safety: If a stranger leads this term, this node runs on a copy of its directory from before the cluster
            # grew. As the only voter that it knows of, it would otherwise remain a second leader forever.
            is_rival = isinstance(message, m.Heartbeat) and sender not in self.raft.membership.removed
            return Follow(sender) if is_rival else None
        progress = self.progress[sender]
        progress.heard_ms = self.raft.now_ms
        if isinstance(message, m.AppendReply):
            self._on_append_reply(progress, message)
        elif isinstance(message, m.HeartbeatReply):
            self._on_heartbeat_reply(progress, message)
        elif isinstance(message, m.LogPosition):
            self._on_position(progress, message)
        elif isinstance(message, m.ReadIndexRequest):
            self.read_index.on_request(sender, message.read_id)
        elif isinstance(message, m.PromiseReply):
            if progress.voting:
                self.lease.on_promise(sender, message)
        elif isinstance(message, m.Damaged):
            progress.streaming = False
            self.raft.output.suspect_after.append(message.after_seq)
        elif isinstance(message, (m.Append, m.Heartbeat)):
            reason = f"claims to be the leader of term {self.raft.term}, but this node is"
            self.raft.output.drop_links.append((sender, reason))
        return None

    def note_non_voter(self, peer: str) -> None:
        """Mark `peer` as a non-voter. It may have lost the records that it acknowledged."""
        self._note_voting(self.progress[peer], may_vote=False)

    def _note_voting(self, progress: Progress, may_vote: bool) -> None:
        if progress.may_vote == may_vote:
            return
        if not may_vote:
            # The follower may have lost its disk, so its earlier acknowledgments and promises no longer count.
            progress.match_seq = 0
            progress.streaming = False
            self.lease.end()
        progress.may_vote, progress.voting = may_vote, self.raft.counts(progress.peer, may_vote)
        if progress.voting:
            self._maybe_commit()

    def _on_append_reply(self, progress: Progress, appended: m.AppendReply) -> None:
        raft = self.raft
        self._note_voting(progress, appended.voting)
        if appended.match_seq < raft.index.base_seq:
            return  # the acknowledged position has been compacted
        if not raft.index.ends_at(appended.match_seq):
            reason = f"acknowledged seq {appended.match_seq}, which is not the end of a record in this log"
            raft.output.drop_links.append((progress.peer, reason))
            return
        if appended.match_seq > progress.match_seq:
            progress.match_seq = appended.match_seq
            progress.sent_seq = max(progress.sent_seq, appended.match_seq)
            progress.progress_ms = raft.now_ms
            progress.probe_after_ms = raft.options.election_timeout_max_ms
        self._maybe_end_catch_up(progress)
        if appended.match_seq > raft.commit_seq:
            self._maybe_commit()

    def on_durable(self) -> None:
        if self.raft.durable_seq > self.raft.commit_seq:
            self._maybe_commit()

    def _maybe_commit(self) -> None:
        """Advance the commit index to the highest seq that is durable on a quorum.

        Safety: The quorum is a majority of all voters, and those that do not count have nothing. Only an entry of the
        current term is committed by counting replicas, because a later leader could still overwrite an older entry that
        is on a quorum. Older entries are committed along with it."""
        raft = self.raft
        matches = [progress.match_seq if progress.voting else 0 for progress in self.progress.values()]
        matches.append(raft.durable_seq if raft.may_vote else 0)
        matches.sort()
        seq = matches[-raft.quorum]
        if seq > raft.commit_seq and raft.index.term_at(seq) == raft.term:
            raft.advance_commit(seq)
            if self.has_committed:
                self.read_index.handle_early_requests()

    # Finding a follower's position

    def _on_position(self, progress: Progress, position: m.LogPosition) -> None:
        raft, index = self.raft, self.raft.index
        self._note_voting(progress, position.voting)
        seq = position.last_seq
        if not position.voting and seq < progress.match_seq:
            progress.match_seq = 0  # Safety: It has lost its disk again while it was catching up.
        is_here = seq <= index.last_seq and index.has(seq, position.last_term)
        if is_here and index.checksum_at(seq) != position.last_checksum:
            # Safety: Checksums only detect corruption; (seq, term) decides whether logs match. A mismatch does not show
            # which log is wrong, so it is reported and nothing is truncated here.
            progress.streaming = False
            raft.output.differences.append((progress.peer, seq))
            return
        waited_ms = raft.now_ms - progress.progress_ms
        if progress.streaming and progress.is_positioned and waited_ms < raft.options.election_timeout_ms:
            return  # a stale reply: the missing records are already in flight
        if seq < index.base_seq:
            progress.streaming = False
            progress.conflict_hints = progress.diverged_seq = 0
            raft.output.behind.append(progress.peer)
            return
        if not is_here:
            progress.conflict_hints += 1
            if progress.conflict_hints > CONFLICT_HINTS_MAX:
                progress.diverged_seq = seq
                progress.streaming = False  # the follower would reject any records
                if waited_ms < raft.options.heartbeat_ms / 2:
                    return  # rate-limit the hints, because older releases retry without a delay
                progress.progress_ms = raft.now_ms
            raft.emit(progress.peer, self._conflict_hint(position))
            return
        progress.conflict_hints = progress.diverged_seq = 0
        if (not progress.streaming or progress.match_seq == 0) and seq < index.last_seq > progress.catch_up_to:
            progress.catch_up_from, progress.catch_up_to = seq, index.last_seq
            progress.catch_up_started_ms = raft.now_ms
        progress.sent_seq = seq
        progress.streaming = progress.must_append = progress.is_positioned = True
        progress.progress_ms = raft.now_ms

    def _conflict_hint(self, position: m.LogPosition) -> m.ConflictHint:
        """A follower with another record at the base backs up past it, and then fetches a checkpoint.

        If it has committed that record, it cannot back up, and the repeated hints reveal the divergence."""
        index = self.raft.index
        if position.last_seq == index.base_seq != 0:
            return m.ConflictHint(self.raft.term, index.base_seq - 1, position.last_term)
        end = index.end_at_or_before(position.last_seq, position.last_term)
        return m.ConflictHint(self.raft.term, end, index.term_at(end))

    def _maybe_end_catch_up(self, progress: Progress) -> None:
        raft = self.raft
        if not progress.catch_up_to or progress.match_seq < progress.catch_up_to:
            return
        index = raft.index
        raft.log_event(
            "info",
            log_events.CATCH_UP_SENT,
            member=progress.peer,
            entries=progress.catch_up_to - progress.catch_up_from,
            bytes=index.bytes_until(progress.catch_up_to) - index.bytes_until(progress.catch_up_from),
            ms=round(raft.now_ms - progress.catch_up_started_ms, 1),
        )
        progress.catch_up_from = progress.catch_up_to = 0

    def read(self) -> int | None:
        return self.read_index.read()

    def _on_heartbeat_reply(self, progress: Progress, reply: m.HeartbeatReply) -> None:
        self._note_voting(progress, reply.voting)
        if progress.has_disk_space != reply.has_disk_space:
            progress.has_disk_space = reply.has_disk_space
            self.raft.output.disk_space_changed = True
        # Ignore a non-voter's reply. If it were recorded, it would count once the node became a voter.
        if progress.voting and reply.round > progress.round:
            progress.round = reply.round
            self.read_index.maybe_confirm()

    # Membership changes (dissertation 4.1)

    @property
    def may_change_members(self) -> bool:
        """Safety: The previous change must be committed, so that at most two memberships are in use. So must an entry
        of this term, or an earlier leader's change that is not in this log could still win (Ongaro, raft-dev, 2015)."""
        return self.has_committed and not self.raft.is_changing_members

    @property
    def is_new(self) -> bool:
        """Whether a healthy follower may not have replied to this leader yet."""
        return self.raft.now_ms - self._elected_ms < self.raft.options.election_timeout_max_ms

    def unavailable(self, members: tuple[str, ...]) -> dict[str, str]:
        """Return those of the members that could not help to commit a record now, each with the reason."""
        reasons = {}
        for progress in [self.progress[member] for member in members if member != self.raft.id]:
            if reason := self.why_unavailable(progress):
                reasons[progress.peer] = reason
            elif progress.match_seq < self.noop_seq:
                reasons[progress.peer] = f"{progress.peer} has not caught up with the leader"
        return reasons

    def on_members_changed(self, before: Membership) -> None:
        """Put the membership that was just proposed into effect.

        Safety: A removed member gets nothing from the removing entry on. With that entry it could not campaign, but
        would refuse its vote to the members that lack it."""
        raft, voters = self.raft, self.raft.membership.voters
        invariant(self.has_committed and before.seq <= raft.commit_seq, "a change of members was proposed too early")
        invariant(len(set(voters) ^ set(before.voters)) <= 1, "a change of members affects more than one voter")
        invariant(raft.id in voters and not self.is_transferring, "a leader that is leaving has changed the members")
        for peer in [peer for peer in self.progress if peer not in raft.peers]:
            del self.progress[peer]
        for peer in raft.peers:
            progress = self.progress.setdefault(peer, Progress(peer, raft))
            progress.voting = raft.counts(peer, progress.may_vote)
        self.lease.end()
        self._maybe_commit()
        self.read_index.maybe_confirm()

    # Leadership transfer (dissertation 3.10)

    def transfer(self, *, for_room: bool, for_speed: bool) -> str | None:
        raft = self.raft
        if for_speed and raft.commit_seq <= raft.durable_seq:
            return self._transfer_to
        able = [
            p
            for p in self.progress.values()
            if p.voting and p.streaming and p.peer in raft.links and (p.has_disk_space or not for_room)
        ]
        if not able or self._transfer_to:
            return self._transfer_to
        self._start_transfer(able, for_room=for_room, is_requested=False)
        return self._transfer_to

    def request_transfer(self, member: str | None) -> str:
        """Start an operator's transfer to the follower `member`, or to the best one. Return why not, or "".

        Unlike `transfer`, this has no urgency. It starts only if it is likely to succeed, because commands wait
        meanwhile and a failed election would leave the cluster without a leader."""
        raft = self.raft
        invariant(not self.is_transferring, "a leadership transfer is already in progress")
        if not raft.peers:
            return f"{raft.id} is the only member of the cluster"
        absent = [p.peer for p in self.progress.values() if not (p.voting and self.is_responsive(p))]
        if len(raft.members) - len(absent) < raft.quorum:
            return f"there is no quorum: {'; '.join(self._why_cannot_lead(self.progress[peer]) for peer in absent)}"
        candidates = [self.progress[peer] for peer in raft.peers if member in (None, peer)]
        able = [p for p in candidates if not self._why_cannot_lead(p)]
        if not able:
            return "; ".join(self._why_cannot_lead(p) for p in candidates)
        self._start_transfer(able, for_room=False, is_requested=True)
        return ""

    def is_responsive(self, progress: Progress) -> bool:
        raft = self.raft
        return progress.peer in raft.links and raft.now_ms - progress.heard_ms < raft.options.election_timeout_ms

    def _why_cannot_lead(self, progress: Progress) -> str:
        return self.why_unavailable(progress) if self.raft.counts(progress.peer) else f"{progress.peer} is a learner"

    def why_unavailable(self, progress: Progress) -> str:
        if not self.is_responsive(progress):
            return f"{progress.peer} is down or unreachable"
        if progress.peer in self.raft.peers_shutting_down:
            return f"{progress.peer} is shutting down"
        if not progress.may_vote:
            return f"{progress.peer} {NON_VOTER}"
        if progress.has_disk_space is False:
            return f"{progress.peer} has a full disk"
        return f"{progress.peer} is lagging behind the leader" if self._is_lagging(progress) else ""

    def _is_lagging(self, progress: Progress) -> bool:
        """Whether the follower lacks more than a window of committed records, or has stopped acknowledging them."""
        raft, index, options = self.raft, self.raft.index, self.raft.options
        # Until its first acknowledgment, a follower is assumed to be up to date unless it has reported otherwise.
        seq = progress.match_seq or (progress.catch_up_from if progress.catch_up_to else self.noop_seq - 1)
        if not progress.streaming or seq < index.base_seq:
            return True
        if seq >= raft.commit_seq:
            return False
        was_probed = progress.probe_after_ms > options.election_timeout_max_ms
        is_stalled = was_probed or raft.now_ms - progress.progress_ms >= options.election_timeout_ms
        return is_stalled or index.bytes_until(raft.commit_seq) - index.bytes_until(seq) > options.window_bytes

    def _start_transfer(self, able: list[Progress], *, for_room: bool, is_requested: bool) -> None:
        raft, leaving = self.raft, self.raft.peers_shutting_down
        best = max(able, key=lambda p: (p.peer not in leaving, p.has_disk_space is not False, p.match_seq))
        self._transfer_to = best.peer
        self._transfer_sent = False
        self._transfer_needs_disk_space, self._transfer_is_requested = for_room, is_requested
        self._transfer_deadline_ms = raft.now_ms + raft.options.election_timeout_max_ms

    def _advance_transfer(self) -> None:
        raft = self.raft
        if self._transfer_to is None:
            return
        successor = self.progress[self._transfer_to]
        has_no_room = self._transfer_needs_disk_space and not successor.has_disk_space
        is_unfit = self._transfer_is_requested and not self._transfer_sent and self._why_cannot_lead(successor) != ""
        if raft.now_ms >= self._transfer_deadline_ms or has_no_room or is_unfit:
            raft.log_event("warning", log_events.TRANSFER_FAILED, member=self._transfer_to)
            self._transfer_to = None
        elif not self._transfer_sent and successor.match_seq == raft.index.last_seq:
            self._transfer_sent = True
            self.lease.give_up()
            raft.let_campaign(successor.peer, raft.term + 1)
            raft.emit(self._transfer_to, m.TimeoutNow(raft.term))

    def full_members_blocking_quorum(self) -> list[str]:
        """Return the members with full disks, possibly including this one, but only if the rest cannot form a quorum.

        A follower that has not reported its disk space is assumed to have some. Unresponsive followers do not count."""
        raft = self.raft
        oldest_ms = raft.now_ms - raft.options.election_timeout_max_ms
        counting = [p for p in self.progress.values() if p.voting and p.heard_ms >= oldest_ms]
        full = [] if raft.has_disk_space else [raft.id]
        full += [p.peer for p in counting if p.has_disk_space is False]
        return full if 1 + len(counting) - len(full) < raft.quorum else []

    # Sending

    def flush(self) -> None:
        raft = self.raft
        beat = raft.now_ms >= self._heartbeat_due_ms
        if beat:
            self._heartbeat_due_ms = raft.now_ms + raft.options.heartbeat_ms
            self.read_index.ask_all_next()
        self._advance_transfer()
        notice_due = raft.now_ms >= self._commit_notice_due_ms
        untold = False
        is_new, is_late = raft.now_ms >= self._rounds.due_ms, raft.now_ms >= self.read_index.late_ms
        if is_new:
            self._rounds.start()
        for progress in self.progress.values():
            if progress.peer not in raft.links:
                continue
            carried = self._replicate(progress)
            behind = progress.commit_sent < min(raft.commit_seq, progress.match_seq)
            is_small = raft.commit_seq - progress.commit_sent <= URGENT_NOTICE_ENTRIES_MAX
            tells = behind and (notice_due or (is_small and raft.now_ms < progress.wants_commits_until_ms))
            asks = progress.round_asked < self._rounds.sent if is_late else is_new and not progress.is_spare
            if asks:
                progress.round_asked = self._rounds.sent
            if beat or (asks and not carried) or tells:
                self._heartbeat(progress)
            elif behind:
                untold = True
            if beat and progress.voting:
                self.lease.ask(progress.peer)
        if not untold:
            self._commit_notice_due_ms = inf
        elif self._commit_notice_due_ms == inf:
            self._commit_notice_due_ms = raft.now_ms + raft.options.commit_notice_ms
        if is_new or is_late:
            self.read_index.sent()

    def _replicate(self, progress: Progress) -> bool:
        """Send as many records as the window allows. Return whether a small enough Append carried the read round."""
        raft, index = self.raft, self.raft.index
        if not progress.streaming:
            return False
        if not progress.voting and progress.peer == raft.membership.learner and not self.has_committed:
            # Safety: A voter may still have an earlier leader's promotion, and need the learner's vote. With a newer
            # term in its log than any surviving voter, the learner would refuse that vote and be unable to campaign.
            return False
        carried = False
        while progress.must_append or progress.sent_seq < index.last_seq:
            prev_seq = progress.sent_seq
            sent_bytes = index.bytes_until(prev_seq)
            if not progress.must_append and progress.match_seq != prev_seq:
                unacknowledged_bytes = sent_bytes - index.bytes_until(progress.match_seq)
                if unacknowledged_bytes >= raft.options.window_bytes:
                    break
            last_seq = prev_seq
            if prev_seq < index.last_seq:
                if progress.match_seq == prev_seq:
                    progress.progress_ms = raft.now_ms  # the wait for a reply starts now
                last_seq = index.end_of_chunk(prev_seq, raft.options.chunk_bytes)
            catch_up_to = progress.catch_up_to if prev_seq < progress.catch_up_to else 0
            raft.emit(progress.peer, self._make_append(prev_seq, last_seq, catch_up_to))
            progress.must_append = False
            progress.sent_seq = last_seq
            progress.commit_sent = max(progress.commit_sent, min(raft.commit_seq, last_seq))
            carried = index.bytes_until(last_seq) - sent_bytes <= ROUND_CARRIER_BYTES_MAX
        return carried

    def _make_append(self, prev_seq: int, last_seq: int, catch_up_to: int) -> m.Append:
        raft, prev_term = self.raft, self.raft.index.term_at(prev_seq)
        return m.Append(raft.term, prev_seq, prev_term, raft.commit_seq, self._rounds.sent, catch_up_to, last_seq)

    def _heartbeat(self, progress: Progress) -> None:
        raft = self.raft
        probe = not progress.streaming
        is_late = raft.now_ms - progress.progress_ms >= progress.probe_after_ms
        if is_late and not probe and progress.sent_seq > progress.match_seq:
            # Records were lost or the follower is slow, so probe with exponential backoff. The probe is an empty Append
            # that queues behind the records already sent. Records that are merely delayed are therefore not resent,
            # which would delay them further.
            raft.emit(progress.peer, self._make_append(progress.sent_seq, progress.sent_seq, progress.catch_up_to))
            progress.is_positioned = False  # do not discard the reply as stale
            progress.progress_ms = raft.now_ms
            progress.probe_after_ms = min(2 * progress.probe_after_ms, PROBE_BACKOFF_MAX_MS)
        commit_seq = min(raft.commit_seq, progress.match_seq)
        progress.commit_sent = max(progress.commit_sent, commit_seq)
        checksum = 0
        if commit_seq >= raft.index.base_seq:
            checksum = raft.index.checksum_at(commit_seq)
        else:
            commit_seq = 0
        raft.emit(progress.peer, m.Heartbeat(raft.term, commit_seq, self._rounds.sent, probe, checksum))

    def compact(self, to_seq: int) -> None:
        """Stop streaming to followers whose next records have been compacted, so that they are probed instead."""
        for progress in self.progress.values():
            if progress.sent_seq < to_seq:
                progress.streaming = False

    # Time and links

    def deadline_ms(self) -> float:
        # mypyc inlines a two-argument `min`. With three arguments it makes a call, which is slow on this hot path.
        soon_ms = min(self._commit_notice_due_ms, min(self.read_index.late_ms, self._rounds.due_ms))
        return min(min(self._heartbeat_due_ms, self._quorum_due_ms), soon_ms)

    def tick(self) -> Follow | None:
        """Run the check-quorum test (dissertation 6.2).

        Safety: The leader steps down if it has not heard from a quorum within an election timeout. Otherwise a
        partitioned leader would keep accepting writes that it cannot commit."""
        raft = self.raft
        if raft.now_ms < self._quorum_due_ms:
            return None
        self._quorum_due_ms = raft.now_ms + raft.options.heartbeat_ms
        oldest_ms = raft.now_ms - raft.options.election_timeout_max_ms
        heard = 1 + sum(p.voting and p.heard_ms >= oldest_ms for p in self.progress.values())
        if heard < raft.quorum:
            raft.log_event("warning", log_events.QUORUM_LOST, term=raft.term)
            return Follow()
        return None

    def on_link(self, peer: str, *, up: bool) -> None:
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.streaming = progress.is_positioned = False
        progress.conflict_hints = progress.diverged_seq = 0
        if up:
            self._heartbeat(progress)

    def has_live_leader(self) -> bool:
        return True

    def on_vote_granted(self) -> None:
        """Do nothing. A leader has already voted for itself in this term."""

    def on_hard_state_saved(self) -> None:
        """Do nothing. The hard state was durable before this node won the election."""
