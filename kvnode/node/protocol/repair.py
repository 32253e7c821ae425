"""The peer messages for comparing logs and fetching lost records."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CompareQuestion:
    """The leader of `term` asks for the checksums of the receiver's records that end at `seqs`."""

    nonce: int
    term: int
    seqs: list[int]


@dataclass(frozen=True, slots=True)
class CompareAnswer:
    """The requested checksums, with None if no record ends at that seq. `voting` is whether the sender was a voter."""

    nonce: int
    checksums: list[int | None]
    voting: bool


@dataclass(frozen=True, slots=True)
class Resync:
    """The leader of `term` tells a follower with a diverged log to truncate it and resync.

    The logs match up to `after_seq`, where both have `after_checksum`. At `seq` the leader has `checksum` and the
    follower does not. A quorum has the leader's record at the point of divergence."""

    term: int
    after_seq: int
    after_checksum: int
    seq: int
    checksum: int
    reason: str


@dataclass(frozen=True, slots=True)
class Fetch:
    """Requests about `bytes_max` bytes of records after `after_seq`, where the sender's log has `after_checksum`."""

    token: int
    after_seq: int
    after_checksum: int
    bytes_max: int


@dataclass(frozen=True, slots=True)
class Fetched:
    """The reply to a Fetch: either durable `records`, or `why` there are none (see node/disk_ops.py).

    `leads` means that the sender is the leader and has committed an entry in its term, so any entry that it lacks is
    uncommitted."""

    token: int
    records: bytes
    why: str
    leads: bool


ComparingMessage = CompareQuestion | CompareAnswer | Resync
