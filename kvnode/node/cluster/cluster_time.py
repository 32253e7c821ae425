"""Cluster time: the clock behind key expiry and record timestamps. docs/reference/CLOCKS.md describes its behavior.

It advances with the monotonic clock. Four times a second, each node starts a round in which it asks its peers for
their wall clocks. The leader corrects its time as far as a quorum of one round agrees, and followers copy the leader's
time from its replies. A node without a leader's time corrects its own in the same way as a leader.

Members that advertise version 1 are not asked. They send one-way readings, which cannot prove that a clock is behind.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import log_events, versions
from kvnode.node.context import NodeContext
from kvnode.node.peers import wire
from kvnode.node.peers.clocks import Reading, quorum_bounds
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.cluster import ClockReading, ClockReply, ClockRequest

ROUND_INTERVAL_MS: Final = 250.0
FRESH_MS: Final = 1000.0
"""How long a reading stays valid. A longer election timeout extends this, so a slow network still yields readings."""
CLOCK_STEP_MS: Final = 50.0
"""A step of the local wall clock by more than this makes the node confirm its time again."""
TOLERANCE_MS: Final = 20.0
"""Time is not moved back by less than this, so timestamps do not decrease while the clocks are healthy."""
LOGGED_CORRECTION_MS: Final = 250.0
JITTER_MS: Final = 250.0
"""How far one-way readings of correct clocks are expected to differ."""
DRIFT_MAX: Final = 0.1
"""The largest rate error of a monotonic clock that is recognized as drift below version 2."""


class Round:
    """One round of clock requests and the readings that it has collected.

    Safety: only replies to one round are combined, so clocks that were wrong at different times cannot form a quorum.
    """

    def __init__(self, number: int, started_ms: float) -> None:
        self.number = number
        self.started_ms = started_ms
        self.readings: dict[str, Reading] = {}


class ClusterTime:
    """This node's estimate of the cluster time, with which it keeps `keyspace.now_ms` current.

    `is_confirmed` means that a quorum or the leader has confirmed the time, in this term and since the last step of the
    local wall clock."""

    def __init__(self, node: NodeContext, peers: Peers, last_record_ms: int, on_confirmed: Callable[[], None]) -> None:
        self.is_confirmed = False
        self._turn = node.turn
        self._peers = peers
        self._raft = node.raft
        self._clocks = peers.clocks
        self._keyspace = node.keyspace
        self._on_confirmed = on_confirmed
        self._fresh_ms = max(FRESH_MS, float(self._raft.options.election_timeout_max_ms))
        self._offset_ms = last_record_ms - node.turn.now_ms  # cluster time minus the monotonic clock
        self._is_set = False  # While false, the offset comes from the log and does not include the downtime.
        self._tracks_leader = False
        self._last_record_ms = last_record_ms
        self._wall_offset_ms = node.turn.wall_ms - node.turn.now_ms
        self._drift_checked_ms = node.turn.now_ms
        self._lead_ms = 0.0
        self._unshared_ms = 0.0  # Below version 2: the drift that this node has gained as leader since its last record.
        self._rounds: list[Round] = []  # oldest first
        self._round_number = node.nonces.request
        self._round_due_ms = node.turn.now_ms

    @property
    def now_ms(self) -> int:
        offset_ms = self._offset_ms
        if not self._is_set:
            offset_ms = max(offset_ms, self._clocks.estimate_ms(self._raft))
        return int(self._turn.now_ms + offset_ms)

    @property
    def may_decrease(self) -> bool:
        """Whether the cluster version allows the time to move backward.

        Safety: an older member keeps the highest time that it has seen, and would expire keys early if elected."""
        return self._keyspace.version >= versions.TIME_CORRECTIONS

    def begin_turn(self) -> None:
        turn = self._turn
        if not -CLOCK_STEP_MS <= turn.wall_ms - turn.now_ms - self._wall_offset_ms <= CLOCK_STEP_MS:
            # Safety: the machine may have been suspended, and its monotonic clock with it. A TTL that is set from
            # that time would be too short.
            self.confirm_again()
        self._keyspace.now_ms = int(turn.now_ms + self._offset_ms) if self._is_set else self.now_ms

    def confirm_again(self) -> None:
        """Discard all rounds, because the time may have jumped since they started. A change of leader needs this."""
        self.is_confirmed = self._tracks_leader = False
        self._rounds.clear()
        self._start_round()

    # Records

    def timestamp(self) -> int:
        """Return the timestamp for a new record."""
        return self.now_ms if self.may_decrease else max(self.now_ms, self._last_record_ms)

    def on_record(self, time_ms: int) -> None:
        """Account for an appended record. Its age is unknown, so it can only move the time forward."""
        self._last_record_ms = time_ms
        if self._unshared_ms and self._raft.leading is not None:
            self._unshared_ms = 0.0
        if time_ms - self._turn.now_ms > self._offset_ms:
            self._set(time_ms - self._turn.now_ms)

    # Readings

    def sweep(self) -> None:
        if self._turn.now_ms >= self._round_due_ms or (self._raft.leading is not None and not self.is_confirmed):
            self._start_round()

    def _start_round(self) -> None:
        turn = self._turn
        self._round_due_ms = turn.now_ms + ROUND_INTERVAL_MS
        self._wall_offset_ms = turn.wall_ms - turn.now_ms
        self._round_number += 1
        started = Round(self._round_number, turn.now_ms)
        started.readings[self._raft.id] = Reading(self._wall_offset_ms, self._wall_offset_ms)
        self._rounds = [*self._fresh_rounds(), started]
        for peer in self._peers.contacts.peers:
            version = self._peers.links.version_for(peer)
            if version >= versions.CLOCK_READINGS:
                self._peers.send(peer, ClockReading(int(turn.wall_ms)))
            # Without the peer's own connection, its version may date from before a rollback.
            if self._answers_requests(peer) and (peer, wire.CONTROL) in self._peers.links.accepted:
                self._peers.send(peer, ClockRequest(started.number))
        self._correct(started)

    def _answers_requests(self, peer: str) -> bool:
        return self.may_decrease or self._peers.links.versions.get(peer, 0) >= versions.TIME_CORRECTIONS

    def _is_fresh(self, since_ms: float) -> bool:
        """Safety: an old reading is ignored, because that clock may have been adjusted since."""
        return self._turn.now_ms - since_ms <= self._fresh_ms

    def _fresh_rounds(self) -> list[Round]:
        return [each for each in self._rounds if self._is_fresh(each.started_ms)]

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {ClockReading: self.on_reading, ClockRequest: self.on_request, ClockReply: self.on_reply}

    def on_reading(self, peer: str, reading: ClockReading) -> None:
        self._clocks.on_told(peer, reading.wall_ms)
        if not self._answers_requests(peer):
            self.correct()

    def on_request(self, peer: str, request: ClockRequest) -> None:
        leads = self._raft.leading is not None and self.is_confirmed
        cluster_ms = self.now_ms if self._is_set else 0
        self._peers.send(peer, ClockReply(request.round, int(self._turn.wall_ms), cluster_ms, leads))

    def on_reply(self, peer: str, reply: ClockReply) -> None:
        answered = next((each for each in self._fresh_rounds() if each.number == reply.round), None)
        if answered is None:
            return
        if reply.cluster_ms:
            theirs = self._reading(answered, reply.cluster_ms)
            if not self._is_set:
                self._is_set = True
                self._set(theirs.low_ms)
            if reply.leads and peer == self._raft.leader:
                # Safety: a follower keeps no gain of its own, which would shorten every TTL if it were elected.
                self._set(min(max(self._offset_ms, theirs.low_ms), theirs.high_ms))
                self._tracks_leader = True
                self._drift_checked_ms = self._turn.now_ms
                self._confirm()
        answered.readings[peer] = self._reading(answered, reply.wall_ms)
        self._correct(answered)

    def _reading(self, answered: Round, clock_ms: int) -> Reading:
        """Return the bounds on a peer's clock offset.

        Safety: the peer read its clock between the request and now. A delay must not make the clock look behind."""
        return Reading(clock_ms - self._turn.now_ms, clock_ms - answered.started_ms)

    # Corrections

    def correct(self) -> None:
        """Correct the time by the newest round that has a quorum's readings."""
        for each in reversed(self._fresh_rounds()):
            if self._correct(each):
                return

    def _correct(self, by: Round) -> bool:
        """Correct the time by one round, and return whether that was possible."""
        if self._tracks_leader:
            return False
        readings = dict(by.readings)
        for peer, offset_ms in self._clocks.offsets_ms.items():
            if not self._answers_requests(peer) and self._is_fresh(self._clocks.received_ms[peer]):
                readings[peer] = Reading(offset_ms, offset_ms)
        counted = [reading for member, reading in readings.items() if self._raft.counts(member)]
        if len(counted) < self._raft.quorum:
            if self._is_expiry_disabled():
                self._confirm()
            return False
        bounds = quorum_bounds(counted, self._raft.quorum)
        clocks_agree = bounds.high_ms - bounds.low_ms <= JITTER_MS
        highest_ms = bounds.high_ms + self._allowed_lead_ms(self._offset_ms - bounds.high_ms, clocks_agree)
        if self._offset_ms < bounds.low_ms:
            self._step_to(bounds.low_ms, by)
        elif self._offset_ms > highest_ms + TOLERANCE_MS:
            self._step_to(highest_ms, by)
        if clocks_agree:
            self._drift_checked_ms = self._turn.now_ms
        self._is_set = True
        self._confirm()
        return True

    def _is_expiry_disabled(self) -> bool:
        """Release 0.1.0 sends no readings. While it is a member, no key has a TTL, so nothing has to wait for them."""
        advertised = self._peers.links.versions
        return not self._keyspace.version and any(advertised.get(peer) == 0 for peer in self._raft.peers)

    def _allowed_lead_ms(self, lead_ms: float, clocks_agree: bool) -> float:
        """Return how much of its present lead over the quorum's wall clocks this node keeps.

        Below version 2 the leader keeps all of it, and may not report its time. A follower then discards any gain that
        its own drift explains. It keeps a larger jump, because the leader has that lead too.

        Safety: followers learn the leader's time only from its records, so a former leader also discards the drift
        that it has gained since its last one."""
        if self.may_decrease:
            return 0.0
        drift_ms = JITTER_MS + DRIFT_MAX * (self._turn.now_ms - self._drift_checked_ms)
        leads = self._raft.leading is not None
        if leads and abs(lead_ms - self._lead_ms) <= drift_ms:
            self._unshared_ms += max(0.0, lead_ms) - self._lead_ms
        if leads or not 0 <= lead_ms - self._lead_ms <= drift_ms:
            self._lead_ms = max(0.0, lead_ms)
        if clocks_agree:
            self._unshared_ms = min(self._unshared_ms, self._lead_ms)
            if not leads:
                self._lead_ms, self._unshared_ms = self._lead_ms - max(0.0, self._unshared_ms), 0.0
        return self._lead_ms

    def _step_to(self, offset_ms: float, by: Round) -> None:
        step_ms = offset_ms - self._offset_ms
        self._set(offset_ms)
        if abs(step_ms) > TOLERANCE_MS:
            del self._rounds[: self._rounds.index(by)]  # A late reply to an older round must not undo this.
        if abs(step_ms) >= LOGGED_CORRECTION_MS and (self._is_set or step_ms < 0):
            self._turn.log_event("warning", log_events.TIME_CORRECTED, by_ms=round(step_ms))

    def _set(self, offset_ms: float) -> None:
        self._offset_ms = offset_ms
        self._keyspace.now_ms = self.now_ms

    def _confirm(self) -> None:
        self._keyspace.now_ms = self.now_ms
        if not self.is_confirmed:
            self.is_confirmed = True
            self._on_confirmed()
