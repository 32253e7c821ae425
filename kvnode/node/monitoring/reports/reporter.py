"""Sends status queries when the runtime asks for them, and answers those of peers. It sends nothing by itself.

Safety: neither message is sent to a member below cluster version 2, because releases 0.1.0 and 0.2.0 close a link that
carries an unknown message.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvnode import versions
from kvnode.node.monitoring.reports.timeline import Timeline
from kvnode.node.monitoring.status import NodeStatus
from kvnode.node.peers.peers import Peers
from kvnode.node.peers.wire import CONTROL
from kvnode.node.protocol.reports import (
    EVENTS_MAX,
    NAME_CHARS_MAX,
    AbsentMembers,
    ArchiveProgress,
    ArchiverReport,
    StatusQuery,
    StatusReport,
)
from kvnode.versions import RELEASE

EVENT_BYTES_MAX: Final = 2500
"""The space for events in one report. The other fields fit into the rest of a control frame."""
EVENT_OVERHEAD_BYTES: Final = 61
"""An upper bound on the encoded size of an event without its text."""
SILENCE_MS: Final = 1000.0
"""A member's report counts as outdated after this long, or after an election timeout if that is longer."""

REPORTED_FIELDS: Final = (
    "role",
    "state",
    "term",
    "run_id",
    "version",
    "oldest_seq",
    "checkpoint_seq",
    "last_seq",
    "durable_seq",
    "commit_seq",
    "applied_seq",
    "keys",
    "uptime_ms",
    "commits",
    "commit_total_us",
    "fsyncs",
    "fsync_total_us",
    "catch_up_entries_received",
)
"""The fields of a report that /status shows, in its order. Most are those of INFO."""


class Reporter:
    def __init__(
        self, peers: Peers, status: NodeStatus, timeline: Timeline, on_report: Callable[[str, StatusReport], None]
    ) -> None:
        self.timeline = timeline
        self.on_report = on_report
        self.silence_ms = max(SILENCE_MS, status.config.election_timeout_ms)
        self.queries: dict[str, StatusQuery] = {}
        self._peers = peers
        self._status = status
        self._turn = status.turn

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {
            StatusQuery: self.queries.__setitem__,
            StatusReport: self.on_report,
            AbsentMembers: self._status.health.on_absent_members,
            ArchiveProgress: self._status.archive.on_progress,
            ArchiverReport: self._status.archive.on_relayed_report,
        }

    def can_exchange(self, peer: str) -> bool:
        """Whether there is a link to the peer on which both sides allow these messages.

        `versions` comes from a link that the peer dialed, so it may still describe the process before a downgrade."""
        links = self._peers.links
        link = links.dialed.get((peer, CONTROL))
        if link is None:
            return False
        allowed = max(self._status.config.cluster_version_max, links.compatibility.cluster_version())
        return min(link.info.supported, links.version_for(peer), allowed) >= versions.STATUS_REPORTS

    def ask(self, peer: str, query: StatusQuery) -> None:
        if self.can_exchange(peer):
            self._peers.send(peer, query)

    def answer(self) -> None:
        """Answer each peer's latest query. Call this at the end of a turn, when the node's state is consistent."""
        for peer, query in self.queries.items():
            if self.can_exchange(peer):
                after_event = query.after_event if query.run_id == self.timeline.run_id else 0
                self._peers.send(peer, self.report(query.token, after_event))
        self.queries.clear()

    def report(self, token: int = 0, after_event: int | None = None) -> StatusReport:
        """Return this node's report. It has no events if `after_event` is None."""
        raft, now_ms, sections = self._peers.raft, self._turn.now_ms, self._status.sections()
        info: dict[str, Any] = dict([*sections["Persistence"], *sections["Raft"]])
        info.update(run_id=self.timeline.run_id, uptime_ms=max(0, int(now_ms - self.timeline.started_ms)))
        info.update(version=RELEASE, role=str(raft.role), state=info["state"][:NAME_CHARS_MAX])
        events, has_more_events = ([], False) if after_event is None else self._events_after(after_event)
        match_seqs, responsive = self._followers()
        return StatusReport(
            token=token,
            match_seqs=match_seqs,
            responsive=responsive,
            events=events,
            has_more_events=has_more_events,
            **{name: info[name] for name in REPORTED_FIELDS},
        )

    def _followers(self) -> tuple[list[int], list[bool]]:
        raft = self._peers.raft
        if raft.leading is None:
            return [], []
        members = [raft.leading.progress.get(member) for member in sorted(raft.members)]  # None is this node.
        return (
            [raft.durable_seq if each is None else each.match_seq for each in members],
            [each is None or self._status.health.is_reachable(each.peer) for each in members],
        )

    def _events_after(self, number: int) -> tuple[list[list[Any]], bool]:
        """Return the oldest events after `number` that fit into a report, and whether there are more."""
        rows: list[list[Any]] = []
        size = 0
        for event in self.timeline.events.all():
            if event.number <= number:
                continue
            size += EVENT_OVERHEAD_BYTES + len(event.text.encode())
            if size > EVENT_BYTES_MAX or len(rows) == EVENTS_MAX:
                return rows, True
            age_ms = max(0, round(self._turn.now_ms - event.at_ms))
            rows.append([event.number, age_ms, event.kind, event.text, event.from_seq, event.to_seq, event.tag])
        return rows, False
