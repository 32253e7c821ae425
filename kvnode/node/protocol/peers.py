"""The peer messages that complete a handshake, or tell of long turns and of the sender's clients."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class OriginAdopted:
    """Completes the handshake of a member that had no origin then. It is valid on every channel."""

    origin: str


@dataclass(frozen=True, slots=True)
class IdentityAdopted:
    """Like OriginAdopted, for the cluster identity. It is sent only to members that support cluster version 3."""

    identity: str


@dataclass(frozen=True, slots=True)
class Busy:
    """The sender has spent another `duration_ms` on one script, transaction or record, which requests wait for.

    It is sent only to members that support cluster version 3."""

    duration_ms: int


@dataclass(frozen=True, slots=True)
class CommitsWanted:
    """A follower whose clients wait for commits asks to hear of each at once. It needs cluster version 3."""

    term: int


@dataclass(frozen=True, slots=True)
class ClientsDelayed:
    """The sender's clients wait for it, have given up, or wait no more. It needs cluster version 4.

    The fields say how long ago its oldest and its newest delayed request arrived, and the newest one that failed."""

    oldest_age_ms: int
    newest_age_ms: int
    failed_age_ms: int


@dataclass(frozen=True, slots=True)
class UnprotectedQueues:
    """The keys from which the sender's clients pop without receipts. It needs cluster version 4.

    `queues` has rows of [database, key, whether it is a sorted set]."""

    queues: list[list[Any]]


@dataclass(frozen=True, slots=True)
class WorkerHosts:
    """IP addresses from which the sender's clients fetch jobs. It needs cluster version 5."""

    hosts: list[str]


@dataclass(frozen=True, slots=True)
class WorkerCountsWanted:
    """Asks for WorkerCounts. It needs cluster version 5."""


@dataclass(frozen=True, slots=True)
class WorkerCounts:
    """The workers among the sender's clients. Unless `is_complete`, they serve more queues than fit in one message.

    `workers` has rows of [database, library, queue, stream group, waiting workers, busy workers]."""

    workers: list[list[Any]]
    is_complete: bool
