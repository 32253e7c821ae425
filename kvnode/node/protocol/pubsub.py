"""The kinds of subscriptions, and the peer message that reports their numbers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

CHANNEL: Final = 0
PATTERN: Final = 1
SHARD_CHANNEL: Final = 2
KINDS: Final = (CHANNEL, PATTERN, SHARD_CHANNEL)


@dataclass(frozen=True, slots=True)
class SubscriberCounts:
    """Rows of [kind, name, the sender's current number of subscribers]. They hold until the connection closes.

    It is sent only to members that support cluster version 2."""

    counts: list[list[Any]]
