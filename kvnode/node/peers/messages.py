"""The peer messages for completing a handshake and announcing a long turn."""

from __future__ import annotations

from dataclasses import dataclass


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
