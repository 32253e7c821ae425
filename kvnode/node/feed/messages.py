"""The peer message of the change feed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CommitsWanted:
    """A follower with blocked readers or tracking clients asks to hear of each commit at once. It needs version 3."""

    term: int
