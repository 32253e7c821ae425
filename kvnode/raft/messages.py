"""Raft messages. Each docstring states what the sender guarantees.

Every message carries a term. A receiver with a higher term rejects the message and may reply with its own term.

Messages on the hot path are not frozen and define `__init__`, because mypyc does not compile a generated one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kvnode.record_head import RecordHead


@dataclass(frozen=True, slots=True)
class HigherTerm:
    """Rejects a message from an older term. `term` is the sender's current term."""

    term: int


@dataclass(frozen=True, slots=True)
class PreVoteRequest:
    """Asks whether the receiver would vote for the sender in `term`, which the sender has not adopted yet. The sender's
    log ends at (`last_seq`, `last_term`)."""

    term: int
    last_seq: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    """Reports whether the sender would grant its vote. The reply is not binding."""

    term: int
    granted: bool


@dataclass(frozen=True, slots=True)
class VoteRequest:
    """Requests a vote in `term`, which is durable on the sender. `transfer` is set if the previous term's leader asked
    the sender to campaign."""

    term: int
    last_seq: int
    last_term: int
    transfer: bool


@dataclass(frozen=True, slots=True)
class VoteReply:
    """If `granted` is set, the sender has durably recorded its vote for the receiver in `term`."""

    term: int
    granted: bool


@dataclass(init=False, slots=True)
class Heartbeat:
    """Asserts leadership of `term`. The receiver must confirm the read round `round` immediately.

    `commit_seq` is committed and is no higher than what the receiver has acknowledged. The leader's record that ends
    there has `checksum`. If the receiver's log matches at that seq but has a different checksum, it replies with its
    LogPosition at `commit_seq`. If `probe` is set, it also reports the LogPosition at the end of its log."""

    term: int
    commit_seq: int
    round: int
    probe: bool
    checksum: int

    def __init__(self, term: int, commit_seq: int, round: int, probe: bool, checksum: int) -> None:
        self.term = term
        self.commit_seq = commit_seq
        self.round = round
        self.probe = probe
        self.checksum = checksum


@dataclass(init=False, slots=True)
class HeartbeatReply:
    """Confirms that, at some point after `round` began, the sender knew of no newer term or leader. `has_disk_space`
    reports whether the sender has free disk space for more records."""

    term: int
    round: int
    voting: bool
    has_disk_space: bool

    def __init__(self, term: int, round: int, voting: bool, has_disk_space: bool) -> None:
        self.term = term
        self.round = round
        self.voting = voting
        self.has_disk_space = has_disk_space


@dataclass(init=False, slots=True)
class Append:
    """Replicates the leader's records in (`prev_seq`, `last_seq`], which follow a record of `prev_term`.

    `commit_seq` is committed. `catch_up_to` is the last seq that the receiver missed, or 0 if it is not catching up.

    Raft leaves `records` empty when sending, and the node puts the records' bytes on the wire. At the receiver,
    `records` holds the decoded records, and `damage` describes any corruption found while decoding them."""

    term: int
    prev_seq: int
    prev_term: int
    commit_seq: int
    round: int
    catch_up_to: int
    last_seq: int
    records: Sequence[RecordHead] = ()
    damage: str | None = None

    def __init__(
        self,
        term: int,
        prev_seq: int,
        prev_term: int,
        commit_seq: int,
        round: int,
        catch_up_to: int,
        last_seq: int,
        records: Sequence[RecordHead] = (),
        damage: str | None = None,
    ) -> None:
        self.term = term
        self.prev_seq = prev_seq
        self.prev_term = prev_term
        self.commit_seq = commit_seq
        self.round = round
        self.catch_up_to = catch_up_to
        self.last_seq = last_seq
        self.records = records
        self.damage = damage


@dataclass(init=False, slots=True)
class AppendReply:
    """Acknowledges that the sender's log is durable and matches the leader's through `match_seq`, a record's end."""

    term: int
    match_seq: int
    voting: bool

    def __init__(self, term: int, match_seq: int, voting: bool) -> None:
        self.term = term
        self.match_seq = match_seq
        self.voting = voting


@dataclass(frozen=True, slots=True)
class LogPosition:
    """Reports that the sender has a record that ends at `last_seq`, with `last_term` and `last_checksum`.

    The leader resumes replication from there or replies with a ConflictHint. This message is not an acknowledgment."""

    term: int
    last_seq: int
    last_term: int
    last_checksum: int
    voting: bool


@dataclass(frozen=True, slots=True)
class ConflictHint:
    """Rejects a LogPosition that is not in the leader's log.

    The receiver replies with its last record whose seq is at most `at_or_before` and whose term is at most
    `term_there`."""

    term: int
    at_or_before: int
    term_there: int


@dataclass(frozen=True, slots=True)
class Damaged:
    """Reports that the logs match at `after_seq`, but the records received after it failed verification."""

    term: int
    after_seq: int


@dataclass(init=False, slots=True)
class ReadIndexRequest:
    """Asks the leader which seq the sender must apply before it serves the reads that have arrived so far."""

    term: int
    read_id: int

    def __init__(self, term: int, read_id: int) -> None:
        self.term = term
        self.read_id = read_id


@dataclass(init=False, slots=True)
class ReadIndexReply:
    """Confirms that the sender was the leader of `term` at some point after the request `read_id` was sent. `seq` is
    the sender's commit index when the request arrived."""

    term: int
    read_id: int
    seq: int

    def __init__(self, term: int, read_id: int, seq: int) -> None:
        self.term = term
        self.read_id = read_id
        self.seq = seq


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """Transfers leadership. The receiver has the leader's entire log and must start an election immediately."""

    term: int


@dataclass(frozen=True, slots=True)
class PromiseRequest:
    """Asks for a promise toward the sender's lease. It was sent no earlier than `asked_ms` on the sender's clock."""

    term: int
    asked_ms: int


@dataclass(frozen=True, slots=True)
class PromiseReply:
    """Promises that the sender votes for no candidate, including itself, until `length_ms` after it received the
    request. A leadership transfer is the only exception."""

    term: int
    asked_ms: int
    length_ms: int


Message = (
    HigherTerm
    | PreVoteRequest
    | PreVoteReply
    | VoteRequest
    | VoteReply
    | Heartbeat
    | HeartbeatReply
    | Append
    | AppendReply
    | LogPosition
    | ConflictHint
    | Damaged
    | ReadIndexRequest
    | ReadIndexReply
    | TimeoutNow
    | PromiseRequest
    | PromiseReply
)
