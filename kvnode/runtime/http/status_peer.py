"""What this node knows about one peer from its status reports. All times are on this process's monotonic clock."""

from __future__ import annotations

from math import inf
from typing import Final

from kvnode.node.monitoring.reports.timeline import TAGS, RecentEvents, TimelineEvent
from kvnode.node.protocol.reports import EVENT_FIELDS, StatusQuery, StatusReport

RETRY_MS: Final = 1000.0
"""A query without an answer is replaced by a new one after this long."""
QUERIES_PER_ROUND_MAX: Final = 12
"""Limit on the consecutive queries that fetch a long timeline. It is enough for a full one."""


class PeerStatus:
    """What this node knows about one peer from its status reports.

    `report` is the latest report, and `events` includes those of the peer's earlier processes.

    `match_seq` is the seq that a leader has last named for the peer since that report, or 0."""

    def __init__(self) -> None:
        self.report: StatusReport | None = None
        self.reported_ms = -inf
        self.asked_ms = -inf
        self.is_answer_pending = False
        self.match_seq = 0
        self.events = RecentEvents()
        self._token = 0
        self._queries_in_round = 0
        self._run_id = ""
        self._last_event = 0
        self._last_event_ms = -inf

    def begin_round(self, now_ms: float) -> StatusQuery | None:
        """Return a query to send, or None while the last one may still be answered."""
        if self.is_answer_pending and now_ms - self.asked_ms < RETRY_MS:
            return None
        self._queries_in_round = 0
        return self._query(now_ms)

    def _query(self, now_ms: float) -> StatusQuery:
        self._token += 1
        self._queries_in_round += 1
        self.asked_ms, self.is_answer_pending = now_ms, True
        return StatusQuery(self._token, self._run_id, self._last_event)

    def on_report(self, now_ms: float, report: StatusReport) -> StatusQuery | None:
        """Take the answer to the last query and ignore any other. Return a query for the remaining events, if any."""
        if not self.is_answer_pending or report.token != self._token:
            return None
        self.is_answer_pending = False
        if now_ms - self.asked_ms > RETRY_MS:
            return None  # One of the two processes was suspended, so the report's age is unknown.
        self.report, self.reported_ms, self.match_seq = report, now_ms, 0
        self._add_events(report, (self.asked_ms + now_ms) / 2)
        has_more = report.has_more_events and self._queries_in_round < QUERIES_PER_ROUND_MAX
        return self._query(now_ms) if has_more else None

    def _add_events(self, report: StatusReport, sent_ms: float) -> None:
        """Events carry their age instead of a time, so the peer's wall clock does not matter."""
        if report.run_id != self._run_id:
            self._run_id, self._last_event = report.run_id, 0
        for row in report.events:
            number, age_ms, kind, text, from_seq, to_seq = row[:EVENT_FIELDS]
            if number > self._last_event:
                self._last_event = number
                self._last_event_ms = at_ms = max(sent_ms - age_ms, self._last_event_ms)
                tag = row[EVENT_FIELDS] if len(row) > EVENT_FIELDS and row[EVENT_FIELDS] in TAGS else ""
                self.events.add(TimelineEvent(report.run_id, number, at_ms, kind, text, from_seq, to_seq, tag))
