"""The peer messages that ask for a member's status and report it.

They use the control channel, so they never wait behind records. Its frame limit keeps them too small to delay a
heartbeat, and a long timeline therefore takes several queries.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from kvnode.net.fields import Rule, is_a, is_number, number, row_of, some

EVENTS_MAX: Final = 40
"""Limit on the events in one report."""
TEXT_CHARS_MAX: Final = 300
NAME_CHARS_MAX: Final = 100

ARCHIVE_OK: Final = "ok"
ARCHIVE_LOST: Final = "lost"
"""The archive lacks objects that its newest state needs."""
ARCHIVE_CONFLICT: Final = "conflict"
"""Clusters with different histories have used the archive's folder."""
ARCHIVE_STATES: Final = (ARCHIVE_OK, ARCHIVE_LOST, ARCHIVE_CONFLICT)
ARCHIVE_INTERVAL_MS_MAX: Final = 86_400_000


@dataclass(frozen=True, slots=True)
class StatusQuery:
    """Asks for a StatusReport. The sender has the events up to number `after_event` of the process `run_id`.

    `token` is returned in the report. Both messages are sent only to members that support cluster version 2."""

    token: int
    run_id: str
    after_event: int


@dataclass(frozen=True, slots=True)
class StatusReport:
    """The sender's state. Most fields are those of INFO.

    match_seqs, responsive   from a leader, for each member in id order: the seq that it has acknowledged, and whether
                             it replies; empty from other members
    events                   rows of [number, age in ms, kind, text, from_seq, to_seq, tag], oldest first; a seq of 0 is
                             none, and release 0.3.0 sends no tag
    has_more_events          whether newer events did not fit
    """

    token: int
    run_id: str
    version: str
    role: str
    state: str
    term: int
    oldest_seq: int
    checkpoint_seq: int
    last_seq: int
    durable_seq: int
    commit_seq: int
    applied_seq: int
    keys: int
    uptime_ms: int
    commits: int
    commit_total_us: int
    fsyncs: int
    fsync_total_us: int
    catch_up_entries_received: int
    match_seqs: list[int]
    responsive: list[bool]
    events: list[list[Any]]
    has_more_events: bool


@dataclass(frozen=True, slots=True)
class AbsentMembers:
    """The ids of the members that the leader finds unreachable or unavailable. It needs cluster version 4."""

    term: int
    unreachable: list[str]
    unavailable: list[str]


@dataclass(frozen=True, slots=True)
class ArchiveProgress:
    """The archive's end and lag, as far as the sender knows them. It needs cluster version 4.

    `pinned_seq` is the lowest seq that an archiver has reported to the sender since its last message, or 0."""

    seq: int
    lag_ms: int
    pinned_seq: int


@dataclass(frozen=True, slots=True)
class ArchiverReport:
    """The latest report of any archiver that the sender knows of. It needs cluster version 5.

    A later report has a higher `number`. `interval_ms` is the archiver's --interval, or 0 for the default."""

    number: int
    age_ms: int
    archive_state: str
    interval_ms: int


def _text(chars_max: int) -> Rule:
    return lambda value: type(value) is str and len(value) <= chars_max and value.isprintable()


EVENT_FIELDS: Final = 6
"""The required fields of an event. Further fields are ignored unless this release knows them."""
_is_name: Final = _text(NAME_CHARS_MAX)
_is_event: Final = row_of(number(1), number(bits=48), _is_name, _text(TEXT_CHARS_MAX), is_number, is_number)
FIELD_RULES: Final[dict[str, Rule]] = {
    **dict.fromkeys(("run_id", "version", "role", "state"), _is_name),
    **dict.fromkeys(("unreachable", "unavailable"), some(_is_name)),
    "archive_state": lambda value: value in ARCHIVE_STATES,
    "match_seqs": some(is_number),
    "responsive": some(is_a(bool)),
    "events": some(lambda row: type(row) is list and _is_event(row[:EVENT_FIELDS]), most=EVENTS_MAX),
}
"""The rules for the fields that need more than a type check or an integer range (see node/peers/wire.py)."""
