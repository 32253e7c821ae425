"""The peer message of the change feed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CommitsWanted:
    """A follower has blocked readers, and asks to hear of each commit at once. It needs cluster version 3."""

    term: int
