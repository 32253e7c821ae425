"""Tracks a follower's progress in catching up with the leader, and logs when it has caught up."""

from __future__ import annotations

from kvnode import log_events
from kvnode.log.record import Record
from kvnode.node.turn import Turn


class CatchUp:
    """Counts missed entries as they arrive. `entries_received` and `bytes_received` are totals since startup."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self.entries_received = 0
        self.bytes_received = 0
        self._to = 0  # the seq at which the current catch-up ends, or 0 if there is none
        self._first_seq = self._last_seq = 0  # the range that has arrived in this catch-up
        self._leader = ""
        self._senders: set[str] = set()
        self._entries_before = self._bytes_before = 0
        self._started_ms = 0.0
        self._lag_term = self._lag_seq = 0

    def note_lag(self, term: int, commit_seq: int) -> None:
        """Record that the leader of `term` has committed entries up to `commit_seq` that this node lacked."""
        self._lag_term, self._lag_seq = term, commit_seq

    def is_lagging(self, term: int, applied_seq: int) -> bool:
        return term == self._lag_term and applied_seq < self._lag_seq

    def known_commit_seq(self, term: int) -> int:
        """Return the leader's commit seq as of the last time that this node lacked entries in `term`, or 0."""
        return self._lag_seq if term == self._lag_term else 0

    def expect(self, leader: str, to_seq: int) -> None:
        """Record that, according to `leader`, this node missed the entries up to `to_seq`."""
        if to_seq:
            self._leader = leader
        if to_seq > self._to:
            if not self._to:
                self._started_ms = self._turn.now_ms
                self._first_seq = self._last_seq = 0
                self._senders.clear()
                self._entries_before, self._bytes_before = self.entries_received, self.bytes_received
            self._to = to_seq

    def received(self, record: Record) -> bool:
        """Count a record appended from the leader. Return whether it contains missed entries."""
        if record.first_seq > self._to:
            return False
        if not self._first_seq or record.first_seq < self._first_seq:
            self._first_seq = record.first_seq
        self._last_seq = min(record.last_seq, self._to)
        self._senders.add(self._leader)
        self.entries_received += self._last_seq - record.first_seq + 1
        self.bytes_received += record.size
        return True

    def on_durable(self, seq: int) -> None:
        if not self._to or seq < self._to:
            return
        fields: dict[str, object] = {
            "entries": self.entries_received - self._entries_before,
            "bytes": self.bytes_received - self._bytes_before,
            "to_seq": self._last_seq or self._to,
            "ms": round(self._turn.now_ms - self._started_ms, 1),
            "from_seq": self._first_seq,
            "from_members": ",".join(sorted(self._senders)),
        }
        self._to = 0
        self._turn.log_event("info", log_events.CAUGHT_UP, **fields)
