"""The recent events of a member, such as elections and catch-ups. They are kept in memory only."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kvnode import log_events
from kvnode.node.monitoring.reports import sentences
from kvnode.node.protocol.reports import TEXT_CHARS_MAX
from kvnode.versions import RELEASE

EVENTS_PER_KIND: Final = 20

LOSS: Final = "loss"
"""Tags the loss of a member or of the quorum."""
SETUP: Final = "setup"
"""Tags the first cluster version of a member that started empty. Only a later version is an upgrade."""
TAGS: Final = (LOSS, SETUP)
ROLE_EVENTS: Final = (log_events.LEADERSHIP_WON, log_events.LEADERSHIP_LOST, log_events.FOLLOWING)


@dataclass(frozen=True, slots=True)
class TimelineEvent:
    """One event in a member's timeline, such as an election.

    `number` counts the events of the process `run_id` from 1. `at_ms` is on this process's monotonic clock.

    `from_seq` and `to_seq` are 0 if they do not apply. `tag` is one of TAGS, or empty."""

    run_id: str
    number: int
    at_ms: float
    kind: str
    text: str
    from_seq: int = 0
    to_seq: int = 0
    tag: str = ""


class RecentEvents:
    """Keeps the newest events of each kind, so that frequent ones cannot displace rare ones."""

    def __init__(self) -> None:
        self._by_kind = {kind: deque[TimelineEvent](maxlen=EVENTS_PER_KIND) for kind in sentences.KINDS}

    def add(self, event: TimelineEvent) -> None:
        """Keep an event, unless its kind is one that only a later release knows."""
        if event.kind in self._by_kind:
            self._by_kind[event.kind].append(event)

    def all(self) -> list[TimelineEvent]:
        """Return the events, oldest first."""
        events = [event for ring in self._by_kind.values() for event in ring]
        return sorted(events, key=lambda event: (event.at_ms, event.number))


class Timeline:
    """The events of this process. The runtime owns it, so that it outlives a reopening of the log."""

    def __init__(self, member: str, run_id: str, now_ms: float) -> None:
        self.run_id = run_id
        self.started_ms = now_ms
        self.events = RecentEvents()
        self._member = member
        self._count = 0
        self._is_new = self._is_leader = False
        self._lost_peers: set[object] = set()
        self._add(now_ms, sentences.START, f"{member} started with kvnode {RELEASE}.", 0, 0)

    def record(self, now_ms: float, event: str, fields: Mapping[str, object]) -> None:
        """Add an event of the server log, if it is one that the timeline shows."""
        if event == log_events.MEMBER_LOST:
            self._lost_peers.add(fields.get("member"))
        elif event == log_events.MEMBER_REACHED and fields.get("member") not in self._lost_peers:
            return  # The first connection to a peer is part of every start.
        elif event in ROLE_EVENTS:
            self._is_leader = event == log_events.LEADERSHIP_WON
        elif event == log_events.MEMBERS_CHANGED and not self._is_leader:
            return  # A follower may be catching up with old changes.
        described = sentences.describe(self._member, event, fields)
        if described is not None:
            self._add(now_ms, *described, self._tag(event, fields))

    def _tag(self, event: str, fields: Mapping[str, object]) -> str:
        if event == log_events.LOG_REPLAYED:
            self._is_new = not fields.get("last_seq")
        elif event == log_events.VERSION_RAISED and self._is_new:
            self._is_new = False
            return SETUP
        return LOSS if event in (log_events.MEMBER_LOST, log_events.QUORUM_LOST) else ""

    def _add(self, now_ms: float, kind: str, text: str, from_seq: int, to_seq: int, tag: str = "") -> None:
        self._count += 1
        self.events.add(
            TimelineEvent(self.run_id, self._count, now_ms, kind, text[:TEXT_CHARS_MAX], from_seq, to_seq, tag)
        )
