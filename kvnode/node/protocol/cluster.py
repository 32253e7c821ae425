"""The peer messages for voter admission, cluster time, leadership transfers and membership changes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class AdmissionQuestion:
    """A non-voter asks whether a peer is empty and what its term is. `nonce` is new at every start of the sender."""

    nonce: int


@dataclass(frozen=True, slots=True)
class AdmissionAnswer:
    """Whether the sender was `empty` (no records and no hard state) when asked, and the highest term that it knew."""

    nonce: int
    empty: bool
    term: int


@dataclass(frozen=True, slots=True)
class AdmissionTarget:
    """Tells a non-voter to catch up to `seq`, the leader's commit seq when it received the AdmissionQuestion.

    The sender has committed an entry in `term`, and a quorum has confirmed its leadership since that request."""

    nonce: int
    term: int
    seq: int


@dataclass(frozen=True, slots=True)
class ClockReading:
    """The sender's wall clock, sent periodically. It is only needed below cluster version 2."""

    wall_ms: int


@dataclass(frozen=True, slots=True)
class ClockRequest:
    """Asks for a ClockReply. It is sent only to members that support cluster version 2."""

    round: int


@dataclass(frozen=True, slots=True)
class ClockReply:
    """The sender's wall clock and its cluster time (0 if unknown). `leads`: it is a leader whose time is confirmed."""

    round: int
    wall_ms: int
    cluster_ms: int
    leads: bool


@dataclass(frozen=True, slots=True)
class TransferRequest:
    """Asks the leader of `term` to transfer leadership to `member`, or to the best follower if that is empty.

    This and the next two messages are sent only to members that support cluster version 2."""

    term: int
    request_id: int
    member: str


@dataclass(frozen=True, slots=True)
class TransferReply:
    """The leader's answer to a TransferRequest.

    `reason` says why a transfer was refused, or is empty. `is_in_progress`: the leader is changing already."""

    request_id: int
    reason: str
    is_in_progress: bool


@dataclass(frozen=True, slots=True)
class ShuttingDown:
    """The sender has begun a graceful shutdown, so it should not become the leader."""


@dataclass(frozen=True, slots=True)
class MembersTarget:
    """An AdmissionTarget that names the leader's voters, and the seq of the committed entry that lists them, or 0.

    This and the next two messages are sent only from cluster version 3 on."""

    nonce: int
    term: int
    seq: int
    members_seq: int
    voters: list[str]


@dataclass(frozen=True, slots=True)
class MemberRequest:
    """Asks the leader of `term` to add `ID=address`, to replace a member (`OLD ID=address`), or to remove `ID`."""

    term: int
    request_id: int
    member: str
    is_removal: bool


@dataclass(frozen=True, slots=True)
class MemberReply:
    """The leader's answer to a MemberRequest.

    `reason` is the error for a refused change. A request that is neither committed nor refused must be repeated."""

    term: int
    request_id: int
    is_committed: bool
    reason: str
