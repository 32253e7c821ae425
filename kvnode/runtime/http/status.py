"""Builds the document of /status: the state of all members, the warnings, the usage and the recent events.

Peers are queried only on behalf of a request, and at most once per ROUND_MS however many requests there are.
"""

from __future__ import annotations

import asyncio
import time
from math import inf
from typing import Final

from kvnode.access.permissions import UNRESTRICTED, Permissions
from kvnode.node import events as ev
from kvnode.node.monitoring.reports.reporter import REPORTED_FIELDS
from kvnode.node.monitoring.reports.timeline import TimelineEvent
from kvnode.node.peers.wire import CONTROL
from kvnode.node.protocol.reports import StatusQuery, StatusReport
from kvnode.node.usage.report import usage_report
from kvnode.raft import Raft
from kvnode.runtime.connections import Hub
from kvnode.runtime.http.status_peer import PeerStatus
from kvnode.runtime.http.survey import Login, Survey
from kvnode.runtime.loading import PROGRESS
from kvnode.versions import RELEASE

ROUND_MS: Final = 200.0
WAIT_MS_MAX: Final = 150.0
"""How long a request waits for reports."""
CLOCK_STEP_MS: Final = 20.0
"""A smaller change of the wall clock is ignored, so that an event has the same time in every document."""
FORMER_MEMBERS_MAX: Final = 5
UNNAMED_QUEUES: Final = (
    "A node's crash can lose an element that a client pops from the keys that `kvnode status` names."
)


class ClusterStatus:
    """Collects the peers' reports. To answer a request, call `refresh`, wait for its result and call `document`."""

    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        self._members = hub.config.members
        self._peers: dict[str, PeerStatus] = {}
        self._former: dict[str, PeerStatus] = {}  # The events of removed members stay in the timeline.
        self._survey = Survey(hub, _now_ms, self._on_answer)
        self._round_ms = -inf
        self._answered: asyncio.Future[None] | None = None
        self._wall_offset_ms = 0.0

    def _follow_members(self) -> None:
        """While there is no node, the last known members stay."""
        if (node := self._hub.running_node()) is not None:
            self._members = node.status.members()
        known = self._former | self._peers
        ids = [member.id for member in self._members if member.id != self._hub.config.id]
        self._peers = {id: known.pop(id) if id in known else PeerStatus() for id in ids}
        self._former = dict(list(known.items())[-FORMER_MEMBERS_MAX:])

    # Queries

    def refresh(self, login: Login) -> asyncio.Future[None] | None:
        """Query the peers unless that was just done.

        Return a future that completes when they have answered, or after WAIT_MS_MAX. Return None if none is due."""
        node, now_ms = self._hub.running_node(), _now_ms()
        if node is None or self._answered is not None or now_ms - self._round_ms < ROUND_MS:
            return self._answered
        self._round_ms = now_ms
        self._follow_members()
        for member, peer in self._peers.items():
            can_answer = (member, CONTROL) in node.peers.links.accepted
            if can_answer and node.reporter.can_exchange(member):
                self._send(member, peer.begin_round(now_ms))
            else:
                peer.is_answer_pending = False
        self._survey.refresh(self._members, login)
        if self._awaits_answers():
            loop = asyncio.get_running_loop()
            self._answered = loop.create_future()
            loop.call_later(WAIT_MS_MAX / 1000, self._end_wait, self._answered)
        return self._answered

    def _end_wait(self, answered: asyncio.Future[None] | None) -> None:
        if answered is not None and answered is self._answered:
            self._answered = None
            answered.set_result(None)

    def _send(self, member: str, query: StatusQuery | None) -> None:
        if query is not None:
            self._hub.post(ev.STATUS_WANTED, member, query)

    def on_report(self, member: str, report: StatusReport) -> None:
        if member in self._peers:
            self._send(member, self._peers[member].on_report(_now_ms(), report))
        self._on_answer()

    def _on_answer(self) -> None:
        if not self._awaits_answers():
            self._end_wait(self._answered)

    def _awaits_answers(self) -> bool:
        if self._survey.pending:
            return True
        return any(peer.is_answer_pending and peer.asked_ms >= self._round_ms for peer in self._peers.values())

    # The document

    def document(self, names: Permissions | None, login: Login) -> dict[str, object]:
        """Return what is known now, as far as the viewer may see it. This never waits for a peer."""
        config, node, now_ms = self._hub.config, self._hub.running_node(), _now_ms()
        wall_ms = time.time() * 1000
        if abs(wall_ms - now_ms - self._wall_offset_ms) > CLOCK_STEP_MS:
            self._wall_offset_ms = wall_ms - now_ms
        self._follow_members()
        own = None if node is None else node.reporter.report()
        followers = self._leaders_view(own, now_ms)
        members = {member: self._peer(member, followers.get(member), now_ms) for member in self._peers}
        members[config.id] = self._self(own, now_ms)
        is_known = node is not None and not node.status.has_outdated_members()
        for id, fields in members.items():
            fields["is_learner"] = id == node.raft.membership.learner if node and is_known else None
            fields["resources"] = self._survey.resources(id)
        leader = None if node is None else node.raft.leader
        queues = [] if node is None else node.services.queues.unprotected(names)
        warnings = self._survey.warnings(self._members, queues, login)
        if node is not None and names is None and node.services.queues.unprotected(UNRESTRICTED):
            warnings.append(UNNAMED_QUEUES)
        if node is not None:
            node.usage.watch()
        return {
            "node": config.id,
            "cluster_name": config.cluster_name,
            "version": RELEASE,
            "time_ms": int(now_ms + self._wall_offset_ms),
            "leader": leader,
            "term": None if node is None else node.raft.term,
            "why_no_writes": PROGRESS.why if node is None else node.status.why_no_writes(),
            "warnings": warnings,
            "unprotected_queues": queues,
            "hides_key_names": names is None,
            "usage": None if node is None else usage_report(node.usage, names),
            "members": [{"id": each.id, "address": each.client_address, **members[each.id]} for each in self._members],
            "events": self._events(),
        }

    def _self(self, own: StatusReport | None, now_ms: float) -> dict[str, object]:
        fields = {"reachable": True, "report_age_ms": 0, **_fields_of(own)}
        if own is None:
            timeline = self._hub.timeline
            uptime_ms = int(now_ms - timeline.started_ms)
            fields.update(state="loading", run_id=timeline.run_id, version=RELEASE, uptime_ms=uptime_ms)
        return fields

    def _leaders_view(self, own: StatusReport | None, now_ms: float) -> dict[str, tuple[int, bool]]:
        """Return each member's match seq and whether it replies to the leader, if the leader has reported recently."""
        node, report = self._hub.running_node(), own
        if node is not None and node.raft.leader in self._peers:
            leader = self._peers[node.raft.leader]
            report = leader.report if now_ms - leader.reported_ms < node.reporter.silence_ms else None
        if node is None or report is None or not _has_same_members(node.raft, report):
            return {}
        return dict(zip(node.raft.members, zip(report.match_seqs, report.responsive, strict=True), strict=True))

    def _peer(self, member: str, at_leader: tuple[int, bool] | None, now_ms: float) -> dict[str, object]:
        """Describe a peer by its last report. If that is not recent, add what the leader knows."""
        node, peer = self._hub.running_node(), self._peers[member]
        is_reachable = self._is_reachable(member, at_leader)
        if is_reachable and node is not None and not node.reporter.can_exchange(member):
            peer.report, peer.reported_ms = None, -inf  # It came from the process before a downgrade.
        report, age_ms = peer.report, now_ms - peer.reported_ms
        fields = {"reachable": is_reachable, "report_age_ms": None if report is None else int(age_ms)}
        described: dict[str, object] = {**fields, **_fields_of(report)}
        if is_reachable and node is not None and age_ms < node.reporter.silence_ms:
            return described
        described["role"] = described["state"] = None
        if is_reachable and node is not None and node.raft.leader is not None:
            described["role"] = "leader" if member == node.raft.leader else "follower"
        if at_leader is not None and at_leader[0]:
            peer.match_seq = at_leader[0]
        if peer.match_seq > (0 if report is None else report.durable_seq):
            described["durable_seq"] = peer.match_seq
            if report is not None:
                described["last_seq"] = max(report.last_seq, peer.match_seq)
        return described

    def _is_reachable(self, member: str, at_leader: tuple[int, bool] | None) -> bool:
        """Below cluster version 4, a follower learns of a silent follower only from the leader's report."""
        node = self._hub.running_node()
        if node is None or not node.status.health.is_reachable(member):
            return False
        return at_leader is None or at_leader[1]

    def _events(self) -> list[dict[str, object]]:
        peers = self._former | self._peers
        by_member = {self._hub.config.id: self._hub.timeline.events} | {id: p.events for id, p in peers.items()}
        events = [(member, event) for member, recent in by_member.items() for event in recent.all()]
        events.sort(key=lambda each: each[1].at_ms)
        return [self._event(member, event) for member, event in events]

    def _event(self, member: str, event: TimelineEvent) -> dict[str, object]:
        return {
            "id": f"{member}-{event.run_id}-{event.number}",
            "time_ms": int(event.at_ms + self._wall_offset_ms),
            "member": member,
            "kind": event.kind,
            "tag": event.tag or None,
            "text": event.text,
            "from_seq": event.from_seq or None,
            "to_seq": event.to_seq or None,
        }


def _has_same_members(raft: Raft, report: StatusReport) -> bool:
    """Whether the positions in a leader's report, which has no ids, are those of this node's members.

    A node that has the leader's committed entries lacks at most one change. If that change alters the ids, it
    alters their count too."""
    index = raft.index
    is_current = index.last_term == report.term and index.last_seq >= report.commit_seq
    has_same_count = len(report.match_seqs) == len(report.responsive) == len(raft.members)
    return is_current and has_same_count and raft.membership.seq <= report.last_seq


def _fields_of(report: StatusReport | None) -> dict[str, object]:
    return {name: None if report is None else getattr(report, name) for name in REPORTED_FIELDS}


def _now_ms() -> float:
    return time.monotonic() * 1000
