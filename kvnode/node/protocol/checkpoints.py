"""The peer messages for requesting, comparing and fetching checkpoints."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Behind:
    """The leader of `term` tells a follower to fetch a checkpoint at `seq` or later.

    The leader's log starts after `seq` or is corrupt up to it, and the follower's log ends before that."""

    term: int
    seq: int


@dataclass(frozen=True, slots=True)
class CheckpointWanted:
    """Asks the leader of `term` to append a CHECKPOINT entry."""

    term: int


@dataclass(frozen=True, slots=True)
class CheckpointMade:
    """Announces the digest of the sender's checkpoint at `seq`, and its log checksum at that seq."""

    seq: int
    checksum: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class FetchCheckpoint:
    """Requests about `bytes_max` bytes of the checkpoint at `seq`, starting at `offset`.

    A `seq` of 0 selects the newest checkpoint, and 1 selects the oldest."""

    token: int
    seq: int
    offset: int
    bytes_max: int


@dataclass(frozen=True, slots=True)
class CheckpointPiece:
    """A chunk of the checkpoint at `seq`, which has `size` bytes in total. If `records` is empty, `why` is set."""

    token: int
    records: bytes
    why: str
    leads: bool
    seq: int
    size: int
