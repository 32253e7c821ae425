"""The peer messages that bring a forwarded request's stamps to its client's node. They need cluster version 3."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class StampsWanted:
    """Names the requests of the next Forward that come from tracking connections."""

    request_ids: list[int]


@dataclass(frozen=True, slots=True)
class Stamps:
    """The stamps of a forwarded request, which precede its replies.

    `first` is the number of rows that earlier messages had for this request.

    Each row is [length of the reply, seq, wrote, whether the script keys are known, those keys] for one command."""

    request_id: int
    first: int
    stamps: list[list[Any]]
